package consensus

import (
	"context"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/cluster/consensus/crash"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/cluster/consensus/pulse"
	"github.com/ushercluster/usher/fsm/peer"
)

// following returns the current leader and term. ok is false unless this node is a voter that follows a leader.
func (s *Store) following() (leader peer.ID, term uint64, ok bool) {
	term = s.raft.CurrentTerm()
	leader = s.Leader()
	ok = leader != "" && leader != s.cfg.Self && s.raft.State() == raft.Follower && slices.Contains(s.voters(), s.cfg.Self)
	return leader, term, ok
}

// crashStated passes another node's report of a crashed leader to the detector.
func (s *Store) crashStated(from, leader peer.ID, term uint64, at pulse.State) {
	s.crash.Heard(from, crash.Statement{Leader: leader, Term: term, LogEnd: disk.Position{Index: at.LastIndex, Term: at.LastTerm}})
}

// voteRequested is called when a candidate requests this node's vote.
func (s *Store) voteRequested(req *raft.RequestVoteRequest) {
	s.crash.VoteRequested(peer.ID(req.ID), req.Term, disk.Position{Index: req.LastLogIndex, Term: req.LastLogTerm})
}

// crashNode adapts a Store to crash.Node.
type crashNode struct{ s *Store }

// Following implements crash.Node.
func (n crashNode) Following() (leader peer.ID, term uint64, ok bool) {
	if n.s.cfg.NoDetection {
		return "", 0, false
	}
	return n.s.following()
}

// Term implements crash.Node.
func (n crashNode) Term() uint64 { return n.s.raft.CurrentTerm() }

// Voters implements crash.Node.
func (n crashNode) Voters() []peer.ID { return n.s.voters() }

// Reaches implements crash.Node.
func (n crashNode) Reaches(id peer.ID) bool { return n.s.pulse.Alive(id) }

// LogEnd implements crash.Node.
func (n crashNode) LogEnd() disk.Position { return n.s.logEnd() }

// Refuses implements crash.Node.
func (n crashNode) Refuses(ctx context.Context, id peer.ID) bool {
	return n.s.cfg.Pulse.Refused != nil && n.s.cfg.Pulse.Refused(ctx, id)
}

// Announce implements crash.Node.
func (n crashNode) Announce(leader peer.ID, term uint64) disk.Position {
	at := n.s.pulse.AnnounceCrash(leader, term)
	return disk.Position{Index: at.LastIndex, Term: at.LastTerm}
}

// Succeeded implements crash.Node. It is also true if the same leader was reelected in a later term.
func (n crashNode) Succeeded(leader peer.ID, term uint64) bool {
	now := n.s.Leader()
	return n.s.raft.State() == raft.Leader || now != "" && (now != leader || n.s.raft.CurrentTerm() > term)
}

// Stand implements crash.Node.
func (n crashNode) Stand(ctx context.Context) error {
	if n.s.raft.State() == raft.Candidate {
		return nil // Raft would not respond until the election ends
	}
	return n.s.trans.stand(ctx, raft.ServerID(n.s.cfg.Self))
}
