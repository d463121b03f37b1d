package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// dueTime is a time at which a task will be run.
type dueTime struct {
	Task string    `json:"task"`
	Due  time.Time `json:"due"`
	Zone string    `json:"zone"` // the time zone of the task's schedule
}

func (c *call) taskNext() error {
	count := c.cli.Int("count")
	var tasks []api.Task
	var of api.Meta
	if c.cli.Args().Len() == 1 {
		t, err := invokeWith(c, c.api.Task, c.arg(0), api.NextTimes(count))
		if err != nil {
			return err
		}
		tasks, of = []api.Task{t}, t.Meta
	} else {
		l, err := listAll(c, func(ctx context.Context, opts ...api.Option) (api.List[api.Task], error) {
			return c.api.Tasks(ctx, append(opts, api.NextTimes(count))...)
		})
		if err != nil {
			return err
		}
		tasks, of = l.Items, l.Meta
	}
	next := api.List[dueTime]{Meta: of, Items: []dueTime{}}
	for _, t := range tasks {
		for _, due := range t.Next {
			next.Items = append(next.Items, dueTime{t.Name, due, cmp.Or(t.Zone, "UTC")})
		}
	}
	slices.SortStableFunc(next.Items, func(a, b dueTime) int { return a.Due.Compare(b.Due) })
	next.Items = next.Items[:min(count, len(next.Items))]
	return c.printState(next, of, func(o *printer) {
		if len(next.Items) == 0 {
			o.line("nothing is due next%s", noneDueText(tasks))
			return
		}
		var rows [][]string
		for _, d := range next.Items {
			rows = append(rows, []string{d.Task, formatTime(d.Due), inZone(d), c.relativeTime(d.Due)})
		}
		o.table([]string{"TASK", "DUE", "BY ITS CLOCKS", "WHEN"}, rows)
	})
}

// noneDueText says why no task is due, if there is one reason for all.
func noneDueText(tasks []api.Task) string {
	why := ": there are no tasks"
	for i, t := range tasks {
		this := ""
		if t.Paused || t.Reason != "" {
			this = ": paused"
			if t.Reason != "" {
				this += ", " + t.Reason
			}
		}
		if i > 0 && this != why {
			return ""
		}
		why = this
	}
	return why
}

// inZone formats a due time in the task's time zone.
func inZone(d dueTime) string {
	zone, err := time.LoadLocation(d.Zone)
	if err != nil {
		return d.Zone + " is unknown on this machine"
	}
	return d.Due.In(zone).Format("Mon 2006-01-02 15:04:05 MST")
}

func (c *call) taskExplain() error {
	r, err := withOccurrence(c, c.arg(0), func(ctx context.Context, id string) (api.Occurrence, error) { return c.api.Occurrence(ctx, id) })
	if err != nil {
		return err
	}
	return c.printState(r, r.Meta, func(o *printer) {
		o.table([]string{"AT", "WHAT", "NODE", "FENCE", "WHY"}, occurrenceSteps(r))
	})
}

// causeText describes what started an unscheduled run.
func causeText(r api.Occurrence) string {
	switch r.Cause {
	case "":
		return "started manually"
	case "external":
		return "triggered externally"
	case "continuous":
		return "scheduled after the previous run"
	}
	return "started by another task"
}

// occurrenceSteps returns one table row for each step of a run, earliest first.
func occurrenceSteps(r api.Occurrence) [][]string {
	var rows [][]string
	add := func(at time.Time, what, node string, fence uint64, why string) {
		if at.IsZero() {
			return
		}
		row := []string{formatTime(at), what, node, "", why}
		if fence != 0 {
			row[3] = fmt.Sprint(fence)
		}
		rows = append(rows, row)
	}
	if r.Manual {
		add(r.Asked, causeText(r), "", 0, r.By)
	} else {
		add(r.Due, "due", "", 0, "")
	}
	for _, a := range r.History {
		node := nodeName(api.Ref{ID: a.Node, Name: a.Name})
		add(a.Started, fmt.Sprintf("attempt %d started", a.Number), node, a.Fence, "")
		add(a.Ended, fmt.Sprintf("attempt %d %s", a.Number, a.State), node, a.Fence, a.Error)
	}
	node := ""
	if r.Node != nil {
		node = nodeName(*r.Node)
	}
	if len(r.History) < r.Attempt { // the current attempt is not in the history yet
		add(r.Claimed, fmt.Sprintf("attempt %d assigned to a node", r.Attempt), node, r.Fence, "")
		add(r.Started, fmt.Sprintf("attempt %d started", r.Attempt), node, r.Fence, "")
		if !isTerminal(r) {
			add(r.Renewed, "last heartbeat", node, r.Fence, "")
		}
	}
	if !isTerminal(r) {
		add(r.Retry, "next attempt, at the earliest", "", 0, "")
		if r.Waits != "" {
			rows = append(rows, []string{"now", "waits", "", "", r.Waits})
		}
		return rows
	}
	add(r.Ended, r.State, node, 0, r.Error)
	return rows
}

func (c *call) taskHistory() error {
	f := api.OccurrenceFilter{Task: c.cli.Args().First(), Since: c.cli.String("since")}
	if c.cli.Bool("failed") {
		f.State = "failed,lost,missed"
	}
	l, err := newestItems(c, c.cli.Int("limit"), withFilter(c.api.Occurrences, f))
	if err != nil {
		return err
	}
	head := []string{"DUE", "STATE", "ATTEMPT", "NODE", "ENGINE", "TOOK", "ROWS", "ERROR"}
	if f.Task == "" {
		head = append([]string{"TASK"}, head...)
	}
	return c.printState(l, l.Meta, func(o *printer) {
		var rows [][]string
		for _, r := range l.Items {
			row := historyRow(r)
			if f.Task == "" {
				row = append([]string{r.Task}, row...)
			}
			rows = append(rows, row)
		}
		o.table(head, rows)
	})
}

func historyRow(r api.Occurrence) []string {
	node, rows := "", ""
	if r.Node != nil {
		node = nodeName(*r.Node)
	}
	if r.State == "succeeded" && r.Engine != "" {
		rows = fmt.Sprint(r.Rows)
	}
	due := formatTime(r.Due)
	if r.Manual {
		due += " " + cmp.Or(r.Cause, "by hand")
	}
	return []string{due, r.State, fmt.Sprint(r.Attempt), node, r.Engine, runTime(r.Took), rows, r.Error}
}

// runTime formats the duration of a run. It returns "" for a run that did not start.
func runTime(d api.Duration) string {
	switch t := d.D(); {
	case t <= 0:
		return ""
	case t < time.Millisecond:
		return "1ms"
	case t < 10*time.Second:
		return api.Duration(t.Round(time.Millisecond)).String()
	default:
		return api.Duration(t.Round(time.Second)).String()
	}
}
