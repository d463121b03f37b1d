package tasks

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// dueTime is a time at which a task will be run.
type dueTime struct {
	Task string    `json:"task"`
	Due  time.Time `json:"due"`
	Zone string    `json:"zone"` // the time zone of the task's schedule
}

func taskNext(c *command.Call) error {
	count := c.CLI.Int("count")
	var tasks []api.Task
	var of api.Meta
	if c.CLI.Args().Len() == 1 {
		t, err := c.InvokeWith(c.API.Task, c.Arg(0), api.NextTimes(count))
		if err != nil {
			return err
		}
		tasks, of = []api.Task{t}, t.Meta
	} else {
		l, err := c.ListAll(command.WithOption(c.API.Tasks, api.NextTimes(count)))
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
	return c.PrintState(next, of, func(o *output.Printer) {
		if len(next.Items) == 0 {
			o.Line("nothing is due next%s", noneDueText(tasks))
			return
		}
		var rows [][]string
		for _, d := range next.Items {
			rows = append(rows, []string{d.Task, output.Time(d.Due), inZone(d), c.RelativeTime(d.Due)})
		}
		o.Table([]string{"TASK", "DUE", "BY ITS CLOCKS", "WHEN"}, rows)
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

func taskExplain(c *command.Call) error {
	r, err := withOccurrence(c, c.Arg(0), func(ctx context.Context, id string) (api.Occurrence, error) { return c.API.Occurrence(ctx, id) })
	if err != nil {
		return err
	}
	return c.PrintState(r, r.Meta, func(o *output.Printer) {
		o.Table([]string{"AT", "WHAT", "NODE", "FENCE", "WHY"}, occurrenceSteps(r))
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
		row := []string{output.Time(at), what, node, "", why}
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
		node := output.NodeName(api.Ref{ID: a.Node, Name: a.Name})
		add(a.Started, fmt.Sprintf("attempt %d started", a.Number), node, a.Fence, "")
		add(a.Ended, fmt.Sprintf("attempt %d %s", a.Number, a.State), node, a.Fence, a.Error)
	}
	node := ""
	if r.Node != nil {
		node = output.NodeName(*r.Node)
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

func taskHistory(c *command.Call) error {
	f := api.OccurrenceFilter{Task: c.CLI.Args().First(), Since: c.CLI.String("since")}
	if c.CLI.Bool("failed") {
		f.State = "failed,lost,missed"
	}
	l, err := c.NewestItems(c.CLI.Int("limit"), command.WithFilter(c.API.Occurrences, f))
	if err != nil {
		return err
	}
	head := []string{"DUE", "STATE", "ATTEMPT", "NODE", "ENGINE", "TOOK", "ROWS", "ERROR"}
	if f.Task == "" {
		head = append([]string{"TASK"}, head...)
	}
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		var rows [][]string
		for _, r := range l.Items {
			row := historyRow(r)
			if f.Task == "" {
				row = append([]string{r.Task}, row...)
			}
			rows = append(rows, row)
		}
		o.Table(head, rows)
	})
}

func historyRow(r api.Occurrence) []string {
	node, rows := "", ""
	if r.Node != nil {
		node = output.NodeName(*r.Node)
	}
	if r.State == "succeeded" && r.Engine != "" {
		rows = fmt.Sprint(r.Rows)
	}
	due := output.Time(r.Due)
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

// taskChains is the graph of tasks that trigger each other.
type taskChains struct {
	Tasks []taskChain `json:"tasks"`
}

// taskChain is a task with the tasks that start it.
type taskChain struct {
	Task  string   `json:"task"`
	After []string `json:"after"`
	When  string   `json:"when"`
}

func taskGraph(c *command.Call) error {
	l, err := c.ListAll(c.API.Tasks)
	if err != nil {
		return err
	}
	all := chainsOf(l.Items)
	if c.CLI.Bool("dot") && c.CLI.String("output") != command.FormatJSON {
		fmt.Fprint(c.Stdout, all.dot())
		return nil
	}
	return c.Print(all, func(o *output.Printer) {
		if len(all.Tasks) == 0 {
			o.Line("no task starts another")
		}
		o.WriteString(all.tree())
	})
}

// chainsOf builds the trigger graph. It omits tasks that neither trigger another task nor are triggered by one.
func chainsOf(tasks []api.Task) taskChains {
	starts := map[string]bool{}
	for _, t := range tasks {
		for _, up := range t.After {
			starts[up] = true
		}
	}
	out := taskChains{Tasks: []taskChain{}}
	for _, t := range tasks {
		if starts[t.Name] || len(t.After) > 0 {
			out.Tasks = append(out.Tasks, taskChain{Task: t.Name, After: t.After, When: schedule(t.TaskSpec)})
		}
	}
	return out
}

// tree formats the graph as an indented tree whose roots are the tasks that no other task triggers. A task with several parents
// appears under each of them, but its children appear only the first time.
func (g taskChains) tree() string {
	var b strings.Builder
	shown := map[string]bool{}
	var show func(t taskChain, depth int)
	show = func(t taskChain, depth int) {
		var next []taskChain
		for _, other := range g.Tasks {
			if slices.Contains(other.After, t.Task) {
				next = append(next, other)
			}
		}
		again := ""
		if shown[t.Task] && len(next) > 0 {
			next, again = nil, " (see above)"
		}
		shown[t.Task] = true
		fmt.Fprintf(&b, "%s%s: %s%s\n", strings.Repeat("  ", depth), t.Task, t.When, again)
		for _, other := range next {
			show(other, depth+1)
		}
	}
	for _, t := range g.Tasks {
		if len(t.After) == 0 {
			show(t, 0)
		}
	}
	return b.String()
}

// dot formats the graph for Graphviz.
func (g taskChains) dot() string {
	var b strings.Builder
	b.WriteString("digraph tasks {\n  rankdir=LR\n  node [shape=box]\n")
	for _, t := range g.Tasks {
		fmt.Fprintf(&b, "  %q [label=%q]\n", t.Task, t.Task+"\n"+t.When)
		for _, up := range t.After {
			fmt.Fprintf(&b, "  %q -> %q\n", up, t.Task)
		}
	}
	b.WriteString("}\n")
	return b.String()
}
