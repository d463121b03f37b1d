package consensus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// replica is the local Raft with its log and its state. It answers the other parts' questions about this node, and decides nothing.
//
// raft is set once, before the pump and the loops start. It is still nil while Raft restores a snapshot at its start. Nothing here blocks
// on the network.
type replica struct {
	self      peer.ID
	raft      *raft.Raft
	state     *fsm.FSM
	cached    *fsm.View // from state.cache; nil when there was none
	stores    *disk.Stores
	diskLog   *disk.Log
	behind    *writeBehind
	snapshots *disk.LimitedSnapshots

	applied       appliedIndex
	terms         terms      // only leadership changes them
	leaderChanged broadcast  // the leader has changed or was lost
	config        sync.Mutex // serializes reloadRaftConfig

	life      *lifetime
	reachable func(peer.ID) bool // see Config.Reachable
	fatal     func(error)
	log       zerolog.Logger
}

// View returns this node's current state, which may be stale by the replication delay. It returns the view from state.cache as long
// as that is newer than the live state.
func (r *replica) View() fsm.View {
	v := r.state.View()
	if r.isBehindCache(v) {
		return r.cached.WithNewer(v.Newer())
	}
	return v
}

func (r *replica) isBehindCache(live fsm.View) bool {
	return r.cached != nil && live.Revision() < r.cached.Revision()
}

// HadCache reports whether the store found a state.cache from a time when this node had caught up. A cache that records no
// start of this node was written while the node replayed history, and is good only for finding the other nodes.
func (r *replica) HadCache() bool { return r.cached != nil && r.bootIn(*r.cached) > 0 }

// bootIn returns the number of this node's latest start in v, or 0.
func (r *replica) bootIn(v fsm.View) uint64 {
	if self := v.Node(r.self); self != nil {
		return self.Boot
	}
	return 0
}

// Leader returns the current leader, or "" if this node knows of none.
func (r *replica) Leader() peer.ID {
	_, id := r.raft.LeaderWithID()
	return peer.ID(id)
}

func (r *replica) isLeader() bool { return r.raft.State() == raft.Leader }

// leadsOthers reports whether this node is the leader and needs another voter to commit.
func (r *replica) leadsOthers() bool {
	otherVoter := func(v raft.Server) bool { return v.Suffrage == raft.Voter && v.ID != raft.ServerID(r.self) }
	return r.isLeader() && slices.ContainsFunc(r.servers(), otherVoter)
}

// role returns this node's role. A node that has lost an election that stand started follows the winner, although Raft calls it a
// candidate until its timeout.
func (r *replica) role() raft.RaftState {
	state := r.raft.State()
	if state == raft.Candidate && r.Leader() != "" {
		return raft.Follower
	}
	return state
}

// following returns the current leader and term. ok is false unless this node is a voter that follows a leader.
func (r *replica) following() (leader peer.ID, term uint64, ok bool) {
	term = r.raft.CurrentTerm()
	leader = r.Leader()
	hasOtherLeader := leader != "" && leader != r.self
	return leader, term, hasOtherLeader && r.role() == raft.Follower && slices.Contains(r.voters(), r.self)
}

// leading returns the term in which this node is leader, waiting for Raft's notification if necessary. It returns ErrNotLeader on
// any other node.
func (r *replica) leading(ctx context.Context) (term, error) {
	for {
		changed := r.terms.changed.listen()
		switch t := r.terms.now(); {
		case r.life.ctx.Err() != nil:
			return term{}, ErrClosed
		case t.ctx != nil:
			return t, nil
		case !r.isLeader():
			return term{}, ErrNotLeader
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return term{}, fmt.Errorf("wait for the term to begin: %w", ctx.Err())
		case <-r.life.stop:
			return term{}, ErrClosed
		}
	}
}

// watchLeader wakes leaderChanged and calls changed whenever the leader changes or is lost, until the store has closed.
func (r *replica) watchLeader(changed func()) {
	// Observations that overflow this channel may be dropped, because a full channel already guarantees a wakeup.
	seen := make(chan raft.Observation, 16)
	o := raft.NewObserver(seen, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	r.raft.RegisterObserver(o)
	defer r.raft.DeregisterObserver(o)

	for {
		select {
		case <-seen:
			r.leaderChanged.wake()
			changed()
		case <-r.life.stop:
			return
		}
	}
}

// servers returns the members of Raft's latest configuration, which need not be committed.
func (r *replica) servers() []raft.Server {
	f := r.raft.GetConfiguration()
	if f.Error() != nil {
		return nil
	}
	return f.Configuration().Servers
}

func (r *replica) voters() []peer.ID {
	var out []peer.ID
	for _, srv := range r.servers() {
		if srv.Suffrage == raft.Voter {
			out = append(out, peer.ID(srv.ID))
		}
	}
	return out
}

// otherMembers returns all members of Raft's configuration except this node.
func (r *replica) otherMembers() []peer.ID {
	var out []peer.ID
	for _, srv := range r.servers() {
		if id := peer.ID(srv.ID); id != r.self {
			out = append(out, id)
		}
	}
	return out
}

func (r *replica) isMember(id peer.ID) bool {
	return slices.ContainsFunc(r.servers(), func(srv raft.Server) bool { return srv.ID == raft.ServerID(id) })
}

// VotesWith reports whether both this node and other are voters.
func (r *replica) VotesWith(other peer.ID) bool {
	voters := r.voters()
	return slices.Contains(voters, r.self) && slices.Contains(voters, other)
}

// InEveryQuorum reports whether this node is a voter among at most two members. A third counts even without a vote, because the
// leader could promote it without this node's knowledge.
func (r *replica) InEveryQuorum() bool {
	return len(r.servers()) <= 2 && slices.Contains(r.voters(), r.self)
}

// LogEnd returns the index and term of this node's newest log entry, whether or not it is committed.
func (r *replica) LogEnd() (index, term uint64) {
	end := r.logEnd()
	return end.Index, end.Term
}

// logEnd returns the position of the log's last entry, or of the snapshot if that is later.
func (r *replica) logEnd() disk.Position {
	end, err := r.diskLog.Last(r.behind.written(r.raft.LastIndex()))
	if err != nil {
		r.log.Warn().Err(err).Msg("the end of the log cannot be read")
	}
	return end
}

// DiskHangs reports whether a write to the log has been blocked for over a second.
func (r *replica) DiskHangs() bool { return r.diskLog.Hangs() }

// keepMark records the end of the log until the store has closed, so that the next start notices if the log has lost entries.
func (r *replica) keepMark() {
	if err := r.stores.KeepMark(r.life.stop); err != nil {
		r.fatal(err)
	}
}

// Snapshot makes Raft write a snapshot and truncate its log now.
func (r *replica) Snapshot() error {
	err := r.raft.Snapshot().Error()
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return nil
	}
	return err
}

// setRaftTimeout sets Raft's own heartbeat and election timeout.
func (r *replica) setRaftTimeout(d time.Duration) {
	r.reloadRaftConfig(func(rc *raft.ReloadableConfig) { rc.HeartbeatTimeout, rc.ElectionTimeout = d, d })
}

// reloadRaftConfig changes the settings that Raft can reload at run time.
func (r *replica) reloadRaftConfig(change func(*raft.ReloadableConfig)) {
	r.config.Lock()
	defer r.config.Unlock()

	rc := r.raft.ReloadableConfig()
	change(&rc)
	if err := r.raft.ReloadConfig(rc); err != nil {
		r.log.Error().Err(err).Msg("raft rejected the new settings") // a bug, because our values are always valid
	}
}
