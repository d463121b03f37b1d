package cluster

import (
	"context"
	"fmt"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Services controls this machine's systemd units.
type Services interface {
	// CheckServices returns an error unless systemd runs the responding agent on this machine, with a configuration that is valid.
	CheckServices(*command.Call) error
	// RestartServices restarts the agent and, if it is running, the engine for apps.
	RestartServices(context.Context) error
}

// A cluster below feature level 12 cannot record a planned restart. The drain's reason then says to which state the node returns, so that
// an interrupted command can be run again.
const (
	reasonThenActive  = "restart, then active"
	reasonThenStandby = "restart, then standby"
)

// interruptedRestart reports whether restartOlderAgent has drained a node and not restored its state yet.
func interruptedRestart(n api.Node) bool {
	return n.StateReason == reasonThenActive || n.StateReason == reasonThenStandby
}

// restartOlderAgent restarts this machine's agent in a cluster below feature level 12, with an ordinary drain and systemctl.
func restartOlderAgent(c *command.Call, services Services, n api.Node, all []api.Node) error {
	if err := services.CheckServices(c); err != nil {
		return err
	}
	if err := checkEngines(n); err != nil {
		return err
	}
	last := !slices.ContainsFunc(all, func(o api.Node) bool { return o.ID != n.ID && o.Version != c.Build.Version })
	if n.Load.Sessions > 0 {
		fmt.Fprintf(c.Stderr, "warning: %s has %s. The old version moves those that remain at the deadline to other nodes, so their users "+
			"lose what the engine holds, such as Jupyter's kernels\n", n.Name, output.Plural(n.Load.Sessions, "session"))
	}
	if err := c.Confirm("%s", restartQuestion([]api.Node{n}, all, last)); err != nil {
		return err
	}
	if err := awaitVoters(c, n.Name); err != nil {
		return err
	}
	reason := n.StateReason // a node that an operator has drained stays drained
	switch {
	case n.State == peer.StateActive:
		reason = reasonThenActive
	case n.StateThen == peer.StateStandby:
		reason = reasonThenStandby
	}
	var pages int
	var err error
	if n.State == peer.StateStandby && !interruptedRestart(n) { // a drain would make the cluster activate another standby
		reason = ""
	} else if n, pages, err = drainOlderAgent(c, n, reason); err != nil {
		return command.ExplainInterrupt(err, n.Name+" is still draining", "run the command again, or usher node activate "+n.Name)
	}
	g := c.NewProgress()
	g.Show("%s is restarting", n.Name)
	g.Done()
	if err := services.RestartServices(c.Ctx); err != nil {
		return command.Failed("see journalctl -u usher; then run the command again", "%s is drained, but did not restart: %w", n.Name, err)
	}
	boot := n.Boot
	n, err = awaitComeback(c, n, n.Name, boot, func(n api.Node) (bool, error) { return n.Boot > boot && unhealthyEngine(n) == nil, nil })
	if err != nil {
		return err
	}
	if n, err = restoreState(c, n, reason); err != nil {
		return err
	}
	return printRestarts(c, []restarted{reportRestart(c, n, n.Name, pages)})
}

// drainOlderAgent drains a node and waits for it. pages is the number of streams through its door that were open at the deadline.
func drainOlderAgent(c *command.Call, before api.Node, reason string) (n api.Node, pages int, err error) {
	n, err = command.Request(c, func(ctx context.Context) (api.Node, error) {
		return c.API.Drain(ctx, string(before.ID), api.StateChange{Reason: reason, Deadline: restartDeadline(c, 0, 1)})
	})
	if err != nil {
		return before, 0, err
	}
	d, deadline := drainProgress{since: n.Modified}, n.StateUntil
	err = c.PollUntil(func(g *command.Progress) (bool, error) {
		now, err := command.InvokeWith(c, c.API.Node, string(n.ID), api.Stale(), api.Counted())
		if err != nil {
			return false, err
		}
		if n = now; n.Count != nil && n.Count.Door != nil && (c.Now().Before(deadline) || n.Count.Door.Streams > pages) {
			pages = n.Count.Door.Streams
		}
		over, is, err := d.check(n)
		if err == nil {
			g.Show("%s %s", n.Name, is)
		}
		return over && len(n.Runs) == 0, err
	})
	return n, pages, err
}

// restoreState ends the drain with the given reason. A node that a standby has replaced meanwhile becomes a standby itself.
func restoreState(c *command.Call, n api.Node, reason string) (api.Node, error) {
	set := c.API.Activate
	switch {
	case reason != reasonThenActive && reason != reasonThenStandby:
		return n, nil
	case reason == reasonThenStandby || n.StateReason == fsm.ReasonDrained:
		set = c.API.Standby
	}
	return command.Request(c, func(ctx context.Context) (api.Node, error) { return set(ctx, string(n.ID), api.StateChange{}) })
}
