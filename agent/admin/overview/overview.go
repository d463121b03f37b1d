// Package overview summarizes the cluster from the replicated state, Raft and gossip. It serves the status, the health check and
// the warnings, and caches the lists of nodes and documents for other packages.
package overview

import (
	"net/http"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Deps holds the dependencies of this package. All are required. admin.Config describes those that the agent provides.
type Deps struct {
	Backend         rest.Backend
	Statistics      *stats.Keeper
	Now             func() time.Time
	Log             zerolog.Logger
	Tasks           TaskIndex
	Warnings        []func(State) []api.Warning // the warnings of other packages, most urgent first
	LicenseWarnings func(fsm.View, time.Time) []node.Notice
	AwaitTest       func(*rest.Call) []api.Delivery
}

// TaskIndex provides cached facts about all tasks.
type TaskIndex interface {
	// Count returns the number of tasks, and how many of them are paused.
	Count(fsm.View) (all, paused int)
	// Documents returns the documents that tasks reload, sorted by key. They must not be modified.
	Documents(fsm.View) []*api.Document
}

// Service builds and caches the overview. It is safe for concurrent use.
type Service struct {
	Deps
	lists sharedLists
}

// New returns a Service with an empty cache.
func New(d Deps) *Service { return &Service{Deps: d} }

// Routes returns the routes for the status, the health check and the warnings.
func (h *Service) Routes() []rest.Route {
	return []rest.Route{
		rest.ReadRoute("/v1/status", fsm.RoleViewer, "Show the status of the cluster", h.status, rest.WithFallback, rest.WithStatus),
		rest.ReadRoute("/v1/health", "",
			"Check health, for load balancers: 200, or 503 without a quorum or cluster state", h.health, rest.WithoutAuth),
		rest.ListRoute("/v1/warnings", fsm.RoleViewer, "List the warnings", h.listWarnings, rest.WithFallback),
		rest.WriteRoute(http.MethodPost, "/v1/warnings/acknowledge", fsm.KindAcknowledge,
			"Acknowledge a warning; it returns if the event happens again", h.acknowledgeWarning),
		rest.WriteRoute(http.MethodPost, "/v1/warnings/silence", fsm.KindSilenceWarning,
			"Silence a warning for a period or until it is resolved, or end a silence", h.silenceWarning),
		rest.WriteRoute(http.MethodPost, "/v1/warnings/test", fsm.KindTestAlarm,
			"Raise a temporary test warning, to check that notifications arrive", h.testAlarm, rest.WithOptionalBody),
	}
}

// State is a snapshot of the replicated state, Raft and gossip, from which the status and the lists of nodes are built.
type State struct {
	View  fsm.View
	Self  peer.ID
	Raft  rest.RaftStatus
	Peers PeersByID
	Local rpc.Local
	Now   fsm.Stamp

	unreachable []peer.ID // see peer.Unreachable
	deps        *Deps

	*clusterLists
}

// PeersByID holds the nodes that gossip knows. It must not be modified.
type PeersByID map[peer.ID]*peer.Peer

// Of returns a node's gossip entry, or a zero Peer if there is none.
func (all PeersByID) Of(id peer.ID) *peer.Peer {
	if p := all[id]; p != nil {
		return p
	}
	return new(peer.Peer)
}

// State combines v with the current state of Raft and gossip.
func (h *Service) State(v fsm.View) State {
	b := h.Backend
	out := State{View: v, Self: b.ID(), Raft: b.Raft(), Local: b.Local(), Now: fsm.StampOf(h.Now()), deps: &h.Deps}
	out.unreachable = peer.Unreachable(b.Peers())
	out.Peers, out.clusterLists = h.lists.of(out, b.Peers)
	return out
}

// clusterLists caches lists that cover all nodes or tasks. Each is built on first use. Callers must not modify them.
type clusterLists struct {
	members  func() []*fsm.Node // in the state's order
	Nodes    func() []api.Node  // sorted by name
	Counts   func() api.Counts
	Routes   func() routes.Table
	failing  func() failingEngines
	warnings func() []api.Warning

	newUsers  func() api.NewUsers
	Documents func() []*api.Document // sorted by key
}

func newClusterLists(s State) *clusterLists {
	l := new(clusterLists)
	s.clusterLists = l
	l.members = sync.OnceValue(s.View.Nodes)
	l.Routes = sync.OnceValue(func() routes.Table {
		return routes.Build(s.View.SharedEngines(), s.members(), func(id peer.ID) peer.Peer { return *s.Peers.Of(id) })
	})
	l.failing = sync.OnceValue(func() failingEngines { return failingOf(s) })
	l.Nodes = sync.OnceValue(func() []api.Node { return BuildNodes(s) })
	l.Counts = sync.OnceValue(func() api.Counts { return countsOf(s) })
	l.warnings = sync.OnceValue(s.collectWarnings)
	l.newUsers = sync.OnceValue(func() api.NewUsers { return newUsersOf(s) })
	l.Documents = sync.OnceValue(func() []*api.Document { return documentsOf(s) })
	return l
}

// sharedLists lets requests share one clusterLists for up to a second, because the lists of a large cluster take milliseconds to
// build. Any change of the state invalidates them. Load reports do not, since they are more than a second old anyway. The zero
// value is ready for use.
type sharedLists struct {
	mu       sync.Mutex
	revision uint64
	made     time.Time
	last     *clusterLists
	peers    PeersByID
}

const manyNodes = 100

func (a *sharedLists) of(s State, peers func() []peer.Peer) (PeersByID, *clusterLists) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.last != nil && a.revision == s.View.Revision() && time.Since(a.made) <= time.Second {
		return a.peers, a.last
	}
	all := peers()
	s.Peers = make(PeersByID, len(all))
	for i := range all {
		s.Peers[all[i].ID] = &all[i]
	}
	a.last = nil
	l := newClusterLists(s)
	if len(s.Peers) >= manyNodes {
		a.last, a.peers, a.revision, a.made = l, s.Peers, s.View.Revision(), time.Now()
	}
	return s.Peers, l
}
