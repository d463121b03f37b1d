package admin

import (
	"context"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	record "github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/stats"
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
	// Peers returns the nodes that gossip knows, including this one, with their load reports.
	Peers() []peer.Peer
	// Local returns the information that only this node has.
	Local() rpc.Local

	// Count returns the current number of sessions on this node's engines.
	Count() api.Count
	// Sessions returns the sessions on this node's engines, in any order. The filter is only a hint, so the result may include
	// other sessions.
	Sessions(f rpc.SessionFilter) []api.Session
	// Explain reports where this node's door would place a new session for a host, which may be "". It returns false while the node
	// has no cluster state.
	Explain(host string, q api.RouteQuery) (api.RouteView, bool)
	// TestRule reports whether a validated rule applies to the document or task, and whether its condition holds for each engine or
	// node. The result identifies nodes by ID only.
	TestRule(t api.RuleTest) (fits bool, engines []api.RuleTestEngine)
	// CloseSession ends a local session. It returns false if the session is not on this node.
	CloseSession(id string) bool
	// MoveSession moves a local session to another engine or, with m.Choose, only chooses that engine. If the session cannot be
	// moved, the error is a *SessionStaysError.
	MoveSession(ctx context.Context, id string, m rpc.SessionMove) (rpc.SessionMoved, error)

	// MoveCentral transfers leadership to the given voter, or to any other voter if to is "". It returns when this node has done
	// its part of the transfer.
	MoveCentral(ctx context.Context, to peer.ID) error
	// RemoveNode applies p, whose command is a *fsm.RemoveNode. Unless force is set, it first checks that the remaining voters keep
	// a quorum.
	RemoveNode(ctx context.Context, p fsm.Proposal, force bool) (fsm.Result, error)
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
	// LastContact is the time since this node last knew that it was up to date. It is zero on the leader, and negative if the node
	// has never been up to date.
	LastContact time.Duration
}

// Config holds the dependencies of a Server. Every field is required unless its comment gives a default.
type Config struct {
	Backend Backend
	// Peers calls other nodes.
	Peers *rpc.Client

	// Hosts are the names and addresses, without ports, that clients may use for the TCP listener,
	// besides localhost, 127.0.0.1 and ::1. Any other Host header is refused, so that a web page
	// cannot reach the API by DNS rebinding.
	Hosts []string
	// SocketUser returns the name and role of the user at the other end of the socket. An error rejects the user. See SystemUser.
	SocketUser func(net.Conn) (name string, role fsm.Role, err error)

	ValidateTask func(fsm.Task) error
	NextDue      func(task fsm.Task, after time.Time, n int) []time.Time
	// WaitReason explains why a pending occurrence is not running. If o is nil, it considers the task's due run instead. It returns
	// "" if the run has started or is about to.
	WaitReason func(v fsm.View, t *fsm.Task, o *fsm.Occurrence) string
	// TaskPlaces returns all nodes or engines where a task could run now.
	TaskPlaces func(v fsm.View, t *fsm.Task) []fsm.Place
	// DescribeSession adds the seat, the door and the placement reason to a local session. It is called only for sessions that
	// appear in a response.
	DescribeSession func(*api.Session)
	// TurnedAway returns the users who were denied a session at this node's door in the last 24 hours.
	TurnedAway func() []api.TurnedAway
	// Accesses searches this node's access log, which records sign-ins, opened documents and denied requests.
	Accesses func(record.Query) (record.Found, error)
	// SavedSnapshots lists the snapshots that this node has saved automatically.
	SavedSnapshots  func() ([]api.SavedSnapshot, error)
	ValidateSetting func(key, value string) error // checks what package fsm does not; the error names the setting
	// Output reads the output of a local attempt, identified by its fence, starting at a byte offset. It returns fs.ErrNotExist if
	// there is no output.
	Output func(fence uint64, from int64) (api.OutputPage, error)
	// Seal encrypts a named secret with the cluster's data key, and returns that key's ID.
	Seal func(name string, plain []byte) (keyID uint64, sealed []byte, err error)
	// Open decrypts a secret that is stored in the state.
	Open func(name string) ([]byte, error)
	// ValidateRule checks a rule. If the error has a Marked method, that method shows the position of the mistake in the condition.
	ValidateRule func(resource, condition string) error

	// ValidateApplication checks the parts of an application that package fsm does not.
	ValidateApplication func(*fsm.Application) error

	// ValidateProvider checks the parts of an identity provider that package fsm does not.
	ValidateProvider func(*fsm.Provider) error
	// TryProvider checks that an identity provider recognizes this cluster. It returns the callback URL to which the provider must
	// redirect users.
	TryProvider func(ctx context.Context, name string) (callback string, err error)
	// TryDirectory tests a directory or a SAML provider, and reports each step to the callback. user and password may be "".
	TryDirectory func(ctx context.Context, provider, user, password string, report func(format string, args ...any)) error
	// NewProviderKey generates the key that identifies this cluster to a SAML provider.
	NewProviderKey func() ([]byte, error)
	// ProviderMetadata returns the cluster's metadata for a SAML provider.
	ProviderMetadata func(ctx context.Context, name string) (api.ProviderMetadata, error)
	// HashPassword returns the hash of a password that is stored in the state.
	HashPassword func(ctx context.Context, password string) (string, error)
	// HostProblems describes what prevents users from reaching an application's hosts. With a nil application it checks all hosts.
	HostProblems func(fsm.View, *fsm.Application) []string

	// Figures holds the statistics of the last 24 hours.
	Figures *stats.Keeper

	// Files gives access to this node's library replicas.
	Files Files

	// ArchivedAudit visits the audit rows in the revision range [from, below) that have moved from the state to this node's
	// archive, oldest first.
	ArchivedAudit func(from, below uint64, each func(*fsm.Audit) error) error

	// Metrics serves GET /metrics.
	Metrics http.Handler

	// Console builds the handler for /console/ on the TCP listener; / redirects there. It receives the API's handler, which it
	// calls on behalf of the browser's user.
	// By default, there is no console.
	Console func(api http.Handler) http.Handler
	// ConsoleURL is the console's address for browsers on this machine, such as http://127.0.0.1:14748. Sign-in links use it. It is
	// "" if the API listens only on the socket.
	ConsoleURL string
	// FirstLink is the sign-in link that usher init printed. The zero value means that there is none.
	FirstLink FirstLink
	// ConsoleSealer encrypts the sign-in cookies of browsers that used a token or a link.
	ConsoleSealer Sealer
	// UserSealer encrypts the sign-in cookies of users who signed in through the identity provider.
	UserSealer *pass.Sealer

	// Debug provides the agent's diagnostic data.
	Debug Debug

	Now        func() time.Time      // defaults to time.Now
	Rand       io.Reader             // source of token secrets; defaults to crypto/rand
	Log        zerolog.Logger        // logger of the admin component
	Registerer prometheus.Registerer // by default, metrics are not registered
}

// Debug provides an agent's diagnostic data.
type Debug struct {
	// Diagnose runs the checks of usher doctor on this node.
	Diagnose func(ctx context.Context) ([]api.Line, error)
	// Reach opens a new connection to another node and closes it.
	Reach func(ctx context.Context, id peer.ID) error
	// Config writes the effective configuration, without secrets.
	Config func(w io.Writer) error
	// Machine describes the process and its machine as JSON.
	Machine func(ctx context.Context) ([]byte, error)
	// Logs returns the last lines of the log, oldest first, and how many came before them.
	// It is nil if the agent keeps no log in memory.
	Logs func() (lines [][]byte, before uint64)
	// Scrub removes secrets from a text.
	Scrub func(text []byte) []byte
}
