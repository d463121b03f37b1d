package autopilot

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/membership"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// The leader keeps the right number of nodes active: standby nodes replace lost or drained ones, up to the license's node limit.
// Package placement chooses the nodes; this file collects its input and applies its decisions.

const (
	// restartGrace is how long a gracefully stopped node stays active. It is usually restarting for an upgrade, and the other nodes
	// serve users in the meantime. Replacing it would leave it on standby permanently, and a rolling upgrade would move sessions
	// twice. A crashed node gets no grace period, because gossip has already waited before declaring it failed.
	restartGrace = 30 * time.Second
	// returnGrace is how long a node must be up before it displaces the node that replaced it. That forces the substitute's users
	// to move eventually, which is not worthwhile for a node that crashes again.
	returnGrace = 10 * time.Second
	// drainReported is how long after the start of a drain a report of zero sessions is ignored, because a door that has not
	// learned of the drain yet may still open a session.
	drainReported = 2 * time.Second // two load reports
	// refusesFor is how long a machine must refuse connections to the cluster port before its agent is considered lost. Gossip
	// needs six seconds to detect this, and systemd restarts a crashed agent after one.
	refusesFor = 2500 * time.Millisecond
	// probeTimeout is how long a node may take to respond to a probe.
	probeTimeout = 500 * time.Millisecond
)

// fillFromStandby makes the next change, if any, to the set of active nodes.
func (a *Autopilot) fillFromStandby(ctx context.Context, view fsm.View) (bool, error) {
	var nodes []placement.EngineNode
	now, tasks, rules := a.Now(), a.taskDuties(view), view.Rules()
	a.probeUnreachable(ctx, view)
	shared := view.SharedEngines()
	isShared := func(name string) bool {
		return slices.ContainsFunc(shared, func(e fsm.SharedEngine) bool { return e.Name == name })
	}
	for _, n := range view.Nodes() {
		// A node whose engines have just become shared still lists them, but must not count beside them.
		if !slices.ContainsFunc(n.Engines, func(name string) bool { return !isShared(name) }) {
			continue
		}
		p := a.nodes.Peer(n.ID)
		// Shared engines say nothing about the node, and no drain waits for their sessions.
		p.Load.Engines = slices.DeleteFunc(slices.Clone(p.Load.Engines), func(e peer.EngineLoad) bool {
			return isShared(e.Name)
		})
		node := engineNodeOf(n, p, a.started, now)
		if since, ok := a.refusingSince[n.ID]; ok && now.Sub(since) >= refusesFor {
			node.Lost = true
		}
		node.Drained = a.drained(view, n, p.Load, now)
		a.assess(view, n, p, &node, now)
		for d := range tasks {
			if canRun(n, d) {
				node.Duties[d] = taskAbility(p, now)
			}
		}
		if r := view.Restart(n.ID); r != nil {
			node = duringRestart(node, r, a.awayFor(n, r, p, now))
		} else {
			delete(a.restartedAt, n.ID)
		}
		node.Traits = placement.TraitsOf(n, rules)
		nodes = append(nodes, node)
	}
	limit := placement.RemainingLimit(view.NodeLimit(fsm.StampOf(a.store.Now())), view.SharedServers())
	change, ok := nextStandbyChange(nodes, limit, fsm.LicenseAutoReturn.In(view), func(id peer.ID) bool { return a.responds(ctx, id) })
	if !ok {
		a.warnOfVacancy(nodes)
		return false, nil
	}
	_, err := a.Propose(ctx, standbyCommand(change))
	// A rejection is not a fault: another change was committed first.
	if _, ok := errors.AsType[*fsm.Error](err); ok {
		a.Log.Debug().Err(err).Msg("the set of active nodes was not changed")
		return false, nil
	}
	if err == nil {
		a.logStandbyChange(view, change)
	}
	return true, err
}

// warnOfVacancy warns if only the license keeps a standby from serving what no active node can.
func (a *Autopilot) warnOfVacancy(nodes []placement.EngineNode) {
	const about = "standby needed"
	vacancies := placement.Vacancies(nodes)
	if len(vacancies) == 0 {
		a.Notices.Clear(about)
		return
	}
	v := vacancies[0]
	a.Notices.Set(about, fmt.Sprintf("no active node can serve %s; %s could, but the license allows no more active nodes, and each of them "+
		"is needed: extend the license, or run usher node standby for one of them", v.Duty, v.Standby.Name), a.Now())
}

// nextStandbyChange is like placement.NextStandbyChange, but never deactivates a supposedly lost node for which alive returns true.
// It then looks for another change, so one false alarm does not block the replacement of another node. Each node is probed at most
// once.
func nextStandbyChange(
	nodes []placement.EngineNode, limit int, autoReturn bool, alive func(peer.ID) bool,
) (placement.StandbyChange, bool) {
	for {
		change, ok := placement.NextStandbyChange(nodes, limit, autoReturn)
		if !ok || change.Drain || change.Deactivate == "" || !alive(change.Deactivate) {
			return change, ok
		}
		n := &nodes[slices.IndexFunc(nodes, func(n placement.EngineNode) bool { return n.ID == change.Deactivate })]
		n.Lost, n.Restarting, n.Drained = false, false, false
		for d := range n.Duties {
			n.Duties[d] = placement.Unknown
		}
	}
}

// standbyCommand returns the command that applies c.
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

// engineNodeOf converts a node's row and gossip status into input for placement. A node does not count as lost if it is only
// suspected, or if this agent has just started and has not seen it yet.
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

// drained reports whether a draining node has no sessions or task runs left, or has passed its deadline. It returns false for a
// drain with a follow-up state, because the node itself reports the end of such a drain.
func (a *Autopilot) drained(view fsm.View, n *fsm.Node, l peer.Load, now time.Time) bool {
	if n.State != peer.StateDraining || view.Drain(n.ID) != nil {
		delete(a.drainingSince, n.ID)
		return false
	}
	// The drain is not over while the node is the home of any document, because those homes must be handed over first.
	if len(view.HomesOn(n.ID)) > 0 {
		return false
	}
	if n.StateUntil != 0 && !now.Before(n.StateUntil.Time()) {
		return true
	}
	since, ok := a.drainingSince[n.ID]
	if !ok {
		since = now
		// In a large cluster, load reports from before the drain may still be on their way, so distrust the reports for longer.
		if consensus.Large(len(view.Nodes())) {
			since = now.Add(membership.RingDelay)
		}
		a.drainingSince[n.ID] = since
	}
	for _, e := range l.Engines {
		if e.Sessions > 0 {
			return false
		}
	}
	return l.Received.Sub(since) >= drainReported && len(view.RunsOn(n.ID)) == 0
}

// probeUnreachable finds nodes that gossip considers alive but that refuse connections, which means that their agent has exited. It
// probes only nodes to which a dial failed recently.
func (a *Autopilot) probeUnreachable(ctx context.Context, view fsm.View) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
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

// responds reports whether a node that gossip considers lost still responds to a direct call. Gossip lags when nodes restart
// quickly.
func (a *Autopilot) responds(ctx context.Context, id peer.ID) bool {
	// No probe is needed if the node refuses connections, which an earlier probe has shown, or if gossip considers it alive, in which
	// case it is being deactivated because it has drained or its engines have failed.
	if _, closed := a.refusingSince[id]; closed || a.alive(id) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, err := a.store.Progress(ctx, id)
	return err == nil
}
