package admin

import (
	"time"

	"github.com/ushercluster/usher/fsm"
)

// States of tasks in lists. A task may be in several, or in none.
const (
	taskFailed  = "failed"  // its last run failed
	taskRunning = "running" // a run is assigned to a node
	taskWaiting = "waiting" // a due or requested run has no node yet, or an upstream task has failed
	taskPaused  = "paused"
)

// taskFinder searches tasks by their definitions, and filters and sorts them by the results of their runs.
func (c *call) taskFinder(v fsm.View, failures failures) finder[*taskRow] {
	open := map[string]string{} // list state of each task that has open occurrences
	for _, o := range v.OpenOccurrences() {
		if o.State != fsm.OccurrencePending {
			open[o.Task] = taskRunning
		} else if open[o.Task] == "" {
			open[o.Task] = taskWaiting
		}
	}
	allPaused, now := v.Text("scheduler.pause") != "", c.now()
	states := func(t *taskRow, in func(string)) {
		if state := open[t.Name]; state != "" {
			in(state)
		} else if len(failures.held[t.Name]) > 0 {
			in(taskWaiting)
		}
		if failures.failed[t.Name] {
			in(taskFailed)
		}
		if t.paused || allPaused {
			in(taskPaused)
		}
	}
	return finder[*taskRow]{
		key:    func(t *taskRow) string { return t.Name },
		text:   (*taskRow).text,
		lower:  true,
		known:  []string{taskFailed, taskRunning, taskWaiting, taskPaused},
		states: states,
		columns: map[string]func(*taskRow) string{
			"name": func(t *taskRow) string { return t.Name },
			"attention": func(t *taskRow) string {
				switch state := open[t.Name]; {
				case failures.failed[t.Name]:
					return "1"
				case state == taskRunning:
					return "2"
				case state == taskWaiting, len(failures.held[t.Name]) > 0:
					return "3"
				case t.paused || allPaused:
					return "5"
				}
				return "4" // idle and healthy
			},
			"last": func(t *taskRow) string {
				if last := v.LastRun(t.Name); last != nil {
					return numberKey(int64(last.Ended))
				}
				return numberKey(0)
			},
			"next": func(t *taskRow) string {
				if t.paused || allPaused {
					return lastKey
				}
				return t.nextKey(now, c.dueTimes)
			},
			"took": func(t *taskRow) string {
				if last := v.LastRun(t.Name); last != nil {
					return numberKey(int64(durationOf(last)))
				}
				return numberKey(0)
			},
		},
	}
}

// beganAt returns when an occurrence's first attempt started, or 0 if none did.
func beganAt(o *fsm.Occurrence) fsm.Stamp {
	began := o.Started
	for _, a := range o.History {
		if a.Started != 0 && (began == 0 || a.Started < began) {
			began = a.Started
		}
	}
	return began
}

// durationOf is the time from the first start of an occurrence to its end; 0 if it never started.
func durationOf(o *fsm.Occurrence) time.Duration {
	began := beganAt(o)
	if began == 0 || o.Ended < began {
		return 0
	}
	return o.Ended.Time().Sub(began.Time())
}
