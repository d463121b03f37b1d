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

// Backend is what the API shows and changes: the rest of the agent. All methods
// are safe for concurrent use.
//
// An error that is a *fsm.Error or a *Problem is a refusal and shown as it is;
// consensus.ErrNoQuorum, consensus.ErrUnknown, consensus.ErrBusy and the context's errors have codes
// of their own. Any other is a defect: it is logged, and the caller learns no more
// than that.
type Backend interface {
	// View is the state as this node knows it.
	View() fsm.View
	// Read is the state as a majority confirms it, wherever the leader is. It gives up
	// after ten seconds, if ctx does not end before.
	Read(ctx context.Context) (fsm.View, error)
	// Apply proposes a command, wherever the leader is. When it was asked for with
	// a token, ctx carries that for the leader to check: see rpc.Client.
	Apply(ctx context.Context, p fsm.Proposal) (fsm.Result, error)
	// ReadHere and ProposeAll are the same on the leader alone, for calls that came
	// from another node: they fail elsewhere and never forward again. Each command has
	// its own outcome; one that certainly was not proposed has a *consensus.NotSentError.
	ReadHere(ctx context.Context) (fsm.View, error)
	ProposeAll(ctx context.Context, ps []fsm.Proposal) []consensus.Outcome
	// PushCommit tells a follower at once what is committed. It does not wait.
	PushCommit(id peer.ID)

	ID() peer.ID // of this node
	Raft() RaftStatus
	// LogEnd is the newest entry of Raft's log that this node has, acknowledged or not.
	LogEnd() (index, term uint64)
	// Peers is gossip's view, with load reports, this node included.
	Peers() []peer.Peer
	// Local is what only this node knows.
	Local() rpc.Local

	// Count is how many sessions this node's engines have at this moment.
	Count() api.Count
	// Sessions are those of this node's own engines, in any order. The filter is a
	// hint: more than it asks for does no harm.
	Sessions(f rpc.SessionFilter) []api.Session
	// Explain says where this node's door would send a session that begins at a host, which may be "";
	// false while it knows no cluster.
	Explain(host string, q api.RouteQuery) (api.RouteView, bool)
	// TestRule reports whether a checked rule applies to the document or task, and for each engine
	// or node whether its condition holds. Nodes are named by ID only.
	TestRule(t api.RuleTest) (fits bool, engines []api.RuleTestEngine)
	// CloseSession ends one of them; false if it is not here.
	CloseSession(id string) bool
	// MoveSession moves one of them to another engine, or chooses that. Where it stays, the error is a *SessionStaysError.
	MoveSession(ctx context.Context, id string, m rpc.SessionMove) (rpc.SessionMoved, error)

	// MoveCentral moves the central role to the voter to, or to any other if to is "". It returns
	// when this node's part is done.
	MoveCentral(ctx context.Context, to peer.ID) error
	// RemoveNode checks that the remaining voters are a majority, unless force is set, and applies
	// p, whose command is a *fsm.RemoveNode.
	RemoveNode(ctx context.Context, p fsm.Proposal, force bool) (fsm.Result, error)
	// Admit answers a machine that wants to join, for a node that is not the leader.
	Admit(ctx context.Context, r pki.JoinRequest, via peer.ID) (pki.JoinAnswer, *pki.JoinError)
	// Forget removes the vote and the Raft membership of a node whose data directory was rolled
	// back, wherever the leader is.
	Forget(ctx context.Context, id peer.ID) error
	// Snapshot writes the state as this node has it, sealed to the recovery key; confirmed
	// says whether a majority has confirmed that it is the newest.
	Snapshot(w io.Writer, confirmed bool) error
	// DialBack checks that a joining machine answers at addr, host:port, with the proof of its
	// nonce.
	DialBack(ctx context.Context, addr string, nonce []byte) error
}

// RaftStatus is the state of consensus on this node.
type RaftStatus struct {
	State                                      string // leader, follower, candidate, ...
	Leader                                     peer.ID
	Term, LastIndex, CommitIndex, AppliedIndex uint64
	Voters, Nonvoters                          []peer.ID
	Quorum                                     bool
	// LastContact is how long ago this node last knew that it was up to date:
	// zero on a leader, negative when it never was.
	LastContact time.Duration
}

// Config is what a Server works with.
type Config struct {
	Backend Backend
	// Peers calls other nodes. Nil: there are none.
	Peers *rpc.Client

	// Hosts are the names and addresses, without ports, that clients may use for the TCP listener,
	// besides localhost, 127.0.0.1 and ::1. Any other Host header is refused, so that a web page
	// cannot reach the API by DNS rebinding.
	Hosts []string
	// SocketUser identifies the user at the other end of the socket and their role; an error
	// refuses them. Nil asks the operating system, without a group: see SystemUser.
	SocketUser func(net.Conn) (name string, role fsm.Role, err error)

	ValidateTask func(fsm.Task) error
	NextDue      func(task fsm.Task, after time.Time, n int) []time.Time
	// WaitReason says why a pending occurrence of a task, or for nil one that is due, is not
	// running; "" if it runs, or is about to. Nil: unknown.
	WaitReason func(v fsm.View, t *fsm.Task, o *fsm.Occurrence) string
	// TaskPlaces are all places where a task could run now. Nil: unknown.
	TaskPlaces func(v fsm.View, t *fsm.Task) []fsm.Place
	// DescribeSession adds seat, door and reason to a session of this node, for those that are shown. Nil: they are unknown.
	DescribeSession func(*api.Session)
	// TurnedAway are those who got no session at this node's door in the last day. Nil: it is not known.
	TurnedAway func() []api.TurnedAway
	// Accesses looks for who signed in, opened documents or was refused at this node. Nil: it is not kept.
	Accesses func(record.Query) (record.Found, error)
	// SavedSnapshots are those that this node has saved by itself. Nil: it saves none.
	SavedSnapshots  func() ([]api.SavedSnapshot, error)
	ValidateSetting func(key, value string) error // beyond what package fsm checks; its error names the setting; nil: nothing
	// Output reads what an attempt, named by its fence, printed on this node, from a byte offset
	// on; fs.ErrNotExist if there is nothing. Nil: no output is kept.
	Output func(fence uint64, from int64) (api.OutputPage, error)
	// Seal encrypts a secret under its name, so that only servers can open it, and returns the ID
	// of the data key. Nil: secret settings cannot be set.
	Seal func(name string, plain []byte) (keyID uint64, sealed []byte, err error)
	// Open decrypts a secret of the state. Nil: this agent cannot.
	Open func(name string) ([]byte, error)
	// ValidateRule checks a rule. An error with a method Marked shows the place in the
	// condition. Nil: nothing is checked.
	ValidateRule func(resource, condition string) error

	// ValidateApplication checks what package fsm does not. Nil: nothing is checked.
	ValidateApplication func(*fsm.Application) error

	// ValidateProvider likewise.
	ValidateProvider func(*fsm.Provider) error
	// TryProvider asks a provider whether it knows this cluster, and returns where it has to send users back to. Nil: this agent
	// cannot.
	TryProvider func(ctx context.Context, name string) (callback string, err error)
	// TryDirectory asks a directory, and has tell hear of each step. user and password may be "". Nil: this agent cannot.
	TryDirectory func(ctx context.Context, provider, user, password string, tell func(format string, args ...any)) error
	// NewProviderKey makes the key by which a provider by SAML knows this cluster. Nil: this agent cannot.
	NewProviderKey func() ([]byte, error)
	// ProviderMetadata is what such a provider has to know of the cluster. Nil: this agent cannot tell.
	ProviderMetadata func(ctx context.Context, name string) (api.ProviderMetadata, error)
	// HashPassword makes the hash that the state keeps of a user's password. Nil: this agent cannot.
	HashPassword func(ctx context.Context, password string) (string, error)
	// HostProblems says in words what keeps users from the hosts of an application, or with nil of all. Nil: nobody looks.
	HostProblems func(fsm.View, *fsm.Application) []string

	// Figures are the last day's. Nil: this agent keeps none.
	Figures *stats.Keeper

	// Files are this node's copies of libraries. Nil: it has none.
	Files Files

	// ArchivedAudit visits the audit rows that this node's state no longer has, from one revision
	// to below another, oldest first. Nil: none are kept.
	ArchivedAudit func(from, below uint64, each func(*fsm.Audit) error) error

	// Metrics answers GET /metrics; nil: 404. With OpenMetrics it needs no token
	// from loopback addresses.
	Metrics     http.Handler
	OpenMetrics bool

	// Console makes what serves /console/ on the TCP listener, to which / leads, too. It gets the handler of the API's own
	// requests, by which it asks as the browser's user. Nil: there are no pages.
	Console func(api http.Handler) http.Handler
	// ConsoleURL is this node's console for browsers on its machine, as http://127.0.0.1:14748, for links to it. "": it has none.
	ConsoleURL string
	// FirstLink is the one that was made with the cluster. The zero value: there is none.
	FirstLink FirstLink
	// ConsoleSealer seals the passes of signed-in browsers. Nil: browsers cannot sign in.
	ConsoleSealer Sealer
	// UserSealer seals those of users who signed in with the company's account. Nil: they cannot.
	UserSealer *pass.Sealer

	// Debug has the agent's diagnostic data.
	Debug Debug

	Now        func() time.Time      // nil: time.Now
	Rand       io.Reader             // of tokens' secrets; nil: crypto/rand
	Log        zerolog.Logger        // for the component admin
	Registerer prometheus.Registerer // nil: metrics are not registered
}

// Debug provides an agent's diagnostic data. A nil field is not available.
type Debug struct {
	// Diagnose examines the node within ctx.
	Diagnose func(ctx context.Context) ([]api.Line, error)
	// Reach opens a new connection to another node and closes it.
	Reach func(ctx context.Context, id peer.ID) error
	// Config writes the configuration in force, without secrets.
	Config func(w io.Writer) error
	// Machine describes the process and its machine as JSON.
	Machine func(ctx context.Context) ([]byte, error)
	// Logs returns the last lines of the log, oldest first, and how many came before them.
	Logs func() (lines [][]byte, before uint64)
	// Scrub removes secrets from a text; nil leaves it unchanged.
	Scrub func(text []byte) []byte
}
