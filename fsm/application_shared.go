package fsm

import (
	"cmp"
	"slices"

	"github.com/hashicorp/go-memdb"

	"github.com/ushercluster/usher/fsm/peer"
)

// SharedEngine is a server without an agent, to which all nodes that its application selects can forward. Its name identifies it in the
// whole cluster, and the node in an EngineID is only a route to it. Node.Engines does not list it.
type SharedEngine struct {
	Name        string
	Application *Application
	Unlicensed  bool // a later license has fewer nodes than there are such servers, so this one gets no new sessions
}

// Shares reports whether the application defines a shared engine with a name. a may be nil.
func (a *Application) Shares(name string) bool {
	return a != nil && slices.Contains(a.SharedURLs, a.EngineURL(name))
}

// IsShared reports whether a name is that of a shared engine.
func (v View) IsShared(name string) bool { return isShared(v.Applications(), name) }

func isShared(all []*Application, name string) bool {
	return slices.ContainsFunc(all, func(a *Application) bool { return a.Shares(name) })
}

// SharedEngines returns the shared engines, those of the oldest application first.
func (v View) SharedEngines() (out []SharedEngine) {
	all := v.Applications()
	slices.SortStableFunc(all, func(a, b *Application) int { return cmp.Compare(a.Created, b.Created) })
	servers, limit := sharedServers(all), v.NodeLimit(0)
	for _, a := range all {
		for _, url := range a.SharedURLs {
			name := a.EngineNames[slices.Index(a.EngineURLs, url)]
			out = append(out, SharedEngine{Name: name, Application: a, Unlicensed: limit > 0 && slices.Index(servers, url) >= limit})
		}
	}
	return out
}

// EnginesAt returns the sorted names of a node's own engines, and of the shared engines whose applications select it.
func (v View) EnginesAt(n *Node) []string {
	names := slices.Clone(n.Engines)
	for _, a := range v.Applications() {
		for _, name := range a.EngineNames {
			if a.Shares(name) && a.Selects(n) {
				names = append(names, name)
			}
		}
	}
	return sortedUnique(names)
}

// SharedServers returns the number of distinct URLs of shared engines. The license counts each as a node.
func (v View) SharedServers() int { return len(sharedServers(v.Applications())) }

func sharedServers(all []*Application) (urls []string) {
	for _, a := range all {
		for _, url := range a.SharedURLs {
			if !slices.Contains(urls, url) {
				urls = append(urls, url)
			}
		}
	}
	return urls
}

// listedSharedURLs returns the stored form of SharedURLs.
func (a *Application) listedSharedURLs() (urls []string) {
	for _, url := range a.EngineURLs {
		if slices.Contains(a.SharedURLs, url) {
			urls = append(urls, url)
		}
	}
	return urls
}

// CheckSharedLimit returns an error if a change to the given applications would add shared servers beyond the license's node limit.
func (v View) CheckSharedLimit(after []*Application) error {
	return orNil(checkSharedLimit(v.txn, v.now, after))
}

func checkSharedLimit(txn *memdb.Txn, now Stamp, after []*Application) *Error {
	l, needed := licenseOf(txn), len(sharedServers(after))
	if l == nil || needed <= len(sharedServers(applicationsIn(txn))) {
		return nil
	}
	for n := range each[*Node](txn, tableNodes) {
		// A node whose engines all become shared is about to free its place.
		if n.Serves() && slices.ContainsFunc(n.Engines, func(name string) bool { return !isShared(after, name) }) {
			needed++
		}
	}
	if limit := l.Nodes(now); needed > limit {
		return refuse(CodeLimit, "the license counts each server without an agent as a node, and allows %d, but %d are "+
			"needed: name fewer servers, or put a node with engines on standby", limit, needed)
	}
	return nil
}

// sharedWishID returns the ID of a shared engine's EngineWish. It names no node, so that the row outlasts all of them.
func sharedWishID(name string) peer.EngineID { return peer.MakeEngineID("", name) }

// convertEngineWishes keeps the drains and weights of the engines that become shared, or are tied to one node again. old may be nil.
func (t *tx) convertEngineWishes(old, next *Application) {
	for _, w := range all[*EngineWish](t.txn, tableEngines) {
		name := w.ID.Name()
		if old.Shares(name) == next.Shares(name) {
			continue
		}
		t.del(tableEngines, w)
		row := *w
		row.Meta, row.ID = t.changed(w.Meta), sharedWishID(name)
		if !next.Shares(name) {
			nodes := all[*Node](t.txn, tableNodes)
			i := slices.IndexFunc(nodes, next.Selects)
			if i < 0 {
				continue
			}
			row.ID = peer.MakeEngineID(nodes[i].ID, name)
		}
		t.put(tableEngines, &row)
	}
}
