package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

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

func (c *call) taskGraph() error {
	l, err := listAll(c, c.api.Tasks)
	if err != nil {
		return err
	}
	all := chainsOf(l.Items)
	if c.cli.Bool("dot") && c.cli.String("output") != formatJSON {
		fmt.Fprint(c.stdout, all.dot())
		return nil
	}
	return c.printResult(all, func(o *printer) {
		if len(all.Tasks) == 0 {
			o.line("no task starts another")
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
