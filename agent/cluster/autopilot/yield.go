package autopilot

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	reachEvery   = 3 * time.Second
	reachTimeout = 2500 * time.Millisecond // longer than the other node's attempt to connect
	// reportsMissed is the age from which a voter's load report suggests that its gossip no longer arrives here.
	reportsMissed = 5 * time.Second
)

// yieldIfUnreachable gives up the central role if this node accepts no connections. Raft does not notice that, because the leader opens
// the connections for its heartbeats, but no other node can make a change or take a task.
//
// It yields only if enough other voters for a quorum have said twice in a row that they cannot connect. Their responses show that they
// run and accept connections, so they can elect one of themselves.
func (a *Autopilot) yieldIfUnreachable(ctx context.Context, _ fsm.View) (bool, error) {
	now := a.Now()
	if now.Sub(a.reachChecked) < reachEvery {
		return false, nil
	}
	voters := a.store.Status().Voters
	quorum := len(voters)/2 + 1
	doubtful := slices.DeleteFunc(voters, func(id peer.ID) bool {
		isHeard := now.Sub(a.nodes.LastHeard(id)) < reportsMissed
		return id == a.Self || isHeard && !slices.Contains(a.nodes.Peer(id).Load.Unreachable, a.Self)
	})
	before := a.unreached
	a.reachChecked, a.unreached = now, len(doubtful) >= quorum && a.countUnableToConnect(ctx, doubtful) >= quorum
	if !before || !a.unreached || !a.store.Yield() {
		return false, nil
	}
	a.Log.Error().Func(logs.Notify("unreachable")).
		Msg("the other voters cannot connect to this node, so it gives up the central role; check its firewall and its address")
	return true, nil
}

// countUnableToConnect returns how many of the nodes respond that they cannot connect to this one.
func (a *Autopilot) countUnableToConnect(ctx context.Context, nodes []peer.ID) int {
	ctx, cancel := context.WithTimeout(ctx, reachTimeout)
	defer cancel()
	var wg sync.WaitGroup
	var unable atomic.Int64
	for _, id := range nodes {
		wg.Go(func() {
			if back, _ := a.reach(ctx, id); back != nil { // a node that does not respond cannot be counted on for an election
				unable.Add(1)
			}
		})
	}
	wg.Wait()
	return int(unable.Load())
}
