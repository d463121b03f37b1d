package admin

import (
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// clusterLists caches lists that cover all nodes or tasks. Each is built on first use. Callers must not modify them.
type clusterLists struct {
	members  func() []*fsm.Node // in the state's order
	nodes    func() []api.Node  // sorted by name
	counts   func() api.Counts
	warnings func() []api.Warning

	newUsers  func() api.NewUsers
	documents func() []*api.Document // sorted by key
}

func newClusterLists(s clusterState) *clusterLists {
	l := new(clusterLists)
	s.clusterLists = l
	l.members = sync.OnceValue(s.view.Nodes)
	l.nodes = sync.OnceValue(func() []api.Node { return nodesOf(s) })
	l.counts = sync.OnceValue(func() api.Counts { return countsOf(s) })
	l.warnings = sync.OnceValue(s.collectWarnings)
	l.newUsers = sync.OnceValue(func() api.NewUsers { return newUsersOf(s) })
	l.documents = sync.OnceValue(func() []*api.Document { return documentsOf(s) })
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
	peers    peersByID
}

const manyNodes = 100

func (a *sharedLists) of(s clusterState, peers func() []peer.Peer) (peersByID, *clusterLists) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.last != nil && a.revision == s.view.Revision() && time.Since(a.made) <= time.Second {
		return a.peers, a.last
	}
	all := peers()
	s.peers = make(peersByID, len(all))
	for i := range all {
		s.peers[all[i].ID] = &all[i]
	}
	a.last = nil
	l := newClusterLists(s)
	if len(s.peers) >= manyNodes {
		a.last, a.peers, a.revision, a.made = l, s.peers, s.view.Revision(), time.Now()
	}
	return s.peers, l
}
