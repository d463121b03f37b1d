// Package locale is how somebody reads a page: the language of its texts, its numbers, and its time zone. The console and the
// users' pages share it.
//
// Texts stand in English where they are used. The catalogue of another language has its own by the English ones.
package locale

import (
	"fmt"
	"math"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Locale is what one reader has. Templates call its methods.
type Locale struct {
	Language string
	texts    map[string]string // by their English ones; nil: English
	Now      time.Time
	Location *time.Location
}

// ZoneCookie holds the browser's time zone: only its script knows that.
const ZoneCookie = "usher_zone"

// Of is the locale of who sent a request.
func Of(r *http.Request, now time.Time) Locale {
	out := Locale{Language: "en", Now: now, Location: time.UTC}
	if k, err := r.Cookie(ZoneCookie); err == nil && k.Value != "Local" { // that would be this machine's
		if zone, err := time.LoadLocation(k.Value); err == nil {
			out.Location = zone
		}
	}
	return out
}

// T is a text in the reader's language, with values in it as by fmt.Sprintf.
func (l Locale) T(text string, values ...any) string {
	if own, ok := l.texts[text]; ok {
		text = own
	}
	if len(values) == 0 {
		return text
	}
	return fmt.Sprintf(text, values...)
}

// Count is a text with a number: one for 1, many with %s for others: "1 day", "%s days".
func (l Locale) Count(n int, one, many string) string {
	if n == 1 {
		return l.T(one)
	}
	return l.T(many, l.Number(n))
}

// Number is a whole number with its thousands apart.
func (l Locale) Number(n int) string {
	s := strconv.Itoa(n)
	for i := len(s) - 3; i > 0 && s[i-1] != '-'; i -= 3 {
		s = s[:i] + l.T(",") + s[i:]
	}
	return s
}

// Uint is Number of what only grows.
func (l Locale) Uint(n uint64) string { return l.Number(int(min(n, math.MaxInt))) } //nolint:gosec // it fits

// Percent writes a number of thousandths.
func (l Locale) Percent(permille int) string {
	return strconv.Itoa(int(math.Round(float64(permille)/10))) + " %"
}

// Size writes a number of bytes.
func (l Locale) Size(bytes int64) string {
	units := []string{"B", "KiB", "MiB", "GiB", "TiB", "PiB"}
	n, i := float64(bytes), 0
	for ; n >= 1024 && i < len(units)-1; i++ {
		n /= 1024
	}
	if i == 0 || n >= 100 {
		return strconv.FormatFloat(n, 'f', 0, 64) + " " + units[i]
	}
	return strings.Replace(strconv.FormatFloat(n, 'f', 1, 64), ".", l.T("."), 1) + " " + units[i]
}

// Zone names the time zone of all times.
func (l Locale) Zone() string { return l.Location.String() }

// Offset is by how much the zone is ahead of UTC now.
func (l Locale) Offset() string {
	_, seconds := l.Now.In(l.Location).Zone()
	if seconds == 0 {
		return "UTC"
	}
	sign, minutes := "+", seconds/60
	if minutes < 0 {
		sign, minutes = "-", -minutes
	}
	if minutes%60 == 0 {
		return fmt.Sprintf("UTC%s%d", sign, minutes/60)
	}
	return fmt.Sprintf("UTC%s%d:%02d", sign, minutes/60, minutes%60)
}

// daysAway is how many days a time is after today, by the calendar.
func (l Locale) daysAway(t time.Time) int {
	day := func(t time.Time) time.Time {
		y, m, d := t.In(l.Location).Date()
		return time.Date(y, m, d, 0, 0, 0, 0, time.UTC)
	}
	return int(day(t).Sub(day(l.Now)) / (24 * time.Hour))
}

// Day is the date of a time.
func (l Locale) Day(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	switch l.daysAway(t) {
	case -1:
		return l.T("yesterday")
	case 0:
		return l.T("today")
	case 1:
		return l.T("tomorrow")
	}
	t = t.In(l.Location)
	text := l.T("%d %s", t.Day(), l.T(t.Month().String()))
	if t.Year() != l.Now.In(l.Location).Year() {
		text += " " + strconv.Itoa(t.Year())
	}
	return text
}

// Weekday names a day of the week.
func (l Locale) Weekday(d time.Weekday) string { return l.T(d.String()) }

// ShortWeekday is Weekday in two or three letters.
func (l Locale) ShortWeekday(d time.Weekday) string { return l.T(d.String()[:3]) }

// When is a time to the minute, with its date unless that is today.
func (l Locale) When(t time.Time) string {
	switch {
	case t.IsZero():
		return ""
	case l.daysAway(t) == 0:
		return t.In(l.Location).Format("15:04")
	}
	return l.Day(t) + " " + t.In(l.Location).Format("15:04")
}

// Second is a time of day to the second.
func (l Locale) Second(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.In(l.Location).Format("15:04:05")
}

// Ago is how long ago something was, to the minute: pages would change every second otherwise.
func (l Locale) Ago(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	switch d := l.Now.Sub(t); {
	case d >= 2*24*time.Hour: // for languages where days change with the word before them
		return l.T("%s days ago", l.Number(int(d/(24*time.Hour))))
	case d >= time.Minute:
		return l.T("%s ago", l.Took(d.Truncate(time.Minute)))
	}
	return l.T("now")
}

// In is how long it is until something happens.
func (l Locale) In(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	switch d := t.Sub(l.Now); {
	case d >= 2*24*time.Hour:
		return l.T("in %s days", l.Number(int(d/(24*time.Hour))))
	case d >= time.Minute:
		return l.T("in %s", l.Took(d.Truncate(time.Minute)))
	}
	return l.T("now")
}

// Took is how long something takes, in one or two units.
func (l Locale) Took(d time.Duration) string {
	days := int(d / (24 * time.Hour))
	switch {
	case days >= 2:
		return l.Count(days, "1 day", "%s days")
	case d >= time.Hour:
		if minutes := int(d/time.Minute) % 60; minutes > 0 {
			return l.T("%d h %d min", int(d/time.Hour), minutes)
		}
		return l.T("%d h", int(d/time.Hour))
	case d >= time.Minute:
		return l.T("%d min", int(d.Round(time.Minute)/time.Minute))
	case d >= time.Second:
		return l.T("%d s", int(d.Round(time.Second)/time.Second))
	}
	return l.T("%d ms", int(d/time.Millisecond))
}
