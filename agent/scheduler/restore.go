package scheduler

import (
	"time"

	"github.com/ushercluster/usher/fsm"
)

// Repeat describes the runs of a task that a restored cluster would start, although they may already have run after the backup was
// taken.
type Repeat struct {
	Task string    `json:"task"`
	Due  time.Time `json:"due,omitzero"`   // the first due time that is recent enough to be caught up; zero for none
	Open []string  `json:"open,omitempty"` // IDs of the runs that were waiting or in progress
}

// Repeats returns the tasks that a cluster would run again if it continued now from the state v, sorted by name.
func Repeats(v fsm.View, now time.Time) []Repeat {
	var out []Repeat
	schedules := newScheduleCache()
	for _, t := range v.Tasks() {
		if t.Paused {
			continue
		}
		r := Repeat{Task: t.Name}
		since := t.Cursor
		if len(t.NotWhile) == 0 { // blackout windows extend the catch-up time
			since = max(since, fsm.StampOf(now.Add(-t.CatchUp)))
		}
		if due, err := schedules.get(t).due(since.Time()); err == nil && !due.After(now) {
			r.Due = due
		}
		for _, o := range v.OpenOf(t.Name) {
			if o.Cause != fsm.CauseContinuous { // a continuous task repeats anyway
				r.Open = append(r.Open, o.ID().String())
			}
		}
		if !r.Due.IsZero() || len(r.Open) > 0 {
			out = append(out, r)
		}
	}
	return out
}
