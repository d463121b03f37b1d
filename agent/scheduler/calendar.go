package scheduler

import (
	"sync"
	"time"

	"github.com/ushercluster/usher/fsm"
)

// Calendar computes the same due times as Next, but caches parsed schedules for callers that query all tasks repeatedly. It is safe
// for concurrent use.
type Calendar struct {
	mu    sync.Mutex
	tasks scheduleCache
}

// NewCalendar returns an empty Calendar.
func NewCalendar() *Calendar { return &Calendar{tasks: newScheduleCache()} }

// Next returns up to n due times of a task after the given one.
func (c *Calendar) Next(task fsm.Task, after time.Time, n int) []time.Time {
	if task.Modified == 0 { // do not cache an unsaved task, which may share its name with a saved one
		return Next(task, after, n)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.tasks.tasks) > 2*fsm.MaxTasks { // so many entries mean that most belong to removed tasks, so start afresh
		clear(c.tasks.tasks)
	}
	times := c.tasks.tasks[task.Name]
	if times == nil || times.key != keyOf(&task) {
		own := task // only this copy escapes to the heap, so cache hits do not allocate
		times = c.tasks.parsed(&own)
	}
	var out []time.Time
	for range n {
		due, err := times.due(after)
		if err != nil {
			break
		}
		out, after = append(out, due), due
	}
	return out
}

// NewScheduleCheck returns a function that says why a task's schedule cannot be read, such as a time zone that this machine lacks.
// The function is not safe for concurrent use.
func NewScheduleCheck() func(*fsm.Task) error {
	known := zones{}
	return func(t *fsm.Task) error {
		if t.Paused || t.Cron == "" && t.Every == 0 && len(t.Triggers) == 0 {
			return nil
		}
		// A schedule that is never due again is still valid.
		if _, err := parseSchedule(t, known); !isNever(err) {
			return err
		}
		return nil
	}
}

// scheduleCache caches parsed schedules by task, with their last due times. It is not safe for concurrent use.
type scheduleCache struct {
	tasks map[string]*cachedSchedule
	zones zones
}

func newScheduleCache() scheduleCache { return scheduleCache{map[string]*cachedSchedule{}, zones{}} }

// cachedSchedule is the schedule of one task.
type cachedSchedule struct {
	schedule *schedule
	err      error
	key      scheduleKey
	last     [2]cachedDue // the two most recent lookups, newest first

	direct   bool // see isDirect
	directAt uint64
}

type cachedDue struct {
	after, due time.Time
	err        error
}

// scheduleKey changes whenever a task's schedule may have changed.
type scheduleKey struct {
	modified   uint64
	cron, zone string
	every      time.Duration
	start      fsm.Stamp
}

func keyOf(t *fsm.Task) scheduleKey {
	return scheduleKey{t.Modified, t.Cron, t.Zone, t.Every, t.Start}
}

func (c scheduleCache) get(t *fsm.Task) times { return c.parsed(t) }

// parsed returns the task's cached schedule, and parses it again if the task has changed.
func (c scheduleCache) parsed(t *fsm.Task) *cachedSchedule {
	of := keyOf(t)
	p := c.tasks[t.Name]
	if p == nil || p.key != of {
		p = &cachedSchedule{key: of}
		p.schedule, p.err = parseSchedule(t, c.zones)
		c.tasks[t.Name] = p
	}
	return p
}

// isDirect is like View.IsDirect. A round may ask for each of thousands of waiting tasks, and a lookup in the state would double its cost.
// A change of the task's writes modifies the task, and configured is the revision at which any library's mode may last have changed.
func (c scheduleCache) isDirect(v fsm.View, t *fsm.Task, configured uint64) bool {
	p := c.parsed(t)
	if p.directAt != configured {
		p.direct = v.IsDirect(t.Name)
		p.directAt = configured
	}
	return p.direct
}

func (p *cachedSchedule) due(after time.Time) (time.Time, error) {
	if p.err != nil {
		return time.Time{}, p.err
	}
	for _, a := range p.last {
		// Nothing is due between a.after and a.due, so the cached result applies.
		if a.err != nil && a.after.Equal(after) || !a.due.IsZero() && !after.Before(a.after) && after.Before(a.due) {
			return a.due, a.err
		}
	}
	due, err := p.schedule.next(after)
	p.last = [2]cachedDue{{after, due, err}, p.last[0]}
	return due, err
}

func (p *cachedSchedule) blocked(at time.Time) time.Time {
	if p.err != nil {
		return time.Time{}
	}
	return p.schedule.blocked(at)
}

func (p *cachedSchedule) open(t time.Time, d time.Duration) time.Time {
	if p.err != nil {
		return t.Add(d)
	}
	return p.schedule.open(t, d)
}

// forget clears the cache when it has many tasks that no longer exist.
func (c scheduleCache) forget(tasks []*fsm.Task) {
	if len(c.tasks) <= 2*len(tasks)+16 {
		return
	}
	clear(c.tasks)
}

// Repeat describes the runs of a task that a restored cluster would start, although they may already have run after the backup was
// taken.
type Repeat struct {
	Task string    `json:"task"`
	Due  time.Time `json:"due,omitzero"`   // the first due time that is recent enough to be caught up; zero for none
	Open []string  `json:"open,omitempty"` // IDs of the runs that were waiting or in progress

	Round bool `json:"round,omitempty"` // an all-of trigger had all of its successes, and was about to start a run
}

// Repeats returns the tasks that a cluster would run again if it continued now from the state v, sorted by name.
func Repeats(v fsm.View, now time.Time) []Repeat {
	var out []Repeat
	schedules := newScheduleCache()
	for _, t := range v.Tasks() {
		if t.Paused {
			continue
		}

		r := Repeat{Task: t.Name, Round: hasRound(t)}
		since := t.Cursor
		// Ignore due times older than the catch-up time, unless the task has blackout windows, which extend that time.
		if len(t.NotWhile) == 0 {
			since = max(since, fsm.StampOf(now.Add(-t.CatchUp)))
		}
		if due, err := schedules.get(t).due(since.Time()); err == nil && !due.After(now) {
			r.Due = due
		}
		for _, o := range v.OpenOf(t.Name) {
			if o.Cause != fsm.CauseContinuous { // a continuous task runs again anyway, so its open run is not listed
				r.Open = append(r.Open, o.ID().String())
			}
		}
		if !r.Due.IsZero() || len(r.Open) > 0 || r.Round {
			out = append(out, r)
		}
	}
	return out
}
