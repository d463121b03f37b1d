package tasks

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// taskRow is a task with cached values for searching and sorting. Computing them for ten thousand tasks would be too slow for a
// console page. It is safe for concurrent use.
type taskRow struct {
	*fsm.Task
	paused   bool  // copy of Task.Paused, so that scans need not follow the pointer
	held     bool  // the task was paused by a restore
	needs    bool  // the task is not paused and requires a tag, a program or an engine
	broken   error // why the schedule cannot be read
	searched atomic.Pointer[string]
	next     atomic.Pointer[nextDue]
}

func newTaskRow(t *fsm.Task) *taskRow {
	return &taskRow{
		Task: t, paused: t.Paused, held: t.Paused && t.Reason == fsm.ReasonRestored,
		needs: !t.Paused && (t.Tag != "" || t.Program != "" || t.Engine != ""),
	}
}

// nextDue caches a task's first due time after a given time. at is zero if there is none.
type nextDue struct {
	after, at time.Time
	key       string // sort key of at
}

// text returns the task's searchable text, in lower case.
func (r *taskRow) text() string {
	if known := r.searched.Load(); known != nil {
		return *known
	}
	parts := append([]string{r.Name, r.Document, r.Engine, r.Program, r.Tag, r.By, r.Reason, r.Call.URL}, r.Labels...)
	for i := range r.Triggers {
		parts = append(parts, r.Triggers[i].String())
	}
	text := strings.ToLower(strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), "\n"))
	r.searched.Store(&text)
	return text
}

// nextKey returns a key that sorts tasks by their next due time, with unscheduled tasks last. The key is cached, and dueTimes is
// called again only when that time has passed.
func (r *taskRow) nextKey(now time.Time, dueTimes func(*fsm.Task, time.Time, int) []time.Time) string {
	if n := r.next.Load(); n != nil && !now.Before(n.after) && (n.at.IsZero() || now.Before(n.at)) {
		return n.key
	}
	n := &nextDue{after: now, key: rest.LastKey}
	if due := dueTimes(r.Task, now, 1); len(due) > 0 {
		n.at, n.key = due[0], rest.TimeKey(due[0])
	}
	r.next.Store(n)
	return n.key
}

// Index caches a row for each task until that task changes. It is safe for concurrent use.
type Index struct {
	Rules func() scheduler.BlockingRule // see admin.Config.TaskRules

	mu   sync.Mutex
	rows []*taskRow
	read uint64 // revision of the last change of tasks that rows includes

	reloaded []*api.Document // documents that the tasks reload; nil if they must be recomputed
	named    uint64          // revision of the applications and settings that reloaded is based on
}

// of returns the rows for a view, in the state's order. The slice must not be modified.
func (a *Index) of(v fsm.View) []*taskRow {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.renew(v)
	return a.rows
}

// Documents returns the documents that tasks reload, sorted by key. They must not be modified.
func (a *Index) Documents(v fsm.View) []*api.Document {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.renew(v)
	if at := v.LastChange(fsm.InApplications | fsm.InSettings); at != a.named || a.reloaded == nil {
		a.reloaded, a.named = reloadedBy(v, a.rows), at
	}
	return a.reloaded
}

func (a *Index) renew(v fsm.View) {
	at := v.LastChange(fsm.InTasks)
	if at == a.read && len(a.rows) > 0 {
		return
	}
	rows := renewRows(a.rows, v.Tasks())
	// Recompute the documents only if a change affects them. Most changes come from runs and do not.
	if !slices.EqualFunc(a.rows, rows, reloadsTheSame) {
		a.reloaded = nil
	}
	a.rows, a.read = rows, at
}

func reloadsTheSame(a, b *taskRow) bool {
	return a == b || a.Name == b.Name && a.Action == b.Action && a.Engine == b.Engine && a.Document == b.Document
}

// renewRows returns a row for each task, reusing the old row if the task is unchanged. Both slices are sorted by name. Comparing
// pointers is enough, because the state replaces a task when it changes.
func renewRows(old []*taskRow, tasks []*fsm.Task) []*taskRow {
	out, check := make([]*taskRow, len(tasks)), scheduler.NewScheduleCheck()
	for i, t := range tasks {
		for len(old) > 0 && old[0].Task != t && old[0].Name <= t.Name {
			old = old[1:]
		}
		if len(old) > 0 && old[0].Task == t {
			out[i], old = old[0], old[1:]
		} else {
			out[i] = newTaskRow(t)
			out[i].broken = check(t)
		}
	}
	return out
}

// Count returns the number of tasks, and how many of them are paused.
func (a *Index) Count(v fsm.View) (all, paused int) {
	rows := a.of(v)
	for _, t := range rows {
		if t.paused {
			paused++
		}
	}
	return len(rows), paused
}

// reloadedBy returns the documents that the tasks reload, sorted by key. Their lists of engines are empty.
func reloadedBy(v fsm.View, tasks []*taskRow) []*api.Document {
	by, names, applications := map[string][]string{}, document.NamesIn(v), v.Applications()
	for _, t := range tasks {
		if t.Action == fsm.ActionReload {
			key := names.Key(fsm.OwnerOf(applications, t.Engine).DocumentKey(t.Document))
			by[key] = append(by[key], t.Name)
		}
	}
	out := make([]*api.Document, 0, len(by))
	for key, tasks := range by {
		out = append(out, &api.Document{Key: key, Engines: []peer.EngineID{}, Tasks: tasks})
	}
	slices.SortFunc(out, overview.ByDocumentKey)
	return out
}

// States of tasks in lists. A task may be in several, or in none.
const (
	taskFailed  = "failed"  // see fsm.Failures
	taskRunning = "running" // a run is assigned to a node
	taskWaiting = "waiting" // a due or requested run has no node yet, or an upstream task has failed
	taskPaused  = "paused"
)

// taskFinder searches tasks by their definitions, and filters and sorts them by the results of their runs.
func (h *handlers) taskFinder(c *rest.Call, v fsm.View, failures failures) rest.Finder[*taskRow] {
	open := map[string]string{} // list state of each task that has open occurrences
	for _, o := range v.OpenOccurrences() {
		if o.State != fsm.OccurrencePending {
			open[o.Task] = taskRunning
		} else if open[o.Task] == "" {
			open[o.Task] = taskWaiting
		}
	}
	allPaused, now := fsm.SchedulerPause.In(v) != "", c.Now()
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
	return rest.Finder[*taskRow]{
		Key:    func(t *taskRow) string { return t.Name },
		Text:   (*taskRow).text,
		Lower:  true,
		Known:  []string{taskFailed, taskRunning, taskWaiting, taskPaused},
		States: states,
		Columns: map[string]func(*taskRow) string{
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
					return rest.NumberKey(int64(last.Ended))
				}
				return rest.NumberKey(0)
			},
			"next": func(t *taskRow) string {
				if t.paused || allPaused {
					return rest.LastKey
				}
				return t.nextKey(now, h.dueTimes)
			},
			"took": func(t *taskRow) string {
				if last := v.LastRun(t.Name); last != nil {
					return rest.NumberKey(int64(durationOf(last)))
				}
				return rest.NumberKey(0)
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
