package demo

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	// describeTimeout limits how long a page waits for the admin APIs.
	describeTimeout = 2 * time.Second
	// maxEvents is the length of the page's schedule, which thus covers about three minutes.
	maxEvents = 7
)

// describer reads what the demo's page shows from the admin APIs. All reads are stale ones, so that the page works without a quorum.
type describer struct {
	p        *command.Program
	document string // the one that the demo's task reloads
	env      string // see builtin.Demo.Env
	// started returns what the demo knows about a member, and false if the demo has not started it.
	started func(api.Node) (ReadyNode, bool)
	connect func(ReadyNode) (*api.Client, error)
}

// Describe returns the function with which the built-in engine of the agent in dataDir learns about the demo in dir. If dir is "",
// the agent is not part of a demo, and Describe returns nil.
func Describe(p *command.Program, dir, dataDir string) builtin.DemoFunc {
	if dir == "" {
		return nil
	}
	return func(ctx context.Context, session string) *builtin.Demo {
		s, err := readDemo(dir)
		if err != nil || !s.ready() {
			return nil
		}
		self, found := s.Ready.find(func(n ReadyNode) bool { return n.DataDir == dataDir })
		if !found {
			return nil
		}

		return describer{
			p: p, document: s.Document, env: s.Env,
			started: func(m api.Node) (ReadyNode, bool) {
				return s.Ready.find(func(n ReadyNode) bool { return n.ID == m.ID })
			},
			connect: func(n ReadyNode) (*api.Client, error) {
				return api.NewClient(api.ClientConfig{Address: n.API, Token: s.Ready.Token})
			},
		}.describe(ctx, self, session)
	}
}

func (r *Ready) find(match func(ReadyNode) bool) (ReadyNode, bool) {
	if i := slices.IndexFunc(r.Nodes, match); i >= 0 {
		return r.Nodes[i], true
	}
	return ReadyNode{}, false
}

// Describe is the builtin.DemoFunc of a development agent.
func (d *DevAgent) Describe(ctx context.Context, session string) *builtin.Demo {
	return describer{
		p: d.p, document: demoDocument, env: d.envCommand(),
		started: func(m api.Node) (ReadyNode, bool) {
			return ReadyNode{Name: m.Name, Door: "http://" + m.Door, DataDir: d.dir.Data(m.Name), Start: devJoinCommand}, true
		},
		connect: func(n ReadyNode) (*api.Client, error) { return d.dir.Client(n.Name) },
	}.describe(ctx, ReadyNode{Name: d.name}, session)
}

// describe returns the cluster as self sees it, or nil if self does not list its members. Any other part that cannot be read is left out,
// because the page asks again a second later.
func (d describer) describe(ctx context.Context, self ReadyNode, session string) *builtin.Demo {
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()

	c, err := d.connect(self)
	if err != nil {
		return nil
	}
	defer c.Close()

	members, err := c.Nodes(ctx, api.Stale())
	if err != nil {
		return nil
	}
	license, err := c.License(ctx, api.Stale())
	if err != nil {
		return nil
	}
	route, _ := c.ExplainRoute(ctx, api.RouteQuery{Document: d.document}, "", api.Stale())
	runs, _ := c.TaskOccurrences(ctx, taskOf(d.document), api.Stale(), api.Page(maxEvents, ""))

	out := &builtin.Demo{Env: d.env, Limited: license.Limited, Nodes: make([]builtin.DemoNode, 0, len(members.Items))}
	var elected []builtin.DemoEvent
	var reads sync.WaitGroup // The other nodes are queried together, so that one that hangs does not hide the rest.
	for _, m := range members.Items {
		started, found := d.started(m)
		if !found {
			continue
		}

		out.Nodes = append(out.Nodes, builtin.DemoNode{
			Name: m.Name, Door: started.Door, Start: started.Start, Up: m.Status == peer.StatusAlive, Voter: m.Voter, Central: m.Central,
		})
		node := &out.Nodes[len(out.Nodes)-1] // stays valid, because the slice has its final capacity
		node.Load, node.Score = loadOf(route, m.ID)
		if node.Up {
			reads.Go(func() { d.readNode(ctx, started, node) })
		}
		if node.Up && node.Central {
			reads.Go(func() { elected = readElection(ctx, c, m) })
		}
		if m.Self && out.Limited && session != "" {
			reads.Go(func() { out.Seated = hasSeat(ctx, c, m.ID, session) })
		}
	}

	reads.Wait()
	out.Events = eventsOf(runs.Items, elected)
	return out
}

// readNode adds to node what only that node knows, if it responds.
func (d describer) readNode(ctx context.Context, started ReadyNode, node *builtin.DemoNode) {
	c, err := d.connect(started)
	if err != nil {
		return
	}
	defer c.Close()

	license, err := c.License(ctx, api.Stale())
	if err != nil {
		return
	}
	setting, err := c.Setting(ctx, "session.idle_timeout", api.Stale())
	if err != nil {
		return
	}
	node.Replica = replicaOf(license, setting)

	// The demo does not know the process of a node that the user has restarted.
	if pid := pki.LockHolder(started.DataDir); pid > 0 {
		node.Kill = fmt.Sprintf("%s %d", killCommand(d.p), pid)
	}
}

// hasSeat reports whether a session on the node has a seat. An engine knows only the beginning of the session's ID.
func hasSeat(ctx context.Context, c *api.Client, node peer.ID, prefix string) bool {
	found, err := c.Sessions(ctx, api.SessionFilter{Node: string(node)}, api.Search(prefix), api.Stale())
	if err != nil || len(found.Items) != 1 {
		return false
	}

	s, err := c.Session(ctx, found.Items[0].ID, api.Stale()) // The list omits seats.
	return err == nil && s.Seat != nil
}

// readElection returns the election of the central node, or nothing if its log no longer has it. Only the log records the time.
func readElection(ctx context.Context, c *api.Client, central api.Node) []builtin.DemoEvent {
	filter := api.LogFilter{Search: "scheduler " + scheduler.BeginsMessage, Lines: 1}
	log, err := c.NodeLog(ctx, string(central.ID), filter, api.Stale())
	if err != nil || len(log.Lines) == 0 {
		return nil
	}
	return []builtin.DemoEvent{{At: log.Lines[0].At, Node: central.Name}}
}

// eventsOf merges runs and elections, and returns the newest ones first.
func eventsOf(runs []api.Occurrence, elections []builtin.DemoEvent) []builtin.DemoEvent {
	events := slices.Clone(elections)
	for _, run := range runs {
		e := builtin.DemoEvent{At: run.Due, State: run.State, Attempt: run.Attempt}
		if run.Node != nil {
			e.Node = run.Node.Name
		}
		events = append(events, e)
	}

	slices.SortStableFunc(events, func(a, b builtin.DemoEvent) int { return b.At.Compare(a.At) })
	return events[:min(len(events), maxEvents)]
}

// loadOf returns the load and score of a node's engine, or zero values if it takes no new sessions.
func loadOf(route api.Route, node peer.ID) (load string, score int64) {
	for _, e := range route.Engines {
		if e.Node.ID == node && e.Reason == "" {
			return output.Load(e.Usage), e.Score
		}
	}
	return "", 0
}

func replicaOf(license api.License, setting api.Setting) *builtin.DemoReplica {
	r := &builtin.DemoReplica{License: license.Standing, Setting: setting.Value, IsSet: setting.Source != api.SourceDefault}
	for _, seats := range license.Seats {
		if seats.Kind == "session" {
			r.Seats = seats.Owned
			r.InUse = seats.Taken - seats.Returning
			r.Held = seats.Returning
		}
	}
	return r
}

// killCommand returns the command that kills the process whose ID follows it.
func killCommand(p *command.Program) string {
	if p.Facts.Windows {
		return "taskkill /f /pid"
	}
	return "kill -9"
}
