package demo

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/fsm/peer"
)

// describeTimeout limits how long a page waits for the node's own admin API.
const describeTimeout = 2 * time.Second

// Describe returns the function with which the built-in engine of the agent in dataDir learns about the demo in dir. If dir is "",
// the agent is not part of a demo, and Describe returns nil.
func Describe(p *command.Program, dir, dataDir string) builtin.DemoFunc {
	if dir == "" {
		return nil
	}
	return func(ctx context.Context) *builtin.Demo {
		s, err := readDemo(dir)
		if err != nil || !s.ready() {
			return nil
		}
		self := slices.IndexFunc(s.Ready.Nodes, func(n ReadyNode) bool { return n.DataDir == dataDir })
		if self < 0 {
			return nil
		}
		c, err := api.NewClient(api.ClientConfig{Address: s.Ready.Nodes[self].API, Token: s.Ready.Token})
		if err != nil {
			return nil
		}
		return describeAt(ctx, p, c, func(members []api.Node) []builtin.DemoNode { return demoNodes(s.Ready.Nodes, members) })
	}
}

// Describe is the builtin.DemoFunc of a development agent.
func (d *DevAgent) Describe(ctx context.Context) *builtin.Demo {
	c, err := d.dir.Client(d.name)
	if err != nil {
		return nil
	}
	return describeAt(ctx, d.p, c, func(members []api.Node) []builtin.DemoNode {
		var started []ReadyNode
		for _, m := range members {
			started = append(started, ReadyNode{ID: m.ID, Door: "http://" + m.Door, Start: devJoinCommand})
		}
		return demoNodes(started, members)
	})
}

// describeAt describes the cluster as the agent behind c sees it, and closes c.
func describeAt(ctx context.Context, p *command.Program, c *api.Client, nodes func([]api.Node) []builtin.DemoNode) *builtin.Demo {
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	members, err := c.Nodes(ctx, api.Stale()) // the page also works without a quorum
	if err != nil {
		return nil
	}
	return &builtin.Demo{Nodes: nodes(members.Items), Kill: fmt.Sprintf("%s %d", killCommand(p), os.Getpid())}
}

// demoNodes returns the nodes that the demo has started, unless they have been removed from the cluster since.
func demoNodes(started []ReadyNode, members []api.Node) []builtin.DemoNode {
	var out []builtin.DemoNode
	for _, n := range started {
		if i := slices.IndexFunc(members, func(m api.Node) bool { return m.ID == n.ID }); i >= 0 {
			m := members[i]
			out = append(out, builtin.DemoNode{
				Name: m.Name, Door: n.Door, Start: n.Start, Up: m.Status == peer.StatusAlive, Voter: m.Voter, Central: m.Central,
			})
		}
	}
	return out
}

// killCommand returns the command that kills the process whose ID follows it.
func killCommand(p *command.Program) string {
	if p.Facts.Windows {
		return "taskkill /f /pid"
	}
	return "kill -9"
}
