// Package autopilot keeps the cluster itself in order, on the central node: nodes on standby, voters, keys.
//
// Nodes on standby take the place of lost ones, Raft's servers follow the node table, voters follow the
// policy, every server has its copy of the data keys, the feature level rises when all servers know it,
// seats that have one holder by now are merged, what nobody needs of libraries is removed, and keys are replaced:
// of cookies, sign-ins and signatures for engines before they are old, of secrets when a server was removed, and the CA when
// somebody asked for it.
//
//	every 500 ms: state, gossip, Raft --> the first step that is due --> one command or one change of Raft
//
// Only one step is taken at a time, so that each starts from what is true now; the next central node
// can continue after any of them.
package autopilot

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	stepEvery = 500 * time.Millisecond
	// A server is caught up when it stayed within this many entries for this long.
	caughtUpLag  = 100
	caughtUpHold = 2 * time.Second
	askTimeout   = time.Second
	voterGrace   = time.Minute
	// RemovalGrace is how long a node that was removed has to learn of it, so that it stops instead
	// of asking for ever.
	RemovalGrace = 1500 * time.Millisecond
)

// Nodes is what is known of other nodes without asking them.
type Nodes interface {
	Peer(peer.ID) peer.Peer                // as gossip has it, with the last load report
	Reachable(peer.ID) bool                // alive, and no dial has failed lately
	Refused(context.Context, peer.ID) bool // its machine answers, and no agent listens there
}

// Config is what Run needs.
type Config struct {
	Node    *node.Node
	Store   *consensus.Store
	Vault   *vault.Vault
	Nodes   Nodes
	Started time.Time // of this agent
	// LongestSession is how long any session may last: so long a cookie's key must open.
	LongestSession func(fsm.View) time.Duration
}

// Autopilot is the work of one term.
type Autopilot struct {
	*node.Node
	store          *consensus.Store
	vault          *vault.Vault
	nodes          Nodes
	started        time.Time
	longestSession func(fsm.View) time.Duration

	caughtUpSince map[peer.ID]time.Time // since when a non-voter has been within caughtUpLag
	removedSince  map[peer.ID]time.Time // since when a removed node has been seen in Raft
	drainingSince map[peer.ID]time.Time // since when a node is known to drain
	refusingSince map[peer.ID]time.Time // since when a node's machine refuses connections

	seatsSeen   time.Time // when mergeSeats looked last
	seatsMerged uint64    // the revision at which it found nothing to do
}

func newAutopilot(c Config) *Autopilot {
	return &Autopilot{
		Node: c.Node, store: c.Store, vault: c.Vault, nodes: c.Nodes, started: c.Started, longestSession: c.LongestSession,
		caughtUpSince: map[peer.ID]time.Time{}, removedSince: map[peer.ID]time.Time{}, drainingSince: map[peer.ID]time.Time{},
	}
}

// Run keeps the cluster in order until ctx, the term of this central node, ends.
func Run(ctx context.Context, c Config) error {
	a := newAutopilot(c)
	for {
		if err := a.takeStep(ctx); err != nil && ctx.Err() == nil {
			a.Log.Warn().Err(err).Msg("keeping the cluster in order failed and is tried again")
		}
		select {
		case <-cadence.Next(stepEvery):
		case <-ctx.Done():
			return nil
		}
	}
}

func (a *Autopilot) takeStep(ctx context.Context) error {
	view := a.store.View()
	if view.Cluster() == nil {
		return nil
	}
	for _, step := range []func(context.Context, fsm.View) (bool, error){
		a.fillFromStandby, a.dropRemoved, a.addServers, a.moveVoters, a.copyDataKeys, a.raiseLevel, a.rotatePassKeys, a.replaceDataKey, a.rotateCookieKeys, a.keepAssertionKeys, a.replaceCA, a.mergeSeats, a.sweepFiles,
	} {
		if done, err := step(ctx, view); done || err != nil {
			return err
		}
	}
	return nil
}

// dropRemoved takes servers out of Raft that are no longer in the node table. They have no
// vote by then, as a rule; a leader that was removed all the same hands its role over.
func (a *Autopilot) dropRemoved(ctx context.Context, view fsm.View) (bool, error) {
	st := a.store.Status()
	for _, id := range slices.Concat(st.Voters, st.Nonvoters) {
		if view.Node(id) != nil {
			continue
		}
		if id == a.Self {
			if err := a.store.Remove(ctx, id); errors.Is(err, consensus.ErrNotLeader) {
				return true, nil
			}
			continue
		}
		if !a.graceIsOver(id) {
			continue
		}
		a.Log.Info().Str(logs.Peer, string(id)).Msg("removing node from raft")
		return true, a.store.Remove(ctx, id)
	}
	return false, nil
}

// graceIsOver gives a removed node that is alive the time to learn of it over its open
// connections, so that it stops instead of asking for ever.
func (a *Autopilot) graceIsOver(id peer.ID) bool {
	since, ok := a.removedSince[id]
	if !ok {
		since = a.Now()
		a.removedSince[id] = since
	}
	return !a.alive(id) || a.Now().Sub(since) >= RemovalGrace
}

// addServers lets servers of the node table follow the log.
func (a *Autopilot) addServers(ctx context.Context, view fsm.View) (bool, error) {
	st := a.store.Status()
	for _, n := range view.Nodes() {
		known := slices.Contains(st.Voters, n.ID) || slices.Contains(st.Nonvoters, n.ID)
		if isServer(n) && !known {
			a.Log.Info().Str(logs.Peer, string(n.ID)).Msg("adding node to raft")
			return true, a.store.AddNonvoter(ctx, n.ID)
		}
	}
	return false, nil
}

// moveVoters takes one step towards the voters that the policy wants.
func (a *Autopilot) moveVoters(ctx context.Context, view fsm.View) (bool, error) {
	st := a.store.Status()
	var servers []placement.Server
	for _, n := range view.Nodes() {
		if !isServer(n) {
			continue
		}
		since := a.nodes.Peer(n.ID).Since
		voter := slices.Contains(st.Voters, n.ID)
		servers = append(servers, placement.Server{
			ID: n.ID, Voter: voter, Leader: n.ID == a.Self, Since: since,
			Alive: n.ID == a.Self || a.alive(n.ID) || voter && !a.isLost(ctx, n.ID),
		})
	}
	current := slices.Clone(st.Voters)
	slices.Sort(current)
	want := placement.Voters(servers)
	change, ok := placement.NextVoterChange(current, want, func(id peer.ID) bool { return a.caughtUp(ctx, id, st.LastIndex) })
	if !ok {
		return false, nil
	}
	if change.Promote {
		a.Log.Info().Str(logs.Peer, string(change.ID)).Msg("promoting node to voter")
		return true, a.store.AddVoter(ctx, change.ID)
	}
	a.Log.Info().Str(logs.Peer, string(change.ID)).Msg("demoting voter")
	return true, a.store.Demote(ctx, change.ID)
}

func isServer(n *fsm.Node) bool { return n.Class == peer.ClassServer }

func (a *Autopilot) alive(id peer.ID) bool {
	status := a.nodes.Peer(id).Status
	return status == peer.StatusAlive || status == peer.StatusSuspect
}

// isLost reports whether a voter may lose its vote. Gossip alone never decides that:
// it is out of date when nodes come and go quickly, and a leader that believed it could take
// the votes of servers that follow it. A voter is lost when gossip has not seen it
// for voterGrace and it does not answer a call either.
func (a *Autopilot) isLost(ctx context.Context, id peer.ID) bool {
	since := a.nodes.Peer(id).Since
	if since.Before(a.started) {
		since = a.started
	}
	if a.alive(id) || a.Now().Sub(since) < voterGrace {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	_, err := a.store.Progress(ctx, id)
	return err != nil
}

// caughtUp asks a server how far its log is, and remembers since when it was close.
func (a *Autopilot) caughtUp(ctx context.Context, id peer.ID, last uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	index, err := a.store.Progress(ctx, id)
	if err != nil || index+caughtUpLag < last {
		delete(a.caughtUpSince, id)
		return false
	}
	if _, ok := a.caughtUpSince[id]; !ok {
		a.caughtUpSince[id] = a.Now()
	}
	return a.Now().Sub(a.caughtUpSince[id]) >= caughtUpHold
}

// raiseLevel allows newer commands once every server knows them.
func (a *Autopilot) raiseLevel(ctx context.Context, view fsm.View) (bool, error) {
	level := uint32(fsm.FeatureLevel)
	for _, n := range view.Nodes() {
		if n.Class == peer.ClassServer {
			level = min(level, n.FeatureLevel)
		}
	}
	if level <= view.Cluster().FeatureLevel {
		return false, nil
	}
	_, err := a.Propose(ctx, &fsm.RaiseFeatureLevel{To: level})
	return true, err
}
