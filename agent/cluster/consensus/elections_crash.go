package consensus

import (
	"context"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/cluster/consensus/crash"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/cluster/consensus/pulse"
	"github.com/ushercluster/usher/fsm/peer"
)

// crashStated passes another node's report of a crashed leader to the detector.
func (e *elections) crashStated(from, leader peer.ID, term uint64, at pulse.State) {
	e.crash.Heard(from, crash.Statement{Leader: leader, Term: term, LogEnd: disk.Position{Index: at.LastIndex, Term: at.LastTerm}})
}

// voteRequested is called when a candidate requests this node's vote.
func (e *elections) voteRequested(req *raft.RequestVoteRequest) {
	e.crash.VoteRequested(peer.ID(req.ID), req.Term, disk.Position{Index: req.LastLogIndex, Term: req.LastLogTerm})
}

// crashNode implements crash.Node, through which the crash detector observes this node and makes it stand.
type crashNode struct {
	*elections
	refused func(ctx context.Context, to peer.ID) bool // see Pulse.Refused
}

// Following implements crash.Node.
func (n crashNode) Following() (leader peer.ID, term uint64, ok bool) {
	return n.local.following()
}

// Term implements crash.Node.
func (n crashNode) Term() uint64 { return n.local.raft.CurrentTerm() }

// Voters implements crash.Node.
func (n crashNode) Voters() []peer.ID { return n.local.voters() }

// Reaches implements crash.Node.
func (n crashNode) Reaches(id peer.ID) bool { return n.links.hub.Alive(id) }

// LogEnd implements crash.Node.
func (n crashNode) LogEnd() disk.Position { return n.local.logEnd() }

// Refuses implements crash.Node.
func (n crashNode) Refuses(ctx context.Context, id peer.ID) bool {
	return n.refused != nil && n.refused(ctx, id)
}

// Announce implements crash.Node.
func (n crashNode) Announce(leader peer.ID, term uint64) disk.Position {
	at := n.links.hub.AnnounceCrash(leader, term)
	return disk.Position{Index: at.LastIndex, Term: at.LastTerm}
}

// Succeeded implements crash.Node. It is also true if the same leader was reelected in a later term.
func (n crashNode) Succeeded(leader peer.ID, term uint64) bool {
	now := n.local.Leader()
	isElectedSince := now != "" && (now != leader || n.local.raft.CurrentTerm() > term)
	return n.local.isLeader() || isElectedSince
}

// Stand implements crash.Node.
func (n crashNode) Stand(ctx context.Context) error {
	if n.local.role() == raft.Candidate {
		return nil // Raft would not respond until the election ends
	}
	return n.standAfter(ctx, n.Term())
}
