// Package locale adapts pages to the user's language, number format and time zone. The console and the pages for end users share
// it.
//
// Source code and templates contain the English texts. The catalog of each other language is keyed by those texts.
package locale

import (
	"fmt"
	"maps"
	"math"
	"net/http"
	"strconv"
	"strings"
	"time"

	"golang.org/x/text/language"
	"golang.org/x/text/message"
)

// Locale holds one user's language and time zone. Templates call its methods. In the zero value, T returns English.
type Locale struct {
	Language string
	texts    map[string]string // translations, keyed by the English text; nil for English
	Now      time.Time
	Location *time.Location
}

// ZoneCookie is the name of the cookie in which a script stores the browser's time zone. Browsers do not send it otherwise.
const ZoneCookie = "usher_zone"

// Of returns an English locale with the time zone of the browser that sent r.
func Of(r *http.Request, now time.Time) Locale {
	out := Locale{Language: "en", Now: now, Location: time.UTC}
	if k, err := r.Cookie(ZoneCookie); err == nil && k.Value != "Local" { // "Local" would select this machine's zone
		if zone, err := time.LoadLocation(k.Value); err == nil {
			out.Location = zone
		}
	}
	return out
}

// T translates text into the user's language and formats the values into it, as fmt.Sprintf does.
func (l Locale) T(text string, values ...any) string {
	if own, ok := l.texts[text]; ok {
		text = own
	}
	if len(values) == 0 {
		return text
	}

	// A value at the end, such as a reason that a user has entered, may bring its own punctuation.
	out := fmt.Sprintf(text, values...)
	if strings.HasSuffix(text, "%s.") && EndsSentence(out[:len(out)-1]) {
		return out[:len(out)-1]
	}
	return out
}

// EndsSentence reports whether text ends with a period, a question mark or an exclamation mark.
func EndsSentence(text string) bool { return strings.TrimRight(text, ".?!") != text }

// Count translates a text that contains a number. It uses one if n is 1 and many otherwise, as in "1 day" and "%s days".
func (l Locale) Count(n int, one, many string) string {
	if n == 1 {
		return l.T(one)
	}
	return l.T(many, l.Number(n))
}

// Number formats an integer with thousands separators.
func (l Locale) Number(n int) string { return message.NewPrinter(language.Make(l.Language)).Sprint(n) }

// Uint is like Number for unsigned counters.
func (l Locale) Uint(n uint64) string { return l.Number(int(min(n, math.MaxInt))) } //nolint:gosec // it fits

// Percent formats a value in thousandths as a rounded percentage.
func (l Locale) Percent(permille int) string {
	return strconv.Itoa(int(math.Round(float64(permille)/10))) + " %"
}

// Size formats a number of bytes in binary units.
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

// Zone returns the name of the time zone in which times are shown.
func (l Locale) Zone() string { return l.Location.String() }

// Offset returns the time zone's current offset, such as "UTC+2".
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

// daysAway returns the number of calendar days from today to t.
func (l Locale) daysAway(t time.Time) int {
	day := func(t time.Time) time.Time {
		y, m, d := t.In(l.Location).Date()
		return time.Date(y, m, d, 0, 0, 0, 0, time.UTC)
	}
	return int(day(t).Sub(day(l.Now)) / (24 * time.Hour))
}

// Day formats the date of t, using "yesterday", "today" or "tomorrow" where possible.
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

// Weekday returns the translated name of a day of the week.
func (l Locale) Weekday(d time.Weekday) string { return l.T(d.String()) }

// ShortWeekday is like Weekday, but abbreviates the name to two or three letters.
func (l Locale) ShortWeekday(d time.Weekday) string { return l.T(d.String()[:3]) }

// When formats t to the minute. It includes the date unless t is today.
func (l Locale) When(t time.Time) string {
	switch {
	case t.IsZero():
		return ""
	case l.daysAway(t) == 0:
		return t.In(l.Location).Format("15:04")
	}
	return l.Day(t) + " " + t.In(l.Location).Format("15:04")
}

// Second formats the time of day of t, including seconds.
func (l Locale) Second(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.In(l.Location).Format("15:04:05")
}

// Ago formats the time elapsed since t. It truncates to minutes so that pages do not change every second.
func (l Locale) Ago(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	switch d := l.Now.Sub(t); {
	case d >= 2*24*time.Hour: // a separate text, because some languages inflect "days" after a preposition
		return l.T("%s days ago", l.Number(int(d/(24*time.Hour))))
	case d >= time.Minute:
		return l.T("%s ago", l.Took(d.Truncate(time.Minute)))
	}
	return l.T("now")
}

// In formats the time remaining until t, such as "in 5 min".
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

// Took formats a duration using one or two units.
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

// catalogues maps each language other than English to its translations, which are keyed by the English text. Each part of the
// product has its own section, such as germanPortal.
var catalogues = map[string]map[string]string{
	"de": joined(germanParts()),
}

func germanParts() []map[string]string {
	return []map[string]string{german(), germanPortal(), germanHome(), germanDoor(), germanProblems(), germanApps(), germanConsole(),
		germanConsoleNodes(), germanConsoleReceivers(), germanConsoleTasks(), germanConsoleUsers(), germanConsoleSettings(),
		germanConsoleApp(), germanConsoleAudit(), germanConsoleSafeguards(), germanPasswords(), germanRoot(), germanEndings(),
		germanCautions(), germanSites()}
}

func joined(parts []map[string]string) map[string]string {
	all := map[string]string{}
	for _, part := range parts {
		maps.Copy(all, part)
	}
	return all
}

// InLanguageOf is like Of, but uses the browser's preferred language if it has a catalog. Use it only for pages that are fully
// translated.
func InLanguageOf(r *http.Request, now time.Time) Locale {
	out := Of(r, now)

	// One unknown entry makes the matcher skip the whole header, so the entries also follow one by one.
	header := strings.Join(r.Header["Accept-Language"], ",")
	_, best := language.MatchStrings(matcher, append([]string{header}, strings.Split(header, ",")...)...)
	out.Language = languages[best].String()
	out.texts = catalogues[out.Language]
	return out
}

// languages lists English, which is the default, and the languages of the catalogues.
var languages = []language.Tag{language.English, language.German}

var matcher = language.NewMatcher(languages)

// german returns the translations that this package uses to format numbers, dates and times.
func german() map[string]string {
	return map[string]string{
		".":         ",",
		"yesterday": "gestern", "today": "heute", "tomorrow": "morgen", "now": "jetzt",
		"%s ago": "vor %s", "in %s": "in %s", "%s days ago": "vor %s Tagen", "in %s days": "in %s Tagen",
		"1 day": "1 Tag", "%s days": "%s Tage", "%d h %d min": "%d Std. %d Min.", "%d h": "%d Std.",
		"%d min": "%d Min.", "%d s": "%d s", "%d ms": "%d ms",
		"%d %s":  "%d. %s",
		"Monday": "Montag", "Tuesday": "Dienstag", "Wednesday": "Mittwoch", "Thursday": "Donnerstag",
		"Friday": "Freitag", "Saturday": "Samstag", "Sunday": "Sonntag",
		"Mon": "Mo", "Tue": "Di", "Wed": "Mi", "Thu": "Do", "Fri": "Fr", "Sat": "Sa", "Sun": "So",
		"January": "Januar", "February": "Februar", "March": "März", "April": "April", "May": "Mai", "June": "Juni",
		"July": "Juli", "August": "August", "September": "September", "October": "Oktober", "November": "November", "December": "Dezember",
	}
}
