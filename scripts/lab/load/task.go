//go:build unix

package load

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/scripts/lab/history"
)

// nodeHeader names the node whose engine answered.
const nodeHeader = "X-Usher-Node"

// TaskName returns the name of the i-th task.
func TaskName(i int) string { return "lab-" + strconv.Itoa(i+1) }

// chained is the task that each run of the first task triggers.
const chained = "lab-chain"

// Chains returns the tasks that other tasks trigger, for history.Input.
func (l *Load) Chains() []history.Chain {
	if l.cfg.Tasks == 0 {
		return nil
	}
	return []history.Chain{{Task: chained, After: TaskName(0)}}
}

func (l *Load) makeTasks(ctx context.Context) error {
	for i := range l.cfg.Tasks {
		err := l.anywhere(ctx, "make task "+TaskName(i), func(ctx context.Context, c *api.Client) error {
			_, err := c.PutTask(ctx, TaskName(i), api.TaskSpec{
				Document: l.reloads(i), Every: api.Duration(l.pace.Every), Attempts: 3,
				Timeout: api.Duration(time.Minute), CatchUp: api.Duration(l.catchUp(i)),
			})
			return err
		})
		if err != nil {
			return err
		}
	}
	for _, c := range l.Chains() {
		err := l.anywhere(ctx, "make task "+c.Task, func(ctx context.Context, client *api.Client) error {
			_, err := client.PutTask(ctx, c.Task, api.TaskSpec{
				Document: l.cfg.Document, Triggers: []string{"after " + c.After + " any"},
				Attempts: 3, Timeout: api.Duration(time.Minute), CatchUp: api.Duration(10 * time.Minute),
			})
			return err
		})
		if err != nil {
			return err
		}
	}
	return l.makeWriter(ctx)
}

// reloads returns the document that the i-th task reloads.
func (l *Load) reloads(i int) string {
	if i == 0 && l.cfg.Slow != "" {
		return l.cfg.Slow
	}
	return l.cfg.Document
}

// catchUp returns how late the i-th task may start before its due time is missed. The last task's limit is short, so that outages
// also produce records of missed runs.
func (l *Load) catchUp(i int) time.Duration {
	if i > 0 && i == l.cfg.Tasks-1 {
		return max(2*l.pace.Every, time.Second)
	}
	return 10 * time.Minute
}

// startTasks starts a client that requests runs for each task, and a watcher for each engine's counters.
func (l *Load) startTasks() {
	if l.cfg.Tasks == 0 {
		return
	}
	for i := range l.cfg.Tasks {
		a := l.newAPIClient(1000 + i)
		l.wg.Go(func() {
			defer a.close()
			a.keepRunning(TaskName(i))
		})
	}
	for _, n := range l.cfg.Nodes {
		l.counts.watch(l, n)
	}
}

func (a *apiClient) keepRunning(task string) {
	for pause := a.l.pace.Setting; a.l.sleep(a.rng, pause); pause = a.l.pace.Run {
		op := history.Op{Kind: history.Task, Key: task}
		got := a.ask(&op, a.route.next(a.l.cfg.Rec.Now()), http.MethodPost, "/v1/tasks/"+task+"/run", "")
		var o api.Occurrence
		if op.Outcome == history.OK {
			if err := json.Unmarshal(got.body, &o); err != nil || o.Task != task {
				op.Outcome, op.Detail = history.Unknown, "the answer is no occurrence of "+task
			}
			op.Value = o.ID
		}
		a.l.record(op)
		if !a.again(op.Outcome == history.OK) {
			return
		}
	}
}

// Schedules returns the tasks' schedules, for history.Input.
func (l *Load) Schedules() []history.Schedule {
	var out []history.Schedule
	for i := range l.cfg.Tasks {
		out = append(out, history.Schedule{Task: TaskName(i), Every: l.pace.Every})
	}
	return out
}

// finishTasks pauses the tasks and waits until none of their occurrences is open.
func (l *Load) finishTasks(ctx context.Context) error {
	if l.cfg.Tasks == 0 {
		return nil
	}
	var names []string
	for i := range l.cfg.Tasks {
		names = append(names, TaskName(i))
	}
	if l.cfg.Program != "" {
		names = append(names, writer)
	}
	for _, name := range names {
		if err := l.anywhere(ctx, "pause task "+name, func(ctx context.Context, c *api.Client) error {
			_, err := c.PauseTask(ctx, name, "the load ends")
			return err
		}); err != nil {
			return err
		}
	}
	return l.anywhere(ctx, "wait for the end of all occurrences", func(ctx context.Context, c *api.Client) error {
		list, err := c.Occurrences(ctx, api.OccurrenceFilter{State: "open"})
		for _, o := range list.Items {
			// Cancel the pending runs of the load's tasks, which would never end because the tasks are paused.
			if o.State == "pending" && slices.Contains(names, o.Task) {
				_, _ = c.CancelOccurrence(ctx, o.ID, "the load ends") // after an error, the next poll tries again
			}
		}
		if err == nil && len(list.Items) > 0 {
			return fmt.Errorf("%d are open, the first is %s, %s", len(list.Items), list.Items[0].ID, list.Items[0].State)
		}
		return err
	})
}

// listOccurrences returns all occurrences, with node names instead of IDs.
func listOccurrences(ctx context.Context, c *api.Client) ([]history.Occurrence, error) {
	nodes, err := c.Nodes(ctx, api.Page(1000, ""))
	if err != nil {
		return nil, err
	}
	name := map[peer.ID]string{}
	for _, n := range nodes.Items {
		name[n.ID] = n.Name
	}
	var out []history.Occurrence
	for cursor := ""; ; {
		page, err := c.Occurrences(ctx, api.OccurrenceFilter{}, api.Page(1000, cursor))
		if err != nil {
			return nil, err
		}
		for i := range page.Items {
			out = append(out, occurrenceOf(&page.Items[i], name))
		}
		if cursor = page.Next; cursor == "" {
			return out, nil
		}
	}
}

func occurrenceOf(o *api.Occurrence, name map[peer.ID]string) history.Occurrence {
	out := history.Occurrence{ID: o.ID, Task: o.Task, Due: o.Due, Manual: o.Manual, State: o.State, Cause: o.Cause, By: o.By}
	for _, a := range o.History {
		out.Attempts = append(out.Attempts, history.AttemptState{
			Number: a.Number, Node: name[a.Node], Started: !a.Started.IsZero(), State: a.State,
		})
	}
	if o.Attempt > 0 && (len(out.Attempts) == 0 || out.Attempts[len(out.Attempts)-1].Number != o.Attempt) {
		last := history.AttemptState{Number: o.Attempt, Started: !o.Started.IsZero(), State: o.State}
		if o.Node != nil {
			last.Node = o.Node.Name
		}
		out.Attempts = append(out.Attempts, last)
	}
	return out
}
