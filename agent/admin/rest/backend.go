package rest

import (
	"context"
	"io"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Backend is the API's interface to the rest of the agent. All methods are safe for concurrent use.
//
// A *fsm.Error or *api.Problem is passed on to the client. consensus.ErrNoQuorum, consensus.ErrUnknown, consensus.ErrBusy and
// context errors have their own problem codes. Any other error is logged, and the client only sees an internal error.
type Backend interface {
	// View returns the local state, which may be stale.
	View() fsm.View
	// Read returns the state after a quorum has confirmed that it is current. It works on any node, and gives up after ten seconds
	// or when ctx ends.
	Read(ctx context.Context) (fsm.View, error)
	// Apply proposes a command, forwarding it to the leader if necessary. If the caller used a token, ctx carries it so that the
	// leader can check it: see rpc.Client.
	Apply(ctx context.Context, p fsm.Proposal) (fsm.Result, error)
	// ReadHere and ProposeAll are like Read and Apply, but serve requests that another node has forwarded. They fail unless this
	// node is the leader. Each command has its own outcome, which is a *consensus.NotSentError if it was certainly not proposed.
	ReadHere(ctx context.Context) (fsm.View, error)
	ProposeAll(ctx context.Context, ps []fsm.Proposal) []consensus.Outcome
	// PushCommit sends the commit index to a follower immediately. It does not block.
	PushCommit(id peer.ID)

	ID() peer.ID // this node's ID
	Raft() RaftStatus
	// LogEnd returns the position of the last entry in the local Raft log, whether or not it has been acknowledged.
	LogEnd() (index, term uint64)
	// CommittedEntry identifies the newest entry up to index that this node knows to be committed.
	CommittedEntry(index uint64) disk.Fingerprint
	// NoteFork records that another node has stopped, because it has committed changes that this node lacks.
	NoteFork(node peer.ID)
	// Peers returns the nodes that gossip knows, including this one, with their load reports.
	Peers() []peer.Peer
	// Local returns the information that only this node has.
	Local() rpc.Local

	// Count returns the current number of sessions on this node's engines.
	Count() api.Count
	// Sessions returns the sessions on this node's engines, in any order. The filter is only a hint, so the result may include
	// other sessions. The caller may change it.
	Sessions(f rpc.SessionFilter) []api.Session
	// Explain reports where this node's door would place a new session for a host, which may be "". It returns false while the node
	// has no cluster state.
	Explain(host string, q api.RouteQuery) (api.RouteView, bool)
	// TestRule reports whether a validated rule applies to the document or task, and whether its condition holds for each engine or
	// node. The result identifies nodes by ID only.
	TestRule(t api.RuleTest) (fits bool, engines []api.RuleTestEngine)
	// CloseSession ends a local session. It returns false if the session is not on this node.
	CloseSession(id string) bool
	// CloseSharedSessions ends all sessions of a shared engine that this node knows.
	CloseSharedSessions(engine string)
	// MoveSession moves a local session to another engine or, with m.Choose, only chooses that engine. If the session cannot be
	// moved, the error is a *SessionStaysError.
	MoveSession(ctx context.Context, id string, m rpc.SessionMove) (rpc.SessionMoved, error)

	// MoveCentral transfers leadership to the given voter, or to any other voter if to is "". It returns when this node has done
	// its part of the transfer.
	MoveCentral(ctx context.Context, to peer.ID) error
	// RemoveNode applies p, whose command is a *fsm.RemoveNode. Unless force is set, it first checks that the remaining voters keep
	// a quorum.
	RemoveNode(ctx context.Context, p fsm.Proposal, force bool) (fsm.Result, error)
	// ArchiveLogs adds this node's newest lines to the log archive, if log.archive is on.
	ArchiveLogs(ctx context.Context) error
	// Admit handles a join request that the node via has forwarded to the leader.
	Admit(ctx context.Context, r pki.JoinRequest, via peer.ID) (pki.JoinAnswer, *pki.JoinError)
	// Forget removes a node from the Raft configuration because its data directory was rolled back. It forwards the request to the
	// leader if necessary.
	Forget(ctx context.Context, id peer.ID) error
	// Snapshot writes the local state, encrypted to the recovery key. confirmed says whether a quorum has confirmed that this state
	// is current.
	Snapshot(w io.Writer, confirmed bool) error
	// DialBack connects to a joining machine at addr (host:port) and checks that it proves knowledge of the nonce.
	DialBack(ctx context.Context, addr string, nonce []byte) error
}

// RaftStatus is the state of consensus on this node.
type RaftStatus struct {
	State                                      string // leader, follower, candidate, ...
	Leader                                     peer.ID
	Term, LastIndex, CommitIndex, AppliedIndex uint64
	Voters, Nonvoters                          []peer.ID
	Quorum                                     bool
	// LastContact is the time since this node last knew that it was up to date. It is zero on a leader in contact with a majority, and
	// negative if the node has never been up to date.
	LastContact time.Duration
	ExtraTime   time.Duration // see consensus.Store.ExtraTime
	Slow        bool          // see consensus.Status
}

// ContactWithin reports whether a leader has contacted this node within d. It allows for the pause between slow heartbeats.
func (s RaftStatus) ContactWithin(d time.Duration) bool {
	if s.Slow {
		d += consensus.SlowBeat
	}
	return s.LastContact >= 0 && s.LastContact <= d
}

// SessionStaysError explains why a session was not moved. None of its connections were closed.
type SessionStaysError struct {
	Text string
	Gone bool // there is no such session
}

func (e *SessionStaysError) Error() string { return e.Text }
