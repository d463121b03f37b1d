package main

import (
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
)

func (p *program) statusCommand() *cli.Command {
	return &cli.Command{
		Name: "status", Usage: "show the state of the cluster",
		Flags:  []cli.Flag{boolFlag("day", "show statistics for the last 24 hours instead")},
		Action: p.action(exactly(0), (*call).status),
	}
}

func (c *call) status() error {
	if c.cli.Bool("day") {
		return c.showStatistics("")
	}
	s, err := invoke(c, c.api.Status)
	if err != nil {
		return err
	}
	var nodes api.List[api.Node]
	if c.cli.String("output") == formatTable {
		list := c.api.Nodes
		if s.Stale { // the quorum has just timed out, so do not wait for it again
			list = allowStale(list)
		}
		if nodes, err = listAll(c, list); err != nil {
			return err
		}
	}
	return c.printResult(s, func(o *printer) {
		o.staleNotice(s)
		o.facts(
			"cluster", s.Cluster.Name,
			"central", refName(s.Central, "none"),
			"servers", fmt.Sprintf("%d of %d reachable", s.Servers.Reachable, s.Servers.Voters),
			"nodes", fmt.Sprintf("%d of %d alive", s.Counts.NodesAlive, s.Counts.Nodes),
			"engines", fmt.Sprintf("%d of %d healthy", s.Counts.EnginesHealthy, s.Counts.Engines),
			"sessions", fmt.Sprint(s.Counts.Sessions),
			"tasks", taskCounts(s.Counts),
			"index", fmt.Sprint(s.Index),
			"asked", fmt.Sprintf("%s, usher %s, up %s", s.Node.Name, s.Version, formatDuration(c.now().Sub(s.Started))),
			"door", s.Door,
		)
		o.line("")
		o.nodes(nodes.Items)
		for _, w := range s.Warnings {
			o.line("warning: %s", w)
		}
	})
}

func taskCounts(n api.Counts) string {
	if n.TasksUnknown {
		return "not known until there is a quorum"
	}
	text := fmt.Sprint(n.Tasks)
	if n.Running > 0 {
		text += fmt.Sprintf(", %d running", n.Running)
	}
	if n.TasksPaused > 0 {
		text += fmt.Sprintf(", %d paused", n.TasksPaused)
	}
	return text
}

// staleNotice prints a warning line if the status was not confirmed by a quorum.
func (o *printer) staleNotice(s api.Status) {
	if s.Quorum && !s.Stale {
		return
	}
	text := fmt.Sprintf("state as of index %d, %s old", s.Index, formatAge(s.Age.D()))
	if s.Starting {
		text = "this node is starting; " + text
	} else if !s.Quorum {
		text = fmt.Sprintf("no quorum: %d of %d voters reachable; %s", s.Servers.Reachable, s.Servers.Voters, text)
	}
	if o.color {
		text = red + text + plain
	}
	o.WriteString(text + "\n\n")
}

// staleNotice returns a function that prints a warning line if the response with metadata m is stale. It fetches the status to say
// how many voters are reachable, and omits that if the request fails.
func (c *call) staleNotice(m api.Meta) func(*printer) {
	if !m.Stale {
		return func(*printer) {}
	}
	s, err := invoke(c, c.api.Status, api.Stale())
	if err != nil {
		return func(o *printer) { o.line("state as of index %d, %s old\n", m.Revision, formatAge(m.Age.D())) }
	}
	s.Meta, s.Index = m, m.Revision
	return func(o *printer) { o.staleNotice(s) }
}

// formatAge formats d in seconds if it is under two minutes, and otherwise like formatDuration.
func formatAge(d time.Duration) string {
	if d < 2*time.Minute {
		return fmt.Sprintf("%d s", int(d.Seconds()))
	}
	return formatDuration(d)
}

func refName(r *api.Ref, none string) string {
	if r == nil {
		return none
	}
	return nodeName(*r)
}

// nodeName returns a node's name, or its short ID if the name is no longer known.
func nodeName(r api.Ref) string {
	if r.Name != "" {
		return r.Name
	}
	return r.ID.Short()
}
