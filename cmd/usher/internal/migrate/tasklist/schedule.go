package tasklist

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/fsm"
)

// Units of Schedule.Every.
const (
	Day  = 24 * time.Hour
	Week = 7 * Day
)

// Span returns n units. To rule out overflow, it returns at most 50 years, which is more than any field of a task accepts.
func Span(n int, unit time.Duration) time.Duration {
	return min(time.Duration(n), 50*365*Day/unit) * unit
}

// Last stands for the last day of a month in Schedule.Days, and for the last such weekday in Schedule.Nth.
const Last = -1

// LastYear is the latest year that a trigger may name. Qlik writes a later one for "never".
const LastYear = 2200

// Schedule is a timed trigger as Qlik defines it: every multiple of an interval after the start that passes all filters.
// A nil filter passes everything.
type Schedule struct {
	Zone       *time.Location
	Start, End time.Time     // clock readings in Zone; their own location is ignored. A zero End means never.
	Every      time.Duration // whole minutes; zero means once
	Continuous bool          // instead of Every: restart when a run ends

	Clock    func(hour, minute int) bool
	Weekdays []int // 0 is Sunday
	Nth      []int // which occurrences of Weekdays in a month: 1 is the first, and Last is the last
	Days     []int
	Months   []int
}

// timing is usher's form of one Qlik trigger.
type timing struct {
	triggers []fsm.Trigger
	windows  []string
	zone     string // "" if the times do not depend on a zone
}

// convert returns triggers that are due at exactly the schedule's times, or an error that says why there are none.
func (s Schedule) convert(now time.Time) (timing, error) {
	// Once a week is the same as every day on one weekday, which cron can express.
	if s.Every == Week && (s.Weekdays == nil || slices.Contains(s.Weekdays, int(s.Start.Weekday()))) {
		s.Every, s.Weekdays = Day, []int{int(s.Start.Weekday())}
	}
	var g fsm.Trigger
	if !s.End.IsZero() && s.End.Year() <= LastYear {
		g.End = s.stamp(s.End)
	}
	byClock := s.Every > 0 && Day%s.Every == 0
	needsStart := !byClock && !s.Continuous
	if s.Start.Year() > LastYear || needsStart && s.Start.Year() <= 1970 {
		return timing{}, fmt.Errorf("it starts in the year %d", s.Start.Year())
	}
	if needsStart || s.stamp(s.Start) > fsm.StampOf(now) {
		g.Start = s.stamp(s.Start)
	}
	switch standard, daylight := offsets(s.Zone, now); {
	case byClock:
		return s.cron(g)
	case s.Continuous:
		g.Kind, g.Every = fsm.TriggerContinuous, time.Second
	case s.Every == 0:
		g.Kind = fsm.TriggerOnce
	case s.Every%Day == 0 && standard != daylight:
		return timing{}, fmt.Errorf("it runs every %d days, and such an interval would shift by an hour when the clocks change",
			s.Every/Day)
	default:
		g.Kind, g.Every = fsm.TriggerEvery, s.Every
	}
	return s.withWindows(g)
}

// stamp returns the instant at which the zone's clocks read t. A time before the range of stamps becomes an early valid one.
func (s Schedule) stamp(t time.Time) fsm.Stamp {
	return fsm.StampOf(time.Date(max(t.Year(), 1971), t.Month(), t.Day(), t.Hour(), t.Minute(), t.Second(), 0, s.Zone))
}

// cron converts a schedule that has the same times on every day on which it runs. g holds its start and end.
func (s Schedule) cron(g fsm.Trigger) (timing, error) {
	weekdays := cronList(s.Weekdays, 7)
	if s.Nth != nil {
		var all []string
		for _, day := range s.Weekdays {
			for _, n := range s.Nth {
				all = append(all, fmt.Sprintf("%d#%s", day, cronList([]int{n}, 0)))
			}
		}
		if weekdays = strings.Join(all, ","); weekdays == "" {
			return timing{}, errors.New("it selects a week of the month but no weekday")
		}
	}
	days := cronList(s.Days, 31)
	if days != "*" && weekdays != "*" {
		return timing{}, errors.New("it requires both a day of the month and a weekday, and cron would match either one")
	}
	first, step := s.Start.Hour()*60+s.Start.Minute(), int(s.Every/time.Minute)
	out := timing{zone: s.Zone.String()}
	for _, clock := range cronClocks(func(h, m int) bool { return (h*60+m-first)%step == 0 && (s.Clock == nil || s.Clock(h, m)) }) {
		g.Kind, g.Cron = fsm.TriggerCron, strings.Join([]string{clock, days, cronList(s.Months, 12), weekdays}, " ")
		if second := s.Start.Second(); second != 0 {
			g.Cron = fmt.Sprintf("%d %s", second, g.Cron)
		}
		out.triggers = append(out.triggers, g)
	}
	if out.triggers == nil {
		return timing{}, errors.New("its filter excludes all times that its start and interval give")
	}
	return out, nil
}

// withWindows expresses the filters as blackout windows. Each excluded minute is a window of its own, because a longer window would
// end at the wrong time when the clocks change.
func (s Schedule) withWindows(g fsm.Trigger) (timing, error) {
	if s.Nth != nil || s.Days != nil || s.Months != nil {
		return timing{}, errors.New("it selects days of the month or months, and its interval does not divide a day")
	}
	out := timing{triggers: []fsm.Trigger{g}}
	for _, clock := range cronClocks(func(h, m int) bool { return s.Clock != nil && !s.Clock(h, m) }) {
		out.windows = append(out.windows, clock+" * * * for 1m")
	}
	if idle := matching(7, func(day int) bool { return s.Weekdays != nil && !slices.Contains(s.Weekdays, day) }); idle != nil {
		out.windows = append(out.windows, "* * * * "+cronList(idle, 7)+" for 1m")
	}
	if out.windows != nil {
		out.zone = s.Zone.String()
	}
	return out, nil
}

// cronClocks returns pairs of minute and hour fields that together match exactly the selected times of day.
func cronClocks(selected func(hour, minute int) bool) []string {
	var out []string
	hours := map[string][]int{} // by minute field
	for hour := range 24 {
		if minutes := matching(60, func(minute int) bool { return selected(hour, minute) }); minutes != nil {
			field := cronList(minutes, 60)
			if hours[field] == nil {
				out = append(out, field)
			}
			hours[field] = append(hours[field], hour)
		}
	}
	for i, field := range out {
		out[i] += " " + cronList(hours[field], 24)
	}
	return out
}

// matching returns the selected numbers below n.
func matching(n int, selected func(int) bool) []int {
	var out []int
	for i := range n {
		if selected(i) {
			out = append(out, i)
		}
	}
	return out
}

// cronList formats a cron field that has size possible values.
func cronList(values []int, size int) string {
	values = slices.Compact(slices.Sorted(slices.Values(values)))
	var out []string
	if len(values) > 0 && values[0] == Last {
		out, values = []string{"L"}, values[1:]
	} else if len(values) == 0 || len(values) == size {
		return "*"
	}
	for len(values) > 0 {
		n := 1
		for n < len(values) && values[n] == values[0]+n {
			n++
		}
		item := strconv.Itoa(values[0])
		if n > 1 {
			item += "-" + strconv.Itoa(values[n-1])
		}
		out, values = append(out, item), values[n:]
	}
	return strings.Join(out, ",")
}

// LoadZone returns the time zone with an IANA name.
func LoadZone(name string) (*time.Location, error) {
	zone, err := time.LoadLocation(name)
	if err != nil || name == "" || name == "Local" {
		return nil, fmt.Errorf("the time zone %.64q is not an IANA name such as Europe/Berlin", name)
	}
	return zone, nil
}

// FixedZone returns a zone that stays on another zone's standard time, or its daylight saving time, all year.
func FixedZone(zone *time.Location, daylightTime bool, now time.Time) (*time.Location, error) {
	offset, daylight := offsets(zone, now)
	switch {
	case offset == daylight && daylightTime:
		return nil, fmt.Errorf("it uses permanent daylight saving time in %s, which has none", zone)
	case offset == daylight:
		return zone, nil
	case daylightTime:
		offset = daylight
	}
	if offset%3600 != 0 {
		return nil, fmt.Errorf("it keeps a fixed offset in %s, and fixed time zones exist only for whole hours", zone)
	}
	return LoadZone(fmt.Sprintf("Etc/GMT%+d", -offset/3600)) // Etc/GMT names invert the sign: Etc/GMT-1 is one hour ahead of UTC
}

// offsets returns a zone's offsets from UTC in the current year, in seconds.
func offsets(zone *time.Location, now time.Time) (standard, daylight int) {
	_, january := time.Date(now.Year(), time.January, 1, 0, 0, 0, 0, zone).Zone()
	_, july := time.Date(now.Year(), time.July, 1, 0, 0, 0, 0, zone).Zone()
	return min(january, july), max(january, july)
}
