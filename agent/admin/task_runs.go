package admin

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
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
		run := api.PastRun{ID: occurrenceID(o.ID()), State: string(o.State), Ended: o.Ended.Time(), Took: api.Duration(durationOf(o))}
		if t.Runs = append(t.Runs, run); o.State == fsm.OccurrenceSucceeded {
			took = append(took, run.Took.D())
		}
	}
	slices.Reverse(t.Runs)
	if slices.Sort(took); len(took) > 0 {
		t.Usual = api.Duration(took[len(took)/2])
	}
}

// pastRuns parses ?runs, the number of past runs to show for each task.
func (c *call) pastRuns(usual int) (int, error) {
	if !c.query().Has("runs") {
		return usual, nil
	}
	n, err := c.intParam("runs", api.MaxRuns)
	return int(n), err
}

// previewTask reports when and where a task would run, without saving it.
func previewTask(c *call, in api.TaskSpec) (api.TaskPreview, error) {
	next, err := c.nextTimes(nextInShow)
	if err != nil {
		return api.TaskPreview{}, err
	}
	row, err := taskspec.Row("preview", in)
	if err != nil {
		return api.TaskPreview{}, invalid(err.Error(), "")
	}
	if err := c.s.cfg.ValidateTask(row); err != nil {
		return api.TaskPreview{}, invalid(err.Error(), "")
	}
	v := c.s.cfg.Backend.View()
	c.setView(v)
	// A scoped token may preview only tasks that it could create.
	if s := c.caller.scope; s != nil && (row.Action != fsm.ActionReload || !s.includesTask(v, &row)) {
		return api.TaskPreview{}, outOfScope(s, "the new task")
	}
	out := api.TaskPreview{Next: list(c.s.cfg.NextDue(row, c.now(), next)), Nodes: []api.Ref{}}
	for _, p := range c.s.cfg.TaskPlaces(v, &row) {
		if ref := refOf(v, p.Node); c.caller.scope.matchesNode(v, p.Node) && !slices.Contains(out.Nodes, ref) {
			out.Nodes = append(out.Nodes, ref)
		}
	}
	slices.SortFunc(out.Nodes, func(a, b api.Ref) int { return cmp.Compare(a.Name, b.Name) })
	return out, nil
}

// runTaskOn requests a run on a specific node. For a reload, it picks the least busy eligible engine on that node.
func (c *call) runTaskOn(in api.Run) (api.Occurrence, error) {
	v := c.s.cfg.Backend.View()
	n, err := findNode(v, in.Node)
	if err != nil {
		return api.Occurrence{}, err
	}
	t := v.Task(c.taskName())
	if t == nil || !c.caller.scope.includesTask(v, t) {
		return api.Occurrence{}, notFound("there is no task %q", truncate(c.taskName(), 64))
	}
	cmd := &fsm.RequestRunAt{Task: t.Name, Values: fsm.PairsOf(in.Values), Only: fsm.Place{Node: n.ID}}
	here := slices.DeleteFunc(c.s.cfg.TaskPlaces(v, t), func(p fsm.Place) bool { return p.Node != n.ID })
	if len(here) == 0 {
		return api.Occurrence{}, problem(409, api.CodeConflict, fmt.Sprintf("node %s cannot run task %s now", n.Name, t.Name), "usher task explain "+t.Name+" shows what the task requires")
	}
	load := c.clusterState(v).peers.of(n.ID).Load
	busy := func(p fsm.Place) int { e, _ := load.Engine(p.Engine); return e.InFlight }
	cmd.Only = slices.MinFunc(here, func(a, b fsm.Place) int { return cmp.Compare(busy(a), busy(b)) })
	return c.requestedRun(cmd, t.Name)
}

// heldTasksWarning returns a warning while any task that a restore has paused is still paused.
func (s clusterState) heldTasksWarning() []api.Warning {
	held := 0
	for _, t := range s.taskRows.of(s.view) {
		if t.held {
			held++
		}
	}
	if held == 0 {
		return nil
	}
	return clusterWarning(api.WarnTasksHeld, "usher task list --state paused shows them, and usher task resume --all resumes them",
		"some tasks (%d) are paused, because they may already have run after the restored snapshot was taken", held)
}

// failureCommand returns the command line that shows why a run failed.
func failureCommand(v fsm.View, o *fsm.Occurrence) string {
	run := o.Task
	if v.LastOccurrence(o.Task) != o { // the name alone means the latest run
		run = occurrenceID(o.ID())
	}
	if o.State == fsm.OccurrenceFailed && o.Output != "" {
		return "usher task output " + shellWord(run)
	}
	return "usher task explain " + shellWord(run)
}

// runsOn returns the IDs of the runs in progress on a node, or on one of its engines. A drain waits for all of them, so those
// outside the caller's scope are listed without their names.
func (c *call) runsOn(v fsm.View, node peer.ID, engine string) []string {
	var out []string
	for _, o := range v.RunsOn(node) {
		switch {
		case engine != "" && o.Engine != engine:
		case c.caller.scope.includesTask(v, v.Task(o.Task)):
			out = append(out, occurrenceID(o.ID()))
		default:
			out = append(out, api.HiddenRun)
		}
	}
	return out
}
