package tasks

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// addRuns adds the last n runs to a task, and how long it usually takes.
func addRuns(v fsm.View, t *api.Task, n int) {
	if n == 0 {
		return
	}
	var took []time.Duration
	for o := range v.LatestOccurrences(t.Name) {
		if len(t.Runs) == n {
			break
		}
		if !o.State.Terminal() || o.State == fsm.OccurrenceSkipped {
			continue
		}
		run := api.PastRun{ID: o.ID().String(), State: string(o.State), Ended: o.Ended.Time(), Took: api.Duration(durationOf(o))}
		if t.Runs = append(t.Runs, run); o.State == fsm.OccurrenceSucceeded {
			took = append(took, run.Took.D())
		}
	}
	slices.Reverse(t.Runs)
	slices.Sort(took)
	if len(took) > 0 {
		t.Usual = api.Duration(took[len(took)/2])
	}
}

// pastRuns parses ?runs, the number of past runs to show for each task. It returns usual if the parameter is absent.
func pastRuns(c *rest.Call, usual int) (int, error) {
	if !c.Query().Has("runs") {
		return usual, nil
	}
	n, err := c.IntParam("runs", api.MaxRuns)
	return int(n), err
}

const (
	dayOfRuns  = 24 * time.Hour
	maxDayRuns = 150 // the number of runs that fit in a chart
)

func (h *handlers) showDayRuns(c *rest.Call, v fsm.View) (api.DayRuns, error) {
	node := peer.ID("")
	if name := c.Param("node"); name != "" {
		n, err := rest.FindNode(v, name)
		if err != nil {
			return api.DayRuns{}, err
		}
		node = n.ID
	}
	wanted := func(o *fsm.Occurrence) bool {
		return (node == "" || o.Node == node) && (c.Caller.Scope == nil || c.Caller.Scope.IncludesTask(v, v.Task(o.Task)))
	}
	now := fsm.StampOf(c.Now())
	out := api.DayRuns{From: c.Now().Add(-dayOfRuns), Runs: []api.DayRun{}}
	shown := rest.TopN[dayRun]{Limit: maxDayRuns, Compare: dayRun.before}
	for _, o := range v.OpenOccurrences() {
		if o.Started != 0 && wanted(o) {
			shown.Add(dayRun{o, beganAt(o), now, false})
		}
	}
	h.ended.each(v, fsm.StampOf(out.From), func(r dayRun) {
		if !wanted(r.Occurrence) {
			return
		}
		out.Ended++
		if r.failed {
			out.Failed++
		}
		shown.Add(r)
	})
	runs := shown.Sorted()
	slices.SortFunc(runs, func(a, b dayRun) int { return cmp.Or(cmp.Compare(a.began, b.began), cmp.Compare(a.Task, b.Task)) })
	for _, r := range runs {
		out.Runs = append(out.Runs, api.DayRun{
			ID: r.ID().String(), Task: r.Task, State: string(r.State), Began: r.began.Time(), Ended: r.Ended.Time(),
		})
	}
	return out, nil
}

// dayRun is an occurrence that has started, or that failed without starting.
type dayRun struct {
	*fsm.Occurrence
	began, until fsm.Stamp
	failed       bool
}

// before ranks runs for a place in the chart. Failed runs come first, most recent first, and then the others, longest first.
func (r dayRun) before(other dayRun) int {
	switch {
	case r.failed && other.failed:
		return cmp.Compare(other.until, r.until)
	case r.failed:
		return -1
	case other.failed:
		return 1
	}
	return cmp.Compare(other.until-other.began, r.until-r.began)
}

// endedRuns caches the runs of the last 24 hours, ordered by end time. Scanning the up to 50,000 runs in the state would be too
// slow for a console page.
type endedRuns struct {
	mu   sync.Mutex
	runs []dayRun
	read uint64 // revision of the last change of occurrences that runs includes
}

// each calls f for every run that ended at or after from.
func (e *endedRuns) each(v fsm.View, from fsm.Stamp, f func(dayRun)) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if at := v.LastChange(fsm.InOccurrences); at != e.read || len(e.runs) == 0 {
		e.catchUp(v, from)
		e.read = at
	}
	old, _ := slices.BinarySearchFunc(e.runs, from, func(r dayRun, from fsm.Stamp) int { return cmp.Compare(r.until, from) })
	e.runs = e.runs[old:]
	for _, r := range e.runs {
		f(r)
	}
}

// catchUp appends the runs that have ended since the previous call.
func (e *endedRuns) catchUp(v fsm.View, from fsm.Stamp) {
	since := from
	if n := len(e.runs); n > 0 {
		since = e.runs[n-1].until
		if v.At().Before(since.Time()) { // The cluster's clock was set back, so discard the cached runs and read them all again.
			e.runs, since = nil, from
		}
	}
	// Drop the newest cached runs and read them again, because further runs may have ended at the same time.
	for n := len(e.runs); n > 0 && e.runs[n-1].until == since; n-- {
		e.runs = e.runs[:n-1]
	}
	for o := range v.EndedSince(since.Time()) {
		if began, failed := beganAt(o), o.State.Failed(); began != 0 || failed {
			e.runs = append(e.runs, dayRun{o, cmp.Or(began, o.Ended), o.Ended, failed})
		}
	}
}
