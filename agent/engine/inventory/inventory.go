// Package inventory keeps a copy of the document lists of all engines in the cluster.
//
// Gossip carries only a hash of each list. A node fetches a list when it sees a new hash, from any one engine that has it. Engines
// that serve the same library have the same list, so a change costs each node one call, and no calls are made in between.
package inventory

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	refreshEvery = time.Second
	fetchTimeout = 2 * time.Second // for all calls of one refresh
)

// Inventory follows the engines' lists. Set its fields before calling Run. It is safe for concurrent use.
type Inventory struct {
	Peers func() []peer.Peer
	Fetch func(context.Context, peer.EngineID) (*engine.DocumentList, error)

	current atomic.Pointer[Snapshot]
}

// Snapshot holds the lists at one time. It is immutable, and nil is empty.
type Snapshot struct {
	hashes map[peer.EngineID]uint64
	lists  map[uint64]*engine.DocumentList
}

// Current returns the latest lists. It returns the same pointer until they change.
func (in *Inventory) Current() *Snapshot {
	if in == nil {
		return nil
	}
	return in.current.Load()
}

// Run keeps the lists up to date until ctx ends.
func (in *Inventory) Run(ctx context.Context) error {
	for {
		in.refresh(ctx)
		select {
		case <-cadence.Next(refreshEvery):
		case <-ctx.Done():
			return nil
		}
	}
}

func (in *Inventory) refresh(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	old, next := cmp.Or(in.Current(), &Snapshot{}), &Snapshot{map[peer.EngineID]uint64{}, map[uint64]*engine.DocumentList{}}
	for hash, engines := range byHash(in.Peers()) {
		list := old.lists[hash]
		if list == nil { // A random engine is queried, so that the next refresh is unlikely to fail at the same one.
			if l, err := in.Fetch(ctx, engines[rand.IntN(len(engines))]); err == nil && l.Hash() == hash {
				list = l
			}
		}
		for _, id := range engines {
			if list != nil {
				next.hashes[id], next.lists[hash] = hash, list
			} else if previous, ok := old.hashes[id]; ok { // Keep the engine's previous list until the new one has been fetched.
				next.hashes[id], next.lists[previous] = previous, old.lists[previous]
			}
		}
	}
	if !maps.Equal(old.hashes, next.hashes) {
		in.current.Store(next)
	}
}

// byHash groups the engines of running nodes by their lists.
func byHash(peers []peer.Peer) map[uint64][]peer.EngineID {
	out := map[uint64][]peer.EngineID{}
	for _, p := range peers {
		for _, e := range p.Load.Engines {
			if e.ListHash != 0 && (p.Status == peer.StatusAlive || p.Status == peer.StatusSuspect) {
				out[e.ListHash] = append(out[e.ListHash], peer.MakeEngineID(p.ID, e.Name))
			}
		}
	}
	return out
}

// Nodes returns the sorted nodes that have an engine with a list.
func (s *Snapshot) Nodes() (out []peer.ID) {
	for id := range cmp.Or(s, &Snapshot{}).hashes {
		out = append(out, id.Node())
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// Document is what the engines' lists say about one document.
type Document struct {
	Name               string // as its engines spell it
	Title, Description string
	Versions           []string // several while the engines differ
	Error              string
	FailedOn           peer.ID // one of the nodes that report Error
	DiscardsOn         peer.ID // one of the nodes that report engine.ListedDocument.Discards
	Refused            string  // what that node reports as engine.ListedDocument.Refused

	Data []Data // only for an app with a script: one for each list that has it
}

// Data is the output of an app's script that a node serves.
type Data struct {
	Node  peer.ID
	At    time.Time // zero if it has none
	Error string
}

// Documents merges the lists by cluster-wide document key.
func (s *Snapshot) Documents(v fsm.View) map[string]Document {
	if s == nil {
		return nil
	}
	type source struct {
		owner *fsm.Application
		hash  uint64
	}
	out, seen, names, owners := map[string]Document{}, map[source]bool{}, document.NamesIn(v), v.Owners()
	for _, id := range slices.Sorted(maps.Keys(s.hashes)) {
		from := source{fsm.OwnerOf(owners, id.Name()), s.hashes[id]}
		if seen[from] {
			continue
		}
		seen[from] = true
		for _, l := range s.lists[from.hash].Documents {
			key := names.Key(from.owner.DocumentKey(l.Key))
			d := out[key]
			d.Name, d.Title, d.Description = l.Key, cmp.Or(d.Title, l.Title), cmp.Or(d.Description, l.Description)
			if l.Version != "" && !slices.Contains(d.Versions, l.Version) {
				d.Versions = append(d.Versions, l.Version)
			}
			if l.Error == l.Refused { // The app still serves.
				l.Error = ""
			}
			if l.Error != "" {
				d.Error, d.FailedOn = l.Error, id.Node()
			}
			if l.Discards && d.Refused == "" {
				d.DiscardsOn, d.Refused = id.Node(), l.Refused
			}
			if v.RefreshTask(l.Key) != nil {
				d.Data = append(d.Data, Data{id.Node(), l.Data, l.Error})
			}
			out[key] = d
		}
	}
	return out
}

// Serving returns the engines that list a document under the given key. An engine's value is false if it has an error, and no version
// for new users.
func (s *Snapshot) Serving(key string) map[peer.EngineID]bool {
	out := map[peer.EngineID]bool{}
	for id, hash := range cmp.Or(s, &Snapshot{}).hashes {
		list := s.lists[hash].Documents
		if i, ok := slices.BinarySearchFunc(list, key, func(d engine.ListedDocument, k string) int { return cmp.Compare(d.Key, k) }); ok {
			out[id] = list[i].Version != "" || list[i].Error == ""
		}
	}
	return out
}
