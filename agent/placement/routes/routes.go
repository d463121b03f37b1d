// Package routes chooses the node through which a shared engine is reached.
//
// A shared engine is a server without an agent; see fsm.SharedEngine. Each node that probes it is a route to it:
//
//	door ──► n1 (owner) ──┐
//	    └──► n2 ──────────┴──► server
//
// The best route is the engine's owner, which opens its new sessions and stands for it in lists. An open session takes the route of its
// user's door if it can. Every node derives the order from gossip, without a quorum. If two disagree, both still reach the same server.
package routes

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"slices"
	"time"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Route is one node's way to a shared engine.
type Route struct {
	Engine peer.EngineID
	Node   *fsm.Node
	Boot   uint64 // counts the starts of the node's agent
	Status peer.Status
	Active bool            // the node is not draining, on standby or stopping
	Load   peer.EngineLoad // the node's last report; zero if there is none

	Received time.Time // when that report arrived
}

// Reported reports whether the node has reported on the engine.
func (r *Route) Reported() bool { return r.Load.Name != "" }

// Gone reports whether gossip considers the node failed or stopped.
func (r *Route) Gone() bool { return r.Status == peer.StatusFailed || r.Status == peer.StatusLeft }

// Works reports whether the node found the engine healthy, or merely slow, at its last report.
func (r *Route) Works() bool { return r.Load.Health == peer.Healthy || r.Load.Busy }

// rank returns the route's drawbacks as bits, of which the worst is the highest.
func (r *Route) rank() (bits int) {
	for _, drawback := range []bool{
		r.Gone(),                     // It forwards nothing.
		!r.Reported(),                // It may not have the engine yet.
		!r.Works(),                   // It refuses new sessions.
		r.Load.Health == peer.Dead,   // It would also move the open ones.
		!r.Active,                    // It works, but its operator wants it empty.
		r.Status != peer.StatusAlive, // It may be about to fail.
		r.Load.NoReload,              // It serves users, but the owner must also run reloads.
	} {
		bits <<= 1
		if drawback {
			bits++
		}
	}
	return bits
}

// compare puts the better route first. A hash decides between equal ones, which spreads the engines over the nodes.
func compare(a, b Route) int {
	hashA, hashB := sha256.Sum256([]byte(a.Engine)), sha256.Sum256([]byte(b.Engine))
	return cmp.Or(cmp.Compare(a.rank(), b.rank()), bytes.Compare(hashA[:], hashB[:]))
}

// Table holds the routes of all shared engines by name, the best first. It is immutable, and may be nil.
type Table map[string][]Route

// Build returns the routes to some engines. gossip returns what is known of a node, or the zero Peer.
func Build(engines []fsm.SharedEngine, nodes []*fsm.Node, gossip func(peer.ID) peer.Peer) Table {
	t := Table{}
	for _, e := range engines {
		var all []Route
		for _, n := range nodes {
			p := gossip(n.ID)
			load, _ := p.Load.Engine(e.Name)
			// Just after a start of either agent, a node may have the engine's traces although its first report has not arrived.
			expected := p.Load.Received.IsZero() && e.Application.Selects(n)
			if !load.FromCluster && !expected {
				continue
			}
			all = append(all, Route{
				Engine: peer.MakeEngineID(n.ID, e.Name), Node: n, Boot: p.Boot, Status: cmp.Or(p.Status, peer.StatusUnknown), Load: load,
				Active: n.State == peer.StateActive && p.Load.Refuses != peer.RefusesStopping, Received: p.Load.Received,
			})
		}
		slices.SortFunc(all, compare)
		t[e.Name] = all
	}
	return t
}

// Has reports whether a name is that of a shared engine.
func (t Table) Has(name string) bool {
	_, shared := t[name]
	return shared
}

// Owner returns the best route to a shared engine, or "" if there is none.
func (t Table) Owner(name string) peer.EngineID {
	if len(t[name]) == 0 {
		return ""
	}
	return t[name][0].Engine
}

// IsSpare reports whether a name is that of a shared engine that a node does not own.
func (t Table) IsSpare(node peer.ID, name string) bool {
	return t.Has(name) && t.Owner(name).Node() != node
}

// IsSpareWithTag is like IsSpare, as if only the nodes with a tag were routes. All nodes have the tag "".
func (t Table) IsSpareWithTag(node peer.ID, name, tag string) bool {
	best := slices.IndexFunc(t[name], func(r Route) bool { return tag == "" || slices.Contains(r.Node.Tags, tag) })
	return t.Has(name) && (best < 0 || t[name][best].Node.ID != node)
}

// Same reports whether two IDs lead to the same engine, whether or not that is shared.
func (t Table) Same(a, b peer.EngineID) bool {
	return a == b || a.Name() == b.Name() && t.Has(a.Name())
}

// All returns e and all other IDs that lead to its engine.
func (t Table) All(e peer.EngineID) []peer.EngineID {
	all := []peer.EngineID{e}
	for _, r := range t[e.Name()] {
		if r.Engine != e {
			all = append(all, r.Engine)
		}
	}
	return all
}

// Through returns a node's route to an engine if that is active, and no other does better. Otherwise it returns "".
func (t Table) Through(node peer.ID, name string) peer.EngineID {
	all := t[name]
	for i := range all {
		own := &all[i]
		if own.Node.ID != node || !own.Active || !own.Reported() {
			continue
		}

		// An engine that fails its probes everywhere may still serve its sessions.
		best := &all[0]
		isEqual := !best.Works() && best.Load.Health == own.Load.Health
		if own.Works() || isEqual {
			return own.Engine
		}
	}
	return ""
}

// WorksElsewhere reports whether a live node other than the given one reaches an engine.
func (t Table) WorksElsewhere(name string, node peer.ID) bool {
	return slices.ContainsFunc(t[name], func(r Route) bool { return r.Node.ID != node && !r.Gone() && r.Works() })
}

// IsBusyElsewhere reports whether a live node other than the given one finds an engine merely slow.
func (t Table) IsBusyElsewhere(name string, node peer.ID) bool {
	return slices.ContainsFunc(t[name], func(r Route) bool { return r.Node.ID != node && !r.Gone() && r.Load.Busy })
}

// IsTripped reports whether a live node's circuit breaker for an engine is not closed. Each route has its own.
func (t Table) IsTripped(name string) bool {
	return slices.ContainsFunc(t[name], func(r Route) bool { return !r.Gone() && r.Load.Tripped })
}

// LastWorking returns the route that has most recently reported an engine as working, even if its node has failed since, or nil. It leaves
// out the nodes for which skipped returns true.
func (t Table) LastWorking(name string, skipped func(peer.ID) bool) *Route {
	var last *Route
	all := t[name]
	for i := range all {
		r := &all[i]
		isLater := last == nil || r.Received.After(last.Received)
		if isLater && r.Works() && !skipped(r.Node.ID) {
			last = r
		}
	}
	return last
}

// Detour returns the route that a session should take instead of e, or nil if it should stay with e. avoided reports whether the caller
// cannot use a node. Detour does not allocate.
func (t Table) Detour(e peer.EngineID, avoided func(peer.ID) bool) *Route {
	var own, best *Route
	all := t[e.Name()]
	for i := range all {
		switch r := &all[i]; {
		case r.Engine == e:
			own = r
		case best == nil && !r.Gone() && !avoided(r.Node.ID):
			best = r
		}
	}

	// There is no choice if no other node is usable, or if the session's node is no route any more.
	if best == nil || own == nil {
		return best
	}

	if own.Gone() || avoided(own.Node.ID) {
		// The other node may be the only one that cannot reach the server. It could move the session, so wait for this one to return.
		if own.Works() && best.Reported() && !best.Works() {
			return nil
		}

		// The other node knows at least as much about the server, and can be reached.
		return best
	}

	// A working route replaces one that cannot reach the server, or whose node is being emptied.
	relieves := best.Active && !own.Active
	if best.Works() && (!own.Works() || relieves) {
		return best
	}

	// A change would gain nothing, and would separate the session's requests from its WebSockets.
	return nil
}

// AddOthers returns the load of an engine as a node has measured it, plus what reaches the engine through the other nodes, and
// the absent sessions.
func (t Table) AddOthers(node peer.ID, load peer.EngineLoad) peer.EngineLoad {
	for _, r := range t[load.Name] {
		if r.Node.ID == node || r.Gone() || r.Load.Sessions == 0 {
			continue
		}
		load.Usage.Work = addWork(load.Usage.Work, r.Load.Usage.Work)
		// The node with more sessions knows better what one of them costs.
		if r.Load.Sessions > load.Sessions {
			load.Usage.SessionCost = r.Load.Usage.SessionCost
		}
		load.Sessions = max(load.Sessions, r.Load.Sessions)
		load.InFlight += r.Load.InFlight
		load.Documents = slices.Compact(slices.Sorted(slices.Values(slices.Concat(load.Documents, r.Load.Documents))))
	}

	// A sum would count a session again at each route that it has used. The traces count it once.
	if all := t[load.Name]; len(all) > 0 {
		load.Sessions = max(load.Sessions, all[0].Load.Traced)
	}
	return load
}

// MostSessions returns the most sessions of an engine that one live node reports, other than the given one.
func (t Table) MostSessions(name string, node peer.ID) (most int) {
	for _, r := range t[name] {
		if r.Node.ID != node && !r.Gone() {
			most = max(most, r.Load.Sessions)
		}
	}
	return most
}

// Absent counts the open sessions of a shared engine that no node has, because their node has stopped since their last request.
func (t Table) Absent(name string) int {
	if len(t[name]) == 0 {
		return 0
	}
	// The owner opens the new sessions, so its two counts rise together. Those of another node would be of another moment.
	absent := t[name][0].Load.Traced
	for _, r := range t[name] {
		if !r.Gone() {
			absent -= r.Load.Sessions
		}
	}
	return max(absent, 0)
}

// addWork adds the requests and new sessions in b to a. It assumes that the requests through two nodes overlap at random.
func addWork(a, b peer.Work) peer.Work {
	overlap := a.Busy * b.Busy / 1000
	a.Busy += b.Busy - overlap
	a.Sustained += b.Sustained - a.Sustained*b.Sustained/1000
	a.Queue += b.Queue + overlap
	a.Fresh += b.Fresh
	return a
}
