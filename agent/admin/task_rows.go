package admin

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// taskRow is a task with cached values for searching and sorting. Computing them for ten thousand tasks would be too slow for a
// console page. It is safe for concurrent use.
type taskRow struct {
	*fsm.Task
	paused   bool // copy of Task.Paused, so that scans need not follow the pointer
	held     bool // the task was paused by a restore
	needs    bool // the task is not paused and requires a tag, a program or an engine
	searched atomic.Pointer[string]
	next     atomic.Pointer[nextDue]
}

func newTaskRow(t *fsm.Task) *taskRow {
	return &taskRow{Task: t, paused: t.Paused, held: t.Paused && t.Reason == fsm.ReasonRestored, needs: !t.Paused && (t.Tag != "" || t.Program != "" || t.Engine != "")}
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
	n := &nextDue{after: now, key: lastKey}
	if due := dueTimes(r.Task, now, 1); len(due) > 0 {
		n.at, n.key = due[0], timeKey(due[0])
	}
	r.next.Store(n)
	return n.key
}

// taskRows keeps the row of each task until that task changes. The zero value is ready for use.
type taskRows struct {
	mu   sync.Mutex
	rows []*taskRow
	read uint64 // revision of the last change of tasks that rows includes

	reloaded []*api.Document // documents that the tasks reload; nil if they must be recomputed
	named    uint64          // revision of the applications and settings that reloaded is based on
}

// of returns the rows for a view, in the state's order. The slice must not be modified.
func (a *taskRows) of(v fsm.View) []*taskRow {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.renew(v)
	return a.rows
}

// documents returns the documents that tasks reload, sorted by key. They must not be modified.
func (a *taskRows) documents(v fsm.View) []*api.Document {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.renew(v)
	if at := v.LastChange(fsm.InApplications | fsm.InSettings); at != a.named || a.reloaded == nil {
		a.reloaded, a.named = reloadedBy(v, a.rows), at
	}
	return a.reloaded
}

func (a *taskRows) renew(v fsm.View) {
	at := v.LastChange(fsm.InTasks)
	if at == a.read && len(a.rows) > 0 {
		return
	}
	rows := renewRows(a.rows, v.Tasks())
	if !slices.EqualFunc(a.rows, rows, reloadsTheSame) { // Most changes come from runs and do not affect the documents.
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
	out := make([]*taskRow, len(tasks))
	for i, t := range tasks {
		for len(old) > 0 && old[0].Task != t && old[0].Name <= t.Name {
			old = old[1:]
		}
		if len(old) > 0 && old[0].Task == t {
			out[i], old = old[0], old[1:]
		} else {
			out[i] = newTaskRow(t)
		}
	}
	return out
}
