package consensus

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Forwarder sends commands from a follower to the leader. A NotSentError means that the leader certainly did not receive the
// command.
type Forwarder interface {
	// Apply proposes a command on the leader, which authenticates the caller again.
	Apply(ctx context.Context, leader peer.ID, p fsm.Proposal) (fsm.Result, error)
}

// Config holds the parameters of Open.
type Config struct {
	Self     peer.ID
	Stores   *disk.Stores
	FSM      *fsm.FSM
	Cache    string // path of state.cache
	Listener net.Listener
	Dial     func(ctx context.Context, to peer.ID) (net.Conn, error)
	Forward  Forwarder
	// Reachable reports whether gossip considers a node alive. It is used only for messages and may be nil.
	Reachable func(peer.ID) bool
	// Election is the heartbeat, election and leader lease timeout. Delays lengthen it, unless FixedElection is set.
	Election      time.Duration
	FixedElection bool
	// LogBudget is the log growth in bytes that triggers a snapshot. Zero means 64 MiB.
	LogBudget  int64
	Now        func() time.Time // nil means time.Now
	Fatal      func(error)      // called once, from any goroutine, when the process must end
	Log        zerolog.Logger   // the agent's logger; Open derives the raft and pulse loggers from it
	Registerer prometheus.Registerer
	Pulse      Pulse
}

// Pulse configures the connections of package pulse.
type Pulse struct {
	Boot     uint64
	Listener net.Listener
	Remote   func(net.Conn) (peer.ID, bool)
	Dial     func(ctx context.Context, to peer.ID) (net.Conn, error)
	// Refused reports whether a node's host is up but refuses connections, which means that its process has exited. If it is nil,
	// elections wait for Raft's timeouts.
	Refused func(ctx context.Context, to peer.ID) bool
}

// Store is this node's replica of the cluster's state. It is safe for concurrent use.
//
// Its methods are those of its parts. Each part has one job, owns its fields and goroutines, and has its own file. A
// part holds only the parts above it in this list. Calls in the other direction are callbacks, which open.go connects.
type Store struct {
	life    lifetime
	trans   *transport
	metrics *metrics

	timing    // how long to wait for other nodes
	replica   // the local Raft, its log and its state
	history   // stops a node whose leader lacks committed entries
	entryGate // admits calls that append to the log

	links       // which members respond
	pace        // which non-voters are contacted less often
	replication // when the leader sends its next request
	agreement   // whether other nodes have the same state

	handover  // gives up the leadership
	elections // replaces a leader that is silent or has crashed
	voterSet  // adds and removes members

	clock      // the time of new entries
	proposer   // writes
	reader     // linearizable reads
	leadership // begins and ends this node's terms
}

// Close stops Raft and the store's goroutines. The listener's connections must be closed first, because Raft reads from them
// without a deadline. Further calls do nothing.
func (s *Store) Close() (err error) {
	s.life.closed.Do(func() { err = s.shutDown() })
	return err
}

func (s *Store) shutDown() error {
	log := s.replica.log

	// Calls in progress get a moment to finish. Raft's Shutdown fails those that remain because there is no quorum.
	s.life.end()
	for _, calls := range []*callCount{&s.entryGate.calls, &s.life.background} {
		if !calls.drain(2 * s.timing.election) {
			log.Debug().Msg("closing with calls in progress")
		}
	}

	s.trans.repeats.beginEntry() // release delayed requests, which Shutdown waits for
	err := s.replica.raft.Shutdown().Error()
	_ = s.replica.behind.await() // any error was already passed to Fatal

	close(s.life.stop)
	s.life.loops.Wait()
	if err := s.replica.stores.UpdateMark(); err != nil {
		log.Warn().Err(err).Msg("cannot record the end of the log")
	}

	err = errors.Join(err, s.trans.Close())
	<-s.trans.done
	s.metrics.close()
	return err
}

// Status is this node's Raft status.
type Status struct {
	Leader       peer.ID // "" when none is known
	IsLeader     bool
	State        string // follower, candidate, leader, shutdown
	Term         uint64
	LastIndex    uint64
	CommitIndex  uint64
	AppliedIndex uint64
	Voters       []peer.ID
	Nonvoters    []peer.ID
	LastContact  time.Duration // time since the last contact with a leader; -1 if there was none
	Slow         bool          // this node is a non-voter in a large cluster, so a LastContact of up to SlowBeat is normal
}

// Quorum reports whether this node has had recent contact with a leader.
func (s Status) Quorum() bool { return s.Leader != "" }

// Status reads Raft's counters. It never blocks on the network.
func (s *Store) Status() Status {
	r := s.replica.raft
	st := Status{
		Leader: s.Leader(), IsLeader: s.isLeader(), State: stateName(s.role()),
		Term: r.CurrentTerm(), LastIndex: r.LastIndex(), CommitIndex: r.CommitIndex(), AppliedIndex: r.AppliedIndex(), LastContact: -1,
	}

	if t := r.LastContact(); !t.IsZero() {
		st.LastContact = time.Since(t)
	}
	if st.IsLeader {
		st.LastContact = s.majoritySilence()
	}

	for _, srv := range s.servers() {
		if srv.Suffrage == raft.Voter {
			st.Voters = append(st.Voters, peer.ID(srv.ID))
		} else {
			st.Nonvoters = append(st.Nonvoters, peer.ID(srv.ID))
		}
	}
	st.Slow = !slices.Contains(st.Voters, s.replica.self) && Large(len(st.Voters)+len(st.Nonvoters))
	return st
}

// AwaitLeader waits until a leader is known. Like a write, it gives up with ErrNoQuorum after leaderlessWait.
func (s *Store) AwaitLeader(ctx context.Context) (Status, error) {
	for began := time.Now(); ; {
		if st := s.Status(); st.Leader != "" {
			return st, nil
		}
		if time.Since(began) >= leaderlessWait+s.ExtraTime() || !pause(ctx, retryFirst) {
			return Status{}, s.giveUpError(ctx, false, nil)
		}
	}
}

func stateName(s raft.RaftState) string {
	switch s {
	case raft.Leader:
		return "leader"
	case raft.Candidate:
		return "candidate"
	case raft.Follower:
		return "follower"
	}
	return "shutdown"
}

// StartedEmpty reports whether this node had to catch up from an empty log when the store was opened.
func (s *Store) StartedEmpty() bool { return s.trans.catchUp.wasNeeded }
