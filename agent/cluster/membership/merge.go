package membership

import (
	"cmp"
	"slices"
	"sort"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// retention is how long a node that failed or left is remembered after memberlist
// has forgotten it.
const retention = 24 * time.Hour

// minSuspicion is how long a node must be suspect before we report it as failed. A node that
// was partitioned believes that all others failed and gossips that when it is back; the live
// ones need some tenths of a second to refute it. Nodes that really fail are suspect for
// longer than this.
const minSuspicion = time.Second

// smallSuspicion is how long memberlist suspects a node in a cluster that has too few nodes to confirm a suspicion twice, which is one of
// up to smallCluster nodes.
const (
	smallSuspicion = 4 * probeInterval
	smallCluster   = 3
)

// merge builds the next list of peers from the last one and memberlist's current view:
// one entry per node, the highest boot wins, and a node that is no longer seen has
// failed, unless it had left. loads returns the last report of one boot.
func merge(last, seen []peer.Peer, loads func(peer.ID, uint64) peer.Load, now time.Time) []peer.Peer {
	all := markMissing(last)
	for _, p := range seen {
		if i, known := indexOf(all, p.ID); !known {
			all = slices.Insert(all, i, p)
		} else if p.Boot >= all[i].Boot {
			all[i] = p
		}
	}

	nodes := 0
	for _, p := range all {
		if p.Status != peer.StatusLeft {
			nodes++
		}
	}

	for i := range all {
		p := &all[i]
		p.Since = now
		if old, ok := findPeer(last, p.ID); ok && old.Boot == p.Boot {
			p.Status = smoothedStatus(old, p.Status, nodes, now)
			if old.Status == p.Status {
				p.Since = old.Since
			}
		}
		p.Load = loads(p.ID, p.Boot)
	}

	return slices.DeleteFunc(all, func(p peer.Peer) bool {
		gone := p.Status == peer.StatusFailed || p.Status == peer.StatusLeft
		return gone && now.Sub(p.Since) >= retention
	})
}

// smoothedStatus returns the status to publish for a peer, given gossip's current one and the cluster's size. It keeps a failed
// peer suspect for minSuspicion.
func smoothedStatus(old peer.Peer, is peer.Status, nodes int, now time.Time) peer.Status {
	fresh := old.Status == peer.StatusAlive || old.Status == peer.StatusSuspect && now.Sub(old.Since) < minSuspicion
	if is == peer.StatusFailed && fresh {
		return peer.StatusSuspect
	}

	// For about a minute after a restart, memberlist counts the earlier boot as a further node. In a small cluster, it then waits three
	// times as long, for a confirmation that cannot come.
	isOverdue := old.Status == peer.StatusFailed || old.Status == peer.StatusSuspect && now.Sub(old.Since) >= smallSuspicion
	if is == peer.StatusSuspect && isOverdue && nodes <= smallCluster {
		return peer.StatusFailed
	}
	return is
}

// keepSuspect undoes the step from suspect to failed in next for the peers that are only delayed.
func keepSuspect(last, next []peer.Peer, delayed func(peer.ID) bool) {
	for i, p := range next {
		if p.Status != peer.StatusFailed {
			continue
		}
		if old, _ := findPeer(last, p.ID); old.Status == peer.StatusSuspect && delayed(p.ID) {
			next[i].Status, next[i].Since = old.Status, old.Since
		}
	}
}

// markMissing returns a copy of last in which every peer that has not left is marked as failed.
func markMissing(last []peer.Peer) []peer.Peer {
	faded := slices.Clone(last)
	for i := range faded {
		if faded[i].Status != peer.StatusLeft {
			faded[i].Status = peer.StatusFailed
		}
	}
	return faded
}

// indexOf returns where a node is, or would be, in a sorted list. Unlike slices.BinarySearchFunc, it copies no entry, which is large.
func indexOf(peers []peer.Peer, id peer.ID) (int, bool) {
	return sort.Find(len(peers), func(i int) int { return cmp.Compare(id, peers[i].ID) })
}

// findPeer looks a node up in a sorted list.
func findPeer(peers []peer.Peer, id peer.ID) (peer.Peer, bool) {
	i, ok := indexOf(peers, id)
	if !ok {
		return peer.Peer{}, false
	}
	return peers[i], true
}

// equalPeers reports whether two lists are equal. Loads are compared only by boot and sequence number.
func equalPeers(a, b []peer.Peer) bool {
	return slices.EqualFunc(a, b, func(x, y peer.Peer) bool {
		return x.ID == y.ID && x.Boot == y.Boot && x.Status == y.Status && x.Since.Equal(y.Since) &&
			x.Load.Seq == y.Load.Seq && x.Name == y.Name && x.Addr == y.Addr && x.Version == y.Version && x.Class == y.Class
	})
}

// transition is a peer whose boot or status has changed.
type transition struct {
	was, is peer.Peer // was is zero for a new peer
}

// transitions returns the peers whose boot or status differs between last and next.
func transitions(last, next []peer.Peer) []transition {
	var changes []transition
	for _, p := range next {
		old, _ := findPeer(last, p.ID)
		if old.Boot != p.Boot || old.Status != p.Status {
			changes = append(changes, transition{old, p})
		}
	}
	return changes
}

// stale reports whether the connection to the peer should be checked: it may hang
// although the network has recovered, or its other end is gone.
func (t transition) stale() bool {
	return t.is.Status == peer.StatusSuspect || t.is.Status == peer.StatusFailed || t.was.Status == peer.StatusFailed
}
