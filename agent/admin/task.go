package admin

import (
	"fmt"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/fsm"
)

// How many due times and runs of a task are shown.
const (
	nextInList = 1
	nextInShow = 5
	maxNext    = 100
	runsInShow = 14 // number of past runs
)

// taskName returns the normalized task name in the request path.
func (c *call) taskName() string { return taskspec.Name(c.r.PathValue("name")) }

func listTasks(c *call) (api.List[api.Task], error) {
	q, err := c.parseFind()
	if err != nil {
		return api.List[api.Task]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Task]{}, err
	}
	next, err := c.nextTimes(nextInList)
	if err != nil {
		return api.List[api.Task]{}, err
	}
	runs, err := c.pastRuns(0)
	if err != nil {
		return api.List[api.Task]{}, err
	}
	failures := failuresIn(v)
	inside := func(t *taskRow) bool { return c.caller.scope.includesTask(v, t.Task) }
	return find(q, inScope(c.caller.scope, c.s.tasks.of(v), inside), c.taskFinder(v, failures), func(t *taskRow) api.Task {
		out := c.taskOf(v, t.Task, next, failures)
		addRuns(v, &out, runs)
		return out
	})
}

// nextTimes parses ?next, the number of due times to show for each task.
func (c *call) nextTimes(usual int) (int, error) {
	text := c.param("next")
	if text == "" {
		return usual, nil
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 || n > maxNext {
		return 0, invalidParameter("next", text, fmt.Sprintf("use 1 to %d", maxNext))
	}
	return n, nil
}

func showTask(c *call) (api.Task, error) {
	v, err := c.read()
	if err != nil {
		return api.Task{}, err
	}
	return c.taskIn(v)
}

// taskIn returns the task in the request path, with all details.
func (c *call) taskIn(v fsm.View) (api.Task, error) {
	name := c.taskName()
	row := v.Task(name)
	if row == nil || !c.caller.scope.includesTask(v, row) {
		return api.Task{}, notFound("there is no task %q", truncate(name, 64))
	}
	next, err := c.nextTimes(nextInShow)
	if err != nil {
		return api.Task{}, err
	}
	runs, err := c.pastRuns(runsInShow)
	if err != nil {
		return api.Task{}, err
	}
	failures := failuresIn(v)
	out := c.taskOf(v, row, next, failures)
	out.Waits = c.s.cfg.WaitReason(v, row, nil)
	addRuns(v, &out, runs)
	c.addChain(v, row, &out, failures)
	return out, nil
}

func putTask(c *call, in api.TaskSpec) (api.Task, error) {
	row, err := taskspec.Row(c.taskName(), in)
	if err != nil {
		return api.Task{}, invalid(err.Error(), "")
	}
	if err := c.s.cfg.ValidateTask(row); err != nil {
		return api.Task{}, invalid(err.Error(), "")
	}
	if writes := taskspec.Writes(in.Writes); len(writes) > 0 {
		return c.changeTask(&fsm.PutWritingTask{Task: row, If: c.condition.match, Writes: writes})
	}
	return c.changeTask(&fsm.PutTask{Task: row, If: c.condition.match})
}

func (c *call) changeTask(cmd fsm.Command) (api.Task, error) {
	if _, err := c.propose(cmd); err != nil {
		return api.Task{}, err
	}
	return c.taskIn(c.view)
}

func removeTask(c *call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.propose(&fsm.RemoveTask{Name: c.taskName(), If: c.condition.match})
	return api.Nothing{}, err
}

func pauseTask(c *call, in api.Pause) (api.Task, error) {
	if old := c.s.cfg.Backend.View().Task(c.taskName()); in.Reason == "" && old != nil && old.Reason != fsm.ReasonRestored {
		in.Reason = old.Reason // Keep the reason if the task is already paused.
	}
	return c.changeTask(&fsm.PauseTask{Name: c.taskName(), Paused: true, Reason: in.Reason, If: c.condition.match})
}

func resumeTask(c *call, _ api.Nothing) (api.Task, error) {
	return c.changeTask(&fsm.PauseTask{Name: c.taskName(), If: c.condition.match})
}

func runTask(c *call, in api.Run) (api.Occurrence, error) {
	if in.Node != "" {
		return c.runTaskOn(in)
	}
	return c.requestRun(&fsm.RequestRun{Task: c.taskName(), Values: fsm.PairsOf(in.Values)})
}

func triggerTask(c *call, in api.Run) (api.Occurrence, error) {
	if in.Node != "" {
		return api.Occurrence{}, invalid("a trigger cannot specify a node", "leave it out")
	}
	return c.requestRun(&fsm.RequestRun{Task: c.taskName(), Values: fsm.PairsOf(in.Values), External: true})
}

func (c *call) requestRun(cmd *fsm.RequestRun) (api.Occurrence, error) {
	return c.requestedRun(cmd, cmd.Task)
}

// requestedRun proposes a command that requests a run, and returns the new occurrence, which it finds by the command's revision.
func (c *call) requestedRun(cmd fsm.Command, task string) (api.Occurrence, error) {
	res, err := c.propose(cmd)
	if err != nil {
		return api.Occurrence{}, err
	}
	for _, o := range c.view.Occurrences(task) {
		if o.Asked == res.Revision {
			return occurrenceOf(c.view, o), nil
		}
	}
	return api.Occurrence{}, notFound("the run requested at revision %d is no longer in the history of task %s", res.Revision, truncate(task, 64))
}

// nextDue returns the next n due times of a task, or none while it is paused.
func (c *call) nextDue(v fsm.View, t *fsm.Task, n int) []time.Time {
	if t.Paused || v.Text("scheduler.pause") != "" {
		return nil
	}
	return c.dueTimes(t, c.now(), n)
}

// dueTimes returns a task's next n due times after the given time, ignoring pauses.
func (c *call) dueTimes(t *fsm.Task, after time.Time, n int) []time.Time {
	if cursor := t.Cursor.Time(); cursor.After(after) {
		after = cursor
	}
	return c.s.cfg.NextDue(*t, after, n)
}

// taskOf returns the API representation of a task, with its next n due times.
func (c *call) taskOf(v fsm.View, t *fsm.Task, n int, failures failures) api.Task {
	out := api.Task{
		Row: rowOf(t.Meta), Name: t.Name,
		TaskSpec: taskspec.Of(t, v.TaskFiles(t.Name)),
		Paused:   t.Paused, Reason: t.Reason, By: t.By, Next: []time.Time{}, After: list(t.Upstream()), Starts: []string{}, HeldBy: c.heldBy(v, t, failures),
	}
	for _, next := range v.TasksAfter(t.Name) {
		if c.caller.scope.includesTask(v, next) {
			out.Starts = append(out.Starts, next.Name)
		}
	}
	if err := c.s.cfg.ValidateTask(*t); err != nil {
		out.Error = err.Error()
	}
	if all := v.Text("scheduler.pause"); all != "" && !t.Paused {
		out.Reason = "all tasks are paused: " + all
	}
	out.Next = list(c.nextDue(v, t, n))
	out.Open = len(v.OpenOf(t.Name))
	if last := v.LastOccurrence(t.Name); last != nil {
		o := occurrenceOf(v, last)
		out.Last = &o
	}
	return out
}
