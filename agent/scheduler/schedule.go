package scheduler

import (
	"errors"
	"fmt"
	"math/bits"
	"time"

	_ "time/tzdata" // provides time zones on machines without a zone database

	"github.com/ushercluster/usher/fsm"
)

// ErrNever means that a task is never due again, such as one on February 30th, or one that only other tasks start.
var ErrNever = errors.New("never comes due again")

// minEvery is the shortest interval of a task. The state machine enforces the same limit.
const minEvery = time.Second

// Due returns the task's next nominal time strictly after the given one, in UTC, and never before its Start: the earliest time
// of its Cron or Every and of its timed triggers that is not in one of its NotWhile windows. An interval is elapsed time
// since Start; a cron expression follows the clock of the task's zone (see cronSpec.next for clock changes). The error
// wraps ErrNever, or says what is wrong with the schedule. A task without a Start has not been stored yet; its interval
// counts from the given time.
func Due(task fsm.Task, after time.Time) (time.Time, error) {
	s, err := parseSchedule(&task, nil)
	if err != nil {
		return time.Time{}, err
	}
	return s.next(after)
}

// Validate returns the first error in the task's schedule: its expressions, intervals, windows, or zone. The state checks
// the other fields.
func Validate(task fsm.Task) error {
	s, err := parseSchedule(&task, nil)
	if err != nil {
		return err
	}
	// Reject a schedule that never becomes due, rather than silently ignoring it later.
	from := task.Start.Time()
	if from.IsZero() {
		from = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)
	}
	for _, t := range s.timers {
		if t.cron == nil || !t.end.IsZero() {
			continue
		}
		if _, ok := t.next(from, s.zone); !ok {
			return fmt.Errorf("task %s: cron %q %w", task.Name, t.cron.text, ErrNever)
		}
	}
	for i := range task.Triggers {
		if g := &task.Triggers[i]; g.End != 0 && g.End <= g.Start {
			return fmt.Errorf("task %s: trigger %s: it ends before it begins", task.Name, g)
		}
	}
	// The windows must leave a due time, or for a task without timers, any time at all.
	if _, some := s.earliest(from); some && len(s.windows) > 0 {
		_, err = s.next(from)
	} else if !s.everOpen(from) {
		err = fmt.Errorf("task %s: its blackout windows (--not-while) leave no time to run", task.Name)
	}
	return err
}

// everOpen reports whether any time is outside the blackout windows. Without one, even runs triggered by other tasks could never
// start.
func (s *schedule) everOpen(from time.Time) bool {
	for range maxExcluded {
		until := s.blocked(from)
		if !until.After(from) {
			return true
		}
		from = until
	}
	return false
}

// Next returns up to n due times after the given one. There are fewer if the task is never due again, and none if its
// schedule is invalid.
func Next(task fsm.Task, after time.Time, n int) []time.Time {
	s, err := parseSchedule(&task, nil)
	if err != nil {
		return nil
	}
	var out []time.Time
	for range n {
		if after, err = s.next(after); err != nil {
			break
		}
		out = append(out, after)
	}
	return out
}

// schedule is a task's timing, parsed.
type schedule struct {
	task    string
	zone    *time.Location
	timers  []timer
	windows []window
}

// timer is a timed trigger. It has a cron expression, an interval, or neither: then it is due once, at its origin.
type timer struct {
	cron   *cronSpec
	every  time.Duration
	origin time.Time // the time from which intervals are counted
	start  time.Time // inclusive; zero: no bound
	end    time.Time // exclusive; zero: no bound
}

// window is a blackout window: a recurring period in which a task must not run.
type window struct {
	cron   *cronSpec
	length time.Duration
}

func parseSchedule(t *fsm.Task, known zones) (*schedule, error) {
	s := &schedule{task: t.Name}
	err := s.parse(t, known)
	if err != nil {
		return nil, fmt.Errorf("task %s: %w", t.Name, err)
	}
	return s, nil
}

func (s *schedule) parse(t *fsm.Task, known zones) error {
	var err error
	if s.zone, err = known.load(t.Zone); err != nil {
		return err
	}
	switch {
	case t.Cron != "" && t.Every != 0, t.Cron == "" && t.Every == 0 && len(t.Triggers) == 0:
		return errors.New("give either a cron expression or an interval, or triggers")
	case t.Cron != "":
		err = s.add(t, &fsm.Trigger{Kind: fsm.TriggerCron, Cron: t.Cron})
	case t.Every != 0:
		err = s.add(t, &fsm.Trigger{Kind: fsm.TriggerEvery, Every: t.Every})
	}
	for i := range t.Triggers {
		if err == nil && t.Triggers[i].Timed() {
			err = s.add(t, &t.Triggers[i])
		}
	}
	for _, w := range t.NotWhile {
		if err != nil {
			return err
		}
		var cron *cronSpec
		cron, err = parseCron(w.Cron)
		s.windows = append(s.windows, window{cron: cron, length: w.For})
	}
	return err
}

// add adds a timed trigger.
func (s *schedule) add(task *fsm.Task, g *fsm.Trigger) error {
	first := task.Start.Time()
	out := timer{every: g.Every, origin: first, start: first, end: g.End.Time()}
	if g.Start != 0 {
		out.origin = g.Start.Time()
		if out.origin.After(first) {
			out.start = out.origin
		}
	}
	switch {
	case g.Kind == fsm.TriggerCron:
		var err error
		if out.cron, err = parseCron(g.Cron); err != nil {
			return err
		}
	case g.Kind == fsm.TriggerEvery && g.Every < minEvery:
		return fmt.Errorf("every %s: an interval must be at least %s", g.Every, minEvery)
	}
	if !g.Off {
		s.timers = append(s.timers, out)
	}
	return nil
}

// zones caches time zones, because loading one reads a file. A nil map disables caching.
type zones map[string]*time.Location

// load returns a zone by its IANA name. It refuses the machine's own zone: nodes with different ones would compute
// different due times.
func (z zones) load(name string) (*time.Location, error) {
	if name == "" {
		return time.UTC, nil
	}
	if loc := z[name]; loc != nil {
		return loc, nil
	}
	loc, err := time.LoadLocation(name)
	if err != nil || name == "Local" {
		return nil, fmt.Errorf("zone %q: use an IANA name such as Europe/Berlin, or UTC", name)
	}
	if z != nil {
		z[name] = loc
	}
	return loc, nil
}

// The search for a due time gives up only after it has both skipped maxExcluded consecutive windows and covered maxQuiet, so that a
// long blackout may consist of many short windows. maxSearch limits the work if the windows are seconds apart.
const (
	maxExcluded = 10_000
	maxQuiet    = 370 * 24 * time.Hour
	maxSearch   = 600_000
)

// next returns the first due time after the given one that is outside all blackout windows.
func (s *schedule) next(after time.Time) (time.Time, error) {
	limit := after.Add(maxQuiet)
	for n := range maxSearch {
		due, ok := s.earliest(after)
		if !ok {
			return due, fmt.Errorf("task %s %w", s.task, ErrNever)
		}
		until := s.blocked(due)
		if !until.After(due) {
			return due.UTC(), nil
		}
		if after = until.Add(-1); n >= maxExcluded && after.After(limit) {
			return time.Time{}, fmt.Errorf("task %s: its blackout windows (--not-while) leave no time to run: it %w", s.task, ErrNever)
		}
	}
	return time.Time{}, fmt.Errorf("task %s: %d windows in a row leave no time: use fewer and longer windows", s.task, maxSearch)
}

// earliest returns the earliest time of all timers after the given one, ignoring blackout windows.
func (s *schedule) earliest(after time.Time) (due time.Time, ok bool) {
	for i := range s.timers {
		if t, some := s.timers[i].next(after, s.zone); some && (!ok || t.Before(due)) {
			due, ok = t, true
		}
	}
	return due, ok
}

// blocked returns the end of a blackout window that contains t, or t itself if there is none.
func (s *schedule) blocked(t time.Time) time.Time {
	for _, w := range s.windows {
		if begin := w.cron.next(t.Add(-w.length), s.zone); !begin.IsZero() && !begin.After(t) {
			return w.end(begin, s.zone)
		}
	}
	return t
}

// end returns the end of the window that starts at begin. If more windows follow without a gap, it skips to the end of the hour, so
// that a blackout of several months takes few steps.
func (w window) end(begin time.Time, zone *time.Location) time.Time {
	end := begin.Add(w.length)
	gap := time.Duration(widestGap(w.cron.min)) * time.Minute
	if gap == time.Minute {
		gap = time.Duration(widestGap(w.cron.sec)) * time.Second
	}
	if gap > w.length {
		return end
	}
	seg := segmentOf(begin, zone)
	// begin may stand for a time that the clock change skipped, so further windows need not follow in this hour.
	if seg.moved && begin.Equal(seg.begin) {
		return end
	}
	hour := seg.real(seg.civil(begin).Truncate(time.Hour).Add(time.Hour))
	if hour.After(end) && (seg.end.IsZero() || !hour.After(seg.end)) {
		return hour
	}
	return end
}

// widestGap returns the largest distance between neighbors in a set of minutes or seconds, which wraps around at 60.
func widestGap(set uint64) int {
	last := bits.Len64(set) - 1 - 60
	widest := 0
	for ; set != 0; set &= set - 1 {
		v := bits.TrailingZeros64(set)
		widest, last = max(widest, v-last), v
	}
	return widest
}

// open returns the time at which d will have elapsed since t, excluding time in blackout windows.
func (s *schedule) open(t time.Time, d time.Duration) time.Time {
	for range maxExcluded {
		if until := s.blocked(t); until.After(t) {
			t = until
			continue
		}
		var next time.Time // when a window begins
		for _, w := range s.windows {
			if begin := w.cron.next(t, s.zone); !begin.IsZero() && (next.IsZero() || begin.Before(next)) {
				next = begin
			}
		}
		if next.IsZero() || next.Sub(t) >= d {
			break
		}
		t, d = next, d-next.Sub(t)
	}
	return t.Add(d)
}

// next returns the timer's first time after the given one. ok is false if it never fires again.
func (t *timer) next(after time.Time, zone *time.Location) (due time.Time, ok bool) {
	if !t.start.IsZero() && after.Before(t.start) {
		after = t.start.Add(-1)
	}
	switch {
	case t.cron != nil:
		due = t.cron.next(after, zone)
	case t.every == 0 || after.Before(t.origin):
		due = t.origin
	case t.origin.IsZero(): // the task has not been stored yet and has no origin, so count from after
		due = after.Add(t.every)
	default:
		due = t.origin.Add((after.Sub(t.origin)/t.every + 1) * t.every)
	}
	return due, due.After(after) && (t.end.IsZero() || due.Before(t.end))
}
