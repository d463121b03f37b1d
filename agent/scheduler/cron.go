package scheduler

import (
	"errors"
	"fmt"
	"math/bits"
	"strconv"
	"strings"
	"time"
)

// cronSpec is a parsed cron expression: POSIX's five fields, or six with seconds first, with the
// usual steps and names. Beyond POSIX a day of the month may be L, the last one, and a day of the
// week tue#2, the second Tuesday of the month, or fri#L, its last Friday.
type cronSpec struct {
	text                     string
	sec, min, hour, dom, mon uint64   // sets of values; bit v is set if the value v matches
	dow                      uint64   // set of weekdays, in which bit 0 is Sunday
	last                     bool     // the last day of the month
	nth                      [7]uint8 // by day of the week: bit n for the nth of the month, bit 0 for the last
	eitherDay                bool     // both day fields are restricted, so a day is due if either matches
	fixedTimes               bool     // no time field begins with *; see next
}

// field describes one field of an expression.
type field struct {
	name   string
	lo, hi int
	names  string // the values' three-letter names in one string, starting with the name of lo
}

// fields returns the six fields of an expression with seconds, in order.
func fields() [6]field {
	return [6]field{
		{"second", 0, 59, ""},
		{"minute", 0, 59, ""},
		{"hour", 0, 23, ""},
		{"day of month", 1, 31, ""},
		{"month", 1, 12, "janfebmaraprmayjunjulaugsepoctnovdec"},
		{"day of week", 0, 7, "sunmontuewedthufrisat"},
	}
}

// macro returns the expression for a short form such as @daily.
func macro(s string) (string, error) {
	switch strings.ToLower(s) {
	case "@yearly", "@annually":
		return "0 0 1 1 *", nil
	case "@monthly":
		return "0 0 1 * *", nil
	case "@weekly":
		return "0 0 * * 0", nil
	case "@daily", "@midnight":
		return "0 0 * * *", nil
	case "@hourly":
		return "0 * * * *", nil
	}
	return "", fmt.Errorf("use one of @hourly, @daily, @weekly, @monthly, @yearly; for @every give an interval instead")
}

// parseCron parses an expression. The error names the field and its valid values.
func parseCron(text string) (*cronSpec, error) {
	s, err := parseFields(text)
	if err != nil {
		return nil, fmt.Errorf("cron %q: %w", text, err)
	}
	return s, nil
}

func parseFields(text string) (*cronSpec, error) {
	full := strings.TrimSpace(text)
	if strings.HasPrefix(full, "@") {
		var err error
		if full, err = macro(full); err != nil {
			return nil, err
		}
	}
	parts := strings.Fields(full)
	if len(parts) > 0 && strings.Contains(parts[0], "TZ=") {
		return nil, fmt.Errorf("the expression must not contain a time zone: set the task's zone instead")
	}
	switch len(parts) {
	case 5:
		parts = append([]string{"0"}, parts...)
	case 6:
	default:
		return nil, fmt.Errorf("%d fields: use five (minute, hour, day of month, month, day of week), or six with seconds first", len(parts))
	}
	s := &cronSpec{text: text}
	var sets [6]uint64
	for i, f := range fields() {
		plain, err := s.parseSpecialDays(i, f, parts[i])
		if err != nil {
			return nil, err
		}
		if len(plain) == 0 {
			continue
		}
		if sets[i], err = f.parse(strings.Join(plain, ",")); err != nil {
			return nil, err
		}
	}
	s.sec, s.min, s.hour, s.dom, s.mon = sets[0], sets[1], sets[2], sets[3], sets[4]
	s.dow = sets[5]&0x7f | sets[5]>>7 // 7 is Sunday too
	star := func(i int) bool { return strings.HasPrefix(parts[i], "*") }
	s.eitherDay = !star(3) && !star(5)
	s.fixedTimes = !star(0) && !star(1) && !star(2)
	return s, nil
}

// parseSpecialDays parses the days in a list that depend on the month, and returns the rest of the list.
func (s *cronSpec) parseSpecialDays(i int, f field, text string) (plain []string, err error) {
	for item := range strings.SplitSeq(text, ",") {
		day, which, nth := strings.Cut(item, "#")
		switch {
		case i == 3 && strings.EqualFold(item, "L"): // field 3 is the day of the month
			s.last = true
		case i == 5 && nth: // field 5 is the day of the week
			v, err := f.value(day)
			if err != nil {
				return nil, fmt.Errorf("%s %q: %w", f.name, text, err)
			}
			n, err := number(which)
			if strings.EqualFold(which, "L") {
				n, err = 0, nil
			} else if n < 1 || n > 5 {
				err = strconv.ErrRange
			}
			if err != nil {
				return nil, fmt.Errorf("%s %q: after # use 1 to 5, or L for the last one of a month", f.name, text)
			}
			s.nth[v%7] |= 1 << n
		default:
			plain = append(plain, item)
		}
	}
	return plain, nil
}

// parse parses a list of values, ranges and steps.
func (f field) parse(text string) (uint64, error) {
	var set uint64
	for item := range strings.SplitSeq(text, ",") {
		one, err := f.item(item)
		if err != nil {
			return 0, fmt.Errorf("%s %q: %w", f.name, text, err)
		}
		set |= one
	}
	return set, nil
}

// item parses "*", "a" or "a-b"; "*" and "a-b" may have a "/step".
func (f field) item(text string) (uint64, error) {
	values, step, stepped := strings.Cut(text, "/")
	from, to, isRange := strings.Cut(values, "-")
	lo, hi := f.lo, f.hi
	switch {
	case values == "*":
		if f.hi == 7 { // the day of the week, in which 7 only repeats Sunday
			hi = 6
		}
	case values == "?":
		return 0, errors.New("? is not supported: use *, and name days of the week, as in mon-fri, because 1 is Monday here but Sunday in Quartz")
	case stepped && !isRange:
		if _, err := f.value(values); err != nil {
			return 0, err
		}
		return 0, fmt.Errorf("a step needs a range or *: use %s-%d/%s", values, f.hi, step)
	default:
		var err error
		if lo, err = f.value(from); err != nil {
			return 0, err
		}
		hi = lo
		if isRange {
			if hi, err = f.value(to); err != nil {
				return 0, err
			}
		}
		if f.hi == 7 && hi == 0 && lo > 0 {
			hi = 7 // a range such as fri-sun ends at 7, the other number for Sunday
		}
	}
	if lo > hi {
		return 0, fmt.Errorf("the range %s begins after its end", values)
	}
	n := 1
	if stepped {
		var err error
		if n, err = number(step); err != nil || n < 1 || n > f.hi {
			return 0, fmt.Errorf("step %q: use a number from 1 to %d", step, f.hi)
		}
	}
	var set uint64
	for v := lo; v <= hi; v += n {
		set |= 1 << v
	}
	return set, nil
}

// value parses a number, or a three-letter name such as jan.
func (f field) value(text string) (int, error) {
	// The names are one string, so a match must begin at a multiple of three.
	if i := strings.Index(f.names, strings.ToLower(text)); len(text) == 3 && i >= 0 && i%3 == 0 {
		return f.lo + i/3, nil
	}
	v, err := number(text)
	if err != nil || v < f.lo || v > f.hi {
		names := ""
		if f.names != "" {
			names = " or a name such as " + f.names[:3]
		}
		return 0, fmt.Errorf("%q is outside %d-%d%s", text, f.lo, f.hi, names)
	}
	return v, nil
}

// number parses one or two digits, without a sign.
func number(text string) (int, error) {
	n, err := strconv.ParseUint(text, 10, 8)
	if len(text) > 2 {
		return 0, strconv.ErrRange
	}
	return int(n), err
}

// matchesDay reports whether the schedule has times on a day, regardless of the month.
func (s *cronSpec) matchesDay(d time.Time) bool {
	dom, dow := d.Day(), d.Weekday()
	inMonth, inWeek := s.dom>>dom&1 == 1, s.dow>>dow&1 == 1
	if nth := s.nth[dow]; s.last || nth != 0 {
		left := time.Date(d.Year(), d.Month()+1, 0, 0, 0, 0, 0, time.UTC).Day() - dom
		inMonth = inMonth || s.last && left == 0
		// Bit n of nth stands for the nth such weekday of the month, and bit 0 for the last.
		inWeek = inWeek || nth>>((dom-1)/7+1)&1 == 1 || nth&1 == 1 && left < 7
	}
	if s.eitherDay {
		return inMonth || inWeek
	}
	return inMonth && inWeek
}

// nextInSet returns the smallest value in the set that is at least v, or -1.
func nextInSet(set uint64, v int) int {
	set = set >> v << v
	if set == 0 {
		return -1
	}
	return bits.TrailingZeros64(set)
}

// horizon bounds the search for a time that never comes. February 29th on a given day of the week
// may be 40 years away (when a century has no leap day).
const horizon = 41 * 366 * 24 * time.Hour

// next returns the schedule's first time after the given one, in zone, or zero if there is none. Clock
// changes follow the rule of ISC cron (cron(8), "local time changes"), without its limit of three
// hours:
//
//   - A schedule with fixed times of day (no time field begins with *) keeps them: skipped times are
//     due together at the end of the gap, and repeated ones only the first time.
//   - Any other schedule follows elapsed time: it is due whenever the clock shows a matching time, so
//     not in a gap, and twice when an hour is repeated.
//
// A civil time is represented by the time.Time in UTC that reads the same. Between two clock changes,
// civil and real time differ by a constant; the search goes from one such segment to the next.
func (s *cronSpec) next(after time.Time, zone *time.Location) time.Time {
	at := after.Truncate(time.Second).Add(time.Second) // the first candidate
	limit := after.Add(horizon)
	for at.Before(limit) {
		seg := segmentOf(at, zone)
		low := seg.civil(at)
		if s.fixedTimes && seg.moved {
			if after.Before(seg.begin) && !s.civil(seg.expected, seg.civil(seg.begin)).IsZero() {
				return seg.begin // a due time falls into the period that the clocks skipped, so it is due right after the change
			}
			if seg.expected.After(low) {
				low = seg.expected // the clocks went back, so skip the repeated times, which were due before the change
			}
		}
		end := limit
		if !seg.end.IsZero() {
			end = seg.end
		}
		if c := s.civil(low, seg.civil(end)); !c.IsZero() {
			return seg.real(c)
		}
		at = end
	}
	return time.Time{}
}

// segment is the time between two clock changes of a zone.
type segment struct {
	begin, end time.Time // zero: unbounded
	offset     time.Duration
	moved      bool      // the clocks changed at begin
	expected   time.Time // the civil time at begin without that change
}

func segmentOf(t time.Time, zone *time.Location) segment {
	t = t.In(zone)
	g := segment{offset: offset(t)}
	g.begin, g.end = t.ZoneBounds()
	if !g.end.IsZero() && !g.end.After(t) {
		// After the last year in a zone's table, Go 1.26's ZoneBounds assumes that every year has 365 days, and can return an end
		// that is not after t. Use the next quarter of an hour instead, because clocks change only at such times.
		g.end = t.Truncate(15 * time.Minute).Add(15 * time.Minute)
	}
	if g.begin.IsZero() {
		return g
	}
	before := offset(g.begin.Add(-1))
	g.moved = before != g.offset
	g.expected = g.begin.UTC().Add(before)
	return g
}

func offset(t time.Time) time.Duration {
	_, seconds := t.Zone()
	return time.Duration(seconds) * time.Second
}

func (g segment) civil(t time.Time) time.Time { return t.UTC().Add(g.offset) }

func (g segment) real(c time.Time) time.Time { return c.Add(-g.offset) }

// civil returns the first matching civil time in [low, end), or zero if there is none.
func (s *cronSpec) civil(low, end time.Time) time.Time {
	if !low.Before(end) {
		return time.Time{}
	}
	if t, ok := s.timeOfDay(low.Clock()); ok && s.matchesDate(low) {
		return ifBefore(midnight(low).Add(t), end)
	}
	first, ok := s.timeOfDay(0, 0, 0)
	if !ok {
		return time.Time{}
	}
	for d := midnight(low).AddDate(0, 0, 1); d.Before(end); {
		switch {
		case s.mon>>int(d.Month())&1 == 0:
			d = time.Date(d.Year(), d.Month()+1, 1, 0, 0, 0, 0, time.UTC)
		case !s.matchesDate(d):
			d = d.AddDate(0, 0, 1)
		default:
			return ifBefore(d.Add(first), end)
		}
	}
	return time.Time{}
}

func ifBefore(t, end time.Time) time.Time {
	if t.Before(end) {
		return t
	}
	return time.Time{}
}

func midnight(t time.Time) time.Time {
	return time.Date(t.Year(), t.Month(), t.Day(), 0, 0, 0, 0, time.UTC)
}

func (s *cronSpec) matchesDate(d time.Time) bool {
	return s.mon>>int(d.Month())&1 == 1 && s.matchesDay(d)
}

// timeOfDay returns the first matching time of day at or after h:m:sec, as a duration since midnight.
func (s *cronSpec) timeOfDay(h, m, sec int) (time.Duration, bool) {
	hour := nextInSet(s.hour, h)
	if hour != h {
		m, sec = 0, 0
	}
	minute, second := nextInSet(s.min, m), -1
	if hour >= 0 && minute >= 0 {
		if minute != m {
			sec = 0
		}
		if second = nextInSet(s.sec, sec); second < 0 { // no second matches in this minute, so go to the next matching minute
			if minute, second = nextInSet(s.min, minute+1), nextInSet(s.sec, 0); minute < 0 {
				second = -1
			}
		}
	}
	if hour >= 0 && second < 0 { // no time matches in this hour, so go to the next matching hour
		hour, minute, second = nextInSet(s.hour, hour+1), nextInSet(s.min, 0), nextInSet(s.sec, 0)
	}
	if hour < 0 || minute < 0 || second < 0 {
		return 0, false
	}
	return time.Duration(hour)*time.Hour + time.Duration(minute)*time.Minute + time.Duration(second)*time.Second, true
}
