package autopilot

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// The central node keeps as many nodes active as there should be: those on standby take the place of
// nodes that are lost or drained, and a license bounds how many there are. Who it should be, package
// placement decides; here is what it has to know of each node.

const (
	// A node that was stopped in order keeps its place for this long: it is restarted, for an upgrade
	// as a rule, and the others serve meanwhile. With its place it would lose its role for good, and
	// a rolling upgrade would move sessions twice. One that crashed says nothing, and has been missed
	// for a while when gossip gives it up.
	restartGrace = 30 * time.Second
	// A node has to be up for this long before it takes its place back from another that stood in: users of
	// that one have to change sooner or later, and not for a node that crashes again.
	returnGrace = 10 * time.Second
	// For this long after a drain has begun a report without sessions proves nothing: a door that does
	// not know of the drain yet may open one.
	drainReported = 2 * time.Second // two load reports
	// A machine that is there and has closed the cluster port for this long has no agent that runs. Gossip
	// takes six seconds to be sure of that; systemd starts one that crashed again after one.
	refusesFor = 2500 * time.Millisecond
	// How long a node may take to answer.
	answerTimeout = 500 * time.Millisecond
)

// fillFromStandby takes one step towards the nodes that should be active.
func (a *Autopilot) fillFromStandby(ctx context.Context, view fsm.View) (bool, error) {
	var nodes []placement.EngineNode
	now := a.Now()
	a.probeUnreachable(ctx, view)
	for _, n := range view.Nodes() {
		if len(n.Engines) == 0 {
			continue
		}
		p := a.nodes.Peer(n.ID)
		node := engineNodeOf(n, p, a.started, now)
		if since, ok := a.refusingSince[n.ID]; ok && now.Sub(since) >= refusesFor {
			node.Lost = true
		}
		node.Drained = a.drained(view, n, p.Load, now)
		nodes = append(nodes, node)
	}
	change, ok := nextStandbyChange(nodes, view.NodeLimit(fsm.StampOf(a.store.Now())), view.Bool("license.auto_return"), func(id peer.ID) bool { return a.answers(ctx, id) })
	if !ok {
		return false, nil
	}
	_, err := a.Propose(ctx, standbyCommand(change))
	if refused := (*fsm.Error)(nil); errors.As(err, &refused) { // somebody was faster, or a server is too old
		a.Log.Debug().Err(err).Msg("the nodes that take sessions stay as they are")
		return false, nil
	}
	if err == nil {
		a.logStandbyChange(view, change)
	}
	return true, err
}

// nextStandbyChange is placement.NextStandbyChange, except that nodes that answer keep their place. They are asked
// one by one, and none twice: that one node was wrongly taken for lost keeps nobody from taking the place of another.
func nextStandbyChange(nodes []placement.EngineNode, limit int, autoReturn bool, alive func(peer.ID) bool) (placement.StandbyChange, bool) {
	for {
		change, ok := placement.NextStandbyChange(nodes, limit, autoReturn)
		if !ok || change.Drain || change.Deactivate == "" || !alive(change.Deactivate) {
			return change, ok
		}
		n := &nodes[slices.IndexFunc(nodes, func(n placement.EngineNode) bool { return n.ID == change.Deactivate })]
		n.Lost, n.Restarting, n.Drained = false, false, false
	}
}

// standbyCommand is the command that makes a change.
func standbyCommand(c placement.StandbyChange) fsm.Command {
	switch {
	case c.Activate != "":
		return &fsm.PromoteNode{ID: c.Activate, Instead: c.Deactivate, Drain: c.Drain}
	case c.Drain:
		return &fsm.DrainNode{ID: c.Deactivate, Then: peer.StateStandby, Reason: fsm.ReasonLicense}
	}
	return &fsm.SetNodeState{ID: c.Deactivate, State: peer.StateStandby, Reason: fsm.ReasonLicense}
}

func (a *Autopilot) logStandbyChange(view fsm.View, c placement.StandbyChange) {
	next, gone := view.Node(c.Activate), view.Node(c.Deactivate)
	switch {
	case next == nil:
		a.Log.Info().Str(logs.Peer, string(gone.ID)).Str(logs.NodeName, gone.Name).Bool("drains", c.Drain).
			Msg("the license allows fewer nodes: this one goes on standby")
	case gone == nil:
		a.Log.Info().Str(logs.Peer, string(next.ID)).Str(logs.NodeName, next.Name).Msg("node takes sessions again")
	default:
		a.Log.Info().Str(logs.Peer, string(next.ID)).Str(logs.NodeName, next.Name).Str("instead_of", gone.Name).Bool("drains", c.Drain).
			Msg("node takes the place of another")
	}
}

// engineNodeOf is what placement has to know of a node, as gossip has it. A node is not lost while it is only suspected,
// nor because an agent that has just started has not seen it yet.
func engineNodeOf(n *fsm.Node, p peer.Peer, started, now time.Time) placement.EngineNode {
	out := placement.EngineNode{ID: n.ID, Name: n.Name, Priority: n.Priority, State: n.State, Waits: n.Waits(), Reason: n.StateReason}
	switch p.Status {
	case peer.StatusAlive:
		for _, e := range p.Load.Engines {
			out.Ready = out.Ready || e.Health == peer.Healthy
		}
		out.Stable = out.Ready && now.Sub(p.Since) >= returnGrace
	case peer.StatusFailed:
		out.Lost = true
	case peer.StatusLeft:
		out.Lost = now.Sub(p.Since) >= restartGrace
		out.Restarting = !out.Lost
	case peer.StatusUnknown:
		out.Lost = now.Sub(started) >= restartGrace
	}
	return out
}

// drained reports whether a node that somebody drains has no session or run left, or no time for them. One
// that is on standby afterwards by that wish says itself when it is.
func (a *Autopilot) drained(view fsm.View, n *fsm.Node, l peer.Load, now time.Time) bool {
	if n.State != peer.StateDraining || view.Drain(n.ID) != nil {
		delete(a.drainingSince, n.ID)
		return false
	}
	if n.StateUntil != 0 && !now.Before(n.StateUntil.Time()) {
		return true
	}
	since, ok := a.drainingSince[n.ID]
	if !ok {
		since = now
		a.drainingSince[n.ID] = since
	}
	for _, e := range l.Engines {
		if e.Sessions > 0 {
			return false
		}
	}
	return l.Received.Sub(since) >= drainReported && len(view.RunsOn(n.ID)) == 0
}

// probeUnreachable finds nodes that gossip takes for alive and that refuse connections: no agent runs there any
// more. Only those are tried that could not be reached lately.
func (a *Autopilot) probeUnreachable(ctx context.Context, view fsm.View) {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	var (
		wg      sync.WaitGroup
		refused sync.Map
	)
	for _, n := range view.Nodes() {
		if n.ID != a.Self && n.State != peer.StateStandby && a.alive(n.ID) && !a.nodes.Reachable(n.ID) {
			wg.Go(func() {
				if a.nodes.Refused(ctx, n.ID) {
					refused.Store(n.ID, true)
				}
			})
		}
	}
	wg.Wait()
	before := a.refusingSince
	a.refusingSince = map[peer.ID]time.Time{}
	for id := range refused.Range {
		id := id.(peer.ID)
		a.refusingSince[id] = a.Now()
		if since, ok := before[id]; ok {
			a.refusingSince[id] = since
		}
	}
}

// answers reports whether a node that gossip takes for lost answers a call all the same: gossip is out of date when
// nodes come and go quickly.
func (a *Autopilot) answers(ctx context.Context, id peer.ID) bool {
	if _, closed := a.refusingSince[id]; closed || a.alive(id) { // it has drained, or was asked
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	_, err := a.store.Progress(ctx, id)
	return err == nil
}
