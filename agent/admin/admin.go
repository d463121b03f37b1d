// Package admin assembles the admin API: one HTTP API for the command line, the console, scripts, and the agents' calls to each
// other. Package agent/api has its request and response types and a client.
//
// Four packages are shared by the others:
//
//	rest       the HTTP server: routing, authentication, reads, writes and errors
//	fanout     collects a list from many nodes
//	overview   the status and warnings of the cluster
//	safeguard  decides when the command, the console and a cluster file ask or warn
//
// The remaining routes are grouped by subject in the packages access, applications, apps, cluster, files, licenses, removal, sessions,
// signin and tasks. Each has a Routes function or method, which New combines into one route table. To add a route, add a row to its
// subject's table, and its permissions to accessTable in routes_test.go.
//
// The tests in this directory run the whole API on three nodes. Tests that need no server are next to their code.
package admin

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/admin/access"
	"github.com/ushercluster/usher/agent/admin/alerts"
	"github.com/ushercluster/usher/agent/admin/applications"
	"github.com/ushercluster/usher/agent/admin/apps"
	"github.com/ushercluster/usher/agent/admin/cluster"
	"github.com/ushercluster/usher/agent/admin/clusterfile"
	"github.com/ushercluster/usher/agent/admin/files"
	"github.com/ushercluster/usher/agent/admin/licenses"
	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/removal"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/admin/sessions"
	"github.com/ushercluster/usher/agent/admin/signin"
	"github.com/ushercluster/usher/agent/admin/tasks"
	"github.com/ushercluster/usher/agent/api"
	record "github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/inventory"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
)

// These aliases let the agent fill in a Config without importing the subpackages.
type (
	// Backend is the API's interface to the rest of the agent.
	Backend = rest.Backend
	// RaftStatus is the result of Backend.Raft.
	RaftStatus = rest.RaftStatus
	// SessionStaysError is the error of Backend.MoveSession.
	SessionStaysError = rest.SessionStaysError
	// Debug provides the agent's diagnostic data.
	Debug = cluster.Debug
	// FirstLink is the sign-in link that usher init prints.
	FirstLink = signin.FirstLink
	// Sealer encrypts sign-in cookies.
	Sealer = signin.Sealer
)

// NoGroup tells SystemUser that no group of operators is configured.
const NoGroup = -1

// Config holds the dependencies of a Server. Every field is required unless its comment gives a default.
type Config struct {
	Backend rest.Backend
	// Peers calls other nodes.
	Peers *rpc.Client
	// Opened is closed once the state is recent enough to check credentials against. nil means that it always is.
	Opened <-chan struct{}

	// Hosts are the names and addresses, without ports, that clients may use for the TCP listener,
	// besides localhost, 127.0.0.1 and ::1. Any other Host header is refused, so that a web page
	// cannot reach the API by DNS rebinding.
	Hosts []string
	// SocketUser returns the name and role of the user at the other end of the socket. An error rejects the user. See SystemUser.
	SocketUser func(net.Conn) (name string, role fsm.Role, err error)

	// ValidateTask checks that a task can be scheduled.
	ValidateTask func(fsm.Task) error
	// NextDue returns the next n due times of a task after the given time.
	NextDue func(task fsm.Task, after time.Time, n int) []time.Time
	// WaitReason explains why a pending occurrence is not running. If o is nil, it considers the task's due run instead. It returns
	// "" if the run has started or is about to.
	WaitReason func(v fsm.View, t *fsm.Task, o *fsm.Occurrence) string
	// TaskPlaces returns all nodes or engines where a task could run now.
	TaskPlaces func(v fsm.View, t *fsm.Task) []fsm.Place
	// TaskGroup returns the direct programs that run on one node with a task, or nil if it is not such a program.
	TaskGroup func(v fsm.View, t *fsm.Task) *api.DirectGroup
	// TaskRules returns the function that evaluates the rules for running tasks, or nil if there are no such rules.
	TaskRules func() scheduler.BlockingRule
	// RulesLeftEmpty returns the names of the rules for opening documents that allow an engine of the nodes before, but none of those after.
	RulesLeftEmpty func(v fsm.View, before, after []*fsm.Node) []string
	// DescribeSession adds the seat, the door and the placement reason to a local session. It is called only for sessions that
	// appear in a response.
	DescribeSession func(*api.Session)
	// SessionsFrom returns the first n local sessions from an ID on, and the number of all others. If it is nil, each page of a list
	// reads all sessions.
	SessionsFrom func(id string, n int) (page []api.Session, others int)
	// LockedFor and Locks are those of door.Door. They may be nil.
	LockedFor func(ctx context.Context, provider, subject string) time.Duration
	Locks     func(ctx context.Context, provider string, subjects []string) []time.Duration
	// TurnedAway returns the users who were denied a session at this node's door in the last 24 hours.
	TurnedAway func() []api.TurnedAway
	// Inventory holds the document lists of all engines, and Engines returns this node's engines.
	Inventory *inventory.Inventory
	Engines   func() []*engine.Engine
	TLSPort   int // the port of this node's door if it has TLS of its own, and otherwise 0
	// DemoEngine may be nil; see agent.Options.
	DemoEngine func() string
	// Notices receives the warning about an engine for apps that is too old.
	Notices *node.Notices
	// Accesses searches this node's access log, which records sign-ins, opened documents and denied requests.
	Accesses func(record.Query) (record.Found, error)
	// SavedSnapshots lists the snapshots that this node has saved automatically.
	SavedSnapshots func() ([]api.SavedSnapshot, error)
	// ValidateSetting checks the parts of a setting's value that package fsm does not. Its error names the setting.
	ValidateSetting func(key, value string) error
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
	// CheckPorts returns an error if a new state would give the doors a port that is taken.
	CheckPorts func(before, after fsm.View) error
	// TryEngines connects from this node to the URLs that an application is about to define as engines.
	TryEngines func(context.Context, rpc.EngineTrial) rpc.EngineTrialResult

	// ValidateProvider checks the parts of an identity provider that package fsm does not.
	ValidateProvider func(*fsm.Provider) error
	// TryProvider checks that an identity provider recognizes this cluster. It returns the callback URL to which the provider must
	// redirect users.
	TryProvider func(ctx context.Context, v fsm.View, name string) (callback string, err error)
	// TryDirectory tests a directory or a SAML provider, and reports each step to the callback. user and password may be "".
	TryDirectory func(ctx context.Context, v fsm.View, provider, user, password string, report func(format string, args ...any)) error
	// NewProviderKey generates the key that identifies this cluster to a SAML provider.
	NewProviderKey func() ([]byte, error)
	// ProviderMetadata returns the cluster's metadata for a SAML provider.
	ProviderMetadata func(ctx context.Context, name string) (api.ProviderMetadata, error)
	// HashPassword returns the hash of a password that is stored in the state.
	HashPassword func(ctx context.Context, password string) (string, error)
	// HostProblems describes what prevents users from reaching an application's hosts. With a nil application it checks all hosts.
	HostProblems func(fsm.View, *fsm.Application) []api.Advice
	// PageLife returns how long the doors let an application's sessions with a WebSocket live. It may be nil.
	PageLife func(fsm.View, *fsm.Application) func(documents []string) time.Duration

	// Figures holds the statistics of the last 24 hours.
	Figures *stats.Keeper

	// Egress guards the connections to receivers of warnings.
	Egress *egress.Guard
	// OutageFile is where this node records a loss of the quorum.
	OutageFile string

	// Files gives access to this node's library replicas.
	Files files.Files
	// Homes finds and claims the homes of documents.
	Homes apps.Homes
	// Pauses stops the apps on this node while their data is changed.
	Pauses apps.Pauses
	// AppData returns the name of the library in which this node's apps keep their data, or "".
	AppData func() string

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
	FirstLink signin.FirstLink
	// ConsoleSealer encrypts the sign-in cookies of browsers that used a token or a link.
	ConsoleSealer signin.Sealer
	// UserSealer encrypts the sign-in cookies of users who signed in through the identity provider.
	UserSealer *pass.Sealer

	// Debug provides the agent's diagnostic data.
	Debug cluster.Debug

	Now        func() time.Time      // defaults to time.Now
	Rand       io.Reader             // source of token secrets; defaults to crypto/rand
	Log        zerolog.Logger        // logger of the admin component
	Registerer prometheus.Registerer // by default, metrics are not registered
}

// Server is the admin API with all its routes. It is safe for concurrent use.
type Server struct {
	*rest.Server
	overview *overview.Service
	Alerts   *alerts.Service // notifies the receivers of warnings; the agent must run its methods Watch and Lead
	Secrets  apps.Courier    // delivers the secrets of apps; the agent must run it
}

// New returns a server that is not listening yet: see ServeLocal, ServeTCP and ServePeers.
func New(cfg Config) *Server {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Rand == nil {
		cfg.Rand = rand.Reader
	}
	index := &tasks.Index{Rules: cfg.TaskRules}
	summary := overview.New(overview.Deps{
		Backend: cfg.Backend, Statistics: cfg.Figures, Now: cfg.Now, Log: cfg.Log, Tasks: index, AwaitTest: alerts.AwaitTest,
		Warnings: []func(overview.State) []api.Warning{
			index.Warnings, files.Warnings, access.Warnings, alerts.Warnings, cluster.CertificateWarnings,
			apps.Warnings(cfg.Inventory), applications.HTTPSWarnings(cfg.TLSPort), applications.RouteWarnings,
		},
		LicenseWarnings: licenses.Warnings,
	})
	if cfg.Registerer != nil {
		cfg.Registerer.MustRegister(summary)
	}
	notifier := alerts.New(alerts.Deps{
		Overview: summary, Backend: cfg.Backend, Peers: cfg.Peers, Egress: cfg.Egress, Seal: cfg.Seal, Open: cfg.Open,
		OutageFile: cfg.OutageFile, Log: cfg.Log,
	})
	signIns := signin.New(signin.Deps{
		ConsoleURL: cfg.ConsoleURL, FirstLink: cfg.FirstLink, ConsoleSealer: cfg.ConsoleSealer, UserSealer: cfg.UserSealer, Rand: cfg.Rand,
		TLSPort: cfg.TLSPort,
	})
	sessionDeps := sessions.Deps{
		Overview: summary, SessionsFrom: cfg.SessionsFrom, DescribeSession: cfg.DescribeSession, TurnedAway: cfg.TurnedAway,
		Inventory: cfg.Inventory, Engines: cfg.Engines, ValidateRule: cfg.ValidateRule, PageLife: cfg.PageLife,
	}
	applicationDeps := applications.Deps{
		Overview: summary, ValidateApplication: cfg.ValidateApplication, TryEngines: cfg.TryEngines, HostProblems: cfg.HostProblems,
		TLSPort: cfg.TLSPort,
	}
	deployed := &apps.Service{
		Overview: summary, Applications: applicationDeps, Engines: cfg.Engines, Files: cfg.Files, Homes: cfg.Homes, Pauses: cfg.Pauses,
		AppData: cfg.AppData, Seal: cfg.Seal,
	}
	accessDeps := access.Deps{
		Overview: summary, Rand: cfg.Rand, Seal: cfg.Seal, Open: cfg.Open, ValidateProvider: cfg.ValidateProvider,
		TLSPort: cfg.TLSPort, LockedFor: cfg.LockedFor, Locks: cfg.Locks, SessionsOf: sessionDeps.SessionsOf,
		TryProvider: cfg.TryProvider, TryDirectory: cfg.TryDirectory, Files: cfg.Files, NewProviderKey: cfg.NewProviderKey,
		ProviderMetadata: cfg.ProviderMetadata, HashPassword: cfg.HashPassword, HostProblems: cfg.HostProblems, Accesses: cfg.Accesses,
	}
	removals := removal.Checker{Overview: summary, Files: cfg.Files, TaskRules: cfg.TaskRules, RulesLeftEmpty: cfg.RulesLeftEmpty}
	routes := slices.Concat(
		summary.Routes(),
		notifier.Routes(),
		cluster.Routes(cluster.Deps{
			Overview: summary, Statistics: cfg.Figures, Debug: cfg.Debug, ValidateSetting: cfg.ValidateSetting, Seal: cfg.Seal,
			SavedSnapshots: cfg.SavedSnapshots, ArchivedAudit: cfg.ArchivedAudit, Files: cfg.Files, GuardRemoval: removals.GuardNode,
			Open: cfg.Open,
		}),
		sessions.Routes(sessionDeps),
		applications.Routes(applicationDeps),
		deployed.Routes(),
		tasks.Routes(tasks.Deps{
			Overview: summary, Index: index, ValidateTask: cfg.ValidateTask, NextDue: cfg.NextDue, WaitReason: cfg.WaitReason,
			TaskPlaces: cfg.TaskPlaces, TaskGroup: cfg.TaskGroup, Output: cfg.Output, Files: cfg.Files, Seal: cfg.Seal,
		}),
		licenses.Routes(licenses.Deps{Overview: summary, Seal: cfg.Seal, Open: cfg.Open}),
		files.Routes(files.Deps{Files: cfg.Files, Apps: deployed}),
		access.Routes(accessDeps),
		clusterfile.Routes(clusterfile.Deps{
			Access: accessDeps, ValidateRule: cfg.ValidateRule, ValidateTask: cfg.ValidateTask,
		}),
		signIns.Routes(),
		removals.Routes(),
	)
	server := rest.New(rest.Config{
		Backend: cfg.Backend, Peers: cfg.Peers, SignIns: signIns, Hosts: cfg.Hosts, SocketUser: cfg.SocketUser, Metrics: cfg.Metrics,
		Console: cfg.Console, Endings: sessionDeps.Endings, OutOfContact: accessDeps.OutOfContact,
		Now: cfg.Now, Log: cfg.Log, Registerer: cfg.Registerer,
		Opened: cfg.Opened, TLSPort: cfg.TLSPort, StatusDigest: summary.StatusDigest, Documents: sessionDeps.DocumentKeys,
		Checks: []rest.Check{cfg.checkPorts, applications.EngineReviewer{Overview: summary, TryEngines: cfg.TryEngines}.Judge, removals.Judge},
	}, routes)
	courier := apps.Courier{
		Backend: cfg.Backend, Engines: cfg.Engines, Open: cfg.Open, Notices: cfg.Notices, Now: cfg.Now, Log: cfg.Log,
		DemoEngine: cfg.DemoEngine,
	}
	return &Server{server, summary, notifier, courier}
}

// checkPorts implements rest.Check.
func (cfg *Config) checkPorts(_ *rest.Call, t safeguard.Trial, _ *safeguard.Verdict) error {
	if err := cfg.CheckPorts(t.Before, t.After); err != nil {
		p := rest.Invalid(err.Error(), "")
		if advice, ok := errors.AsType[*api.Problem](err); ok {
			p.Next, p.Actions = advice.Next, advice.Actions
		}
		return p
	}
	return nil
}

// EndSilences ends the silences of warnings that have been resolved. It runs on the leader until ctx ends.
func (s *Server) EndSilences(ctx context.Context, propose func(context.Context, fsm.Command) (fsm.Result, error)) error {
	return s.overview.EndSilences(ctx, propose)
}

// EngineFailure is overview.Service.EngineFailure.
func (s *Server) EngineFailure(name string) string { return s.overview.EngineFailure(name) }

// LicenseWarnings describes the problems of the current license.
func LicenseWarnings(v fsm.View, now time.Time) []node.Notice { return licenses.Warnings(v, now) }

// DuplicateLicenseWarnings describes the other clusters that use the same license.
func DuplicateLicenseWarnings(v fsm.View, now time.Time) []node.Notice {
	return licenses.DuplicateWarnings(v, now)
}
