package consensus

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus/pulse"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// All nodes reach the same state unless usher has a bug or a machine's memory is faulty. To detect a divergence, each node sends
// checksums of its state in its pulse, and compares them with the other nodes' at this interval.

const compareEvery = time.Second

// Difference identifies a node whose state differs from this node's at the same revision.
type Difference struct {
	Node     peer.ID
	Revision uint64 // the revision at which the difference was first seen
}

// agreement tracks which nodes' states differ from this node's. Its goroutine compares the checksums. It only reports a difference,
// because it cannot know which state is right.
type agreement struct {
	local *replica
	hub   *pulse.Hub

	mu         sync.Mutex
	whole      pulse.Whole
	divergence map[peer.ID]divergence
}

// divergence holds the revisions at which a node's chain checksum and whole-state checksum first differed, or zero if they match.
type divergence struct{ chain, whole uint64 }

// Differing returns the nodes whose state differs from this node's, sorted by ID.
func (a *agreement) Differing() []Difference {
	a.mu.Lock()
	defer a.mu.Unlock()
	var out []Difference
	for _, id := range slices.Sorted(maps.Keys(a.divergence)) {
		if f := a.divergence[id]; f != (divergence{}) {
			out = append(out, Difference{id, cmp.Or(f.chain, f.whole)})
		}
	}
	return out
}

// run periodically compares state checksums with the other nodes until the store closes.
func (a *agreement) run() {
	for {
		select {
		case <-cadence.Next(compareEvery):
		case <-a.local.life.stop:
			return
		}

		if v, ok := a.local.state.TakeHourly(); ok {
			// Other nodes compare every checksum that has a revision, so an unknown one must not be sent.
			if sum := v.WholeSum(); sum != 0 {
				a.setWhole(pulse.Whole{Revision: v.Revision(), Sum: uint64(sum)})
			}
		}

		reported := map[peer.ID]pulse.State{}
		for _, id := range a.local.otherMembers() {
			if b, ok := a.hub.Latest(id); ok {
				reported[id] = b.State
			}
		}
		for _, d := range a.compare(reported, a.local.state.ChainSum) {
			a.local.log.Error().Str(logs.Peer, string(d.Node)).Uint64(logs.Revision, d.Revision).
				Msg("the replicated state differs from another node's")
		}
	}
}

// setWhole sets the whole-state checksum that the pulse sends.
func (a *agreement) setWhole(w pulse.Whole) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.whole = w
}

func (a *agreement) wholeSum() pulse.Whole {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.whole
}

// compare checks the latest checksums of the other nodes and returns the nodes that newly differ. If a node cannot be compared now,
// its previous result stands, because only replacing its state can fix a divergence.
func (a *agreement) compare(reported map[peer.ID]pulse.State, chain func(revision uint64) fsm.Sum) []Difference {
	a.mu.Lock()
	defer a.mu.Unlock()
	var out []Difference
	next := map[peer.ID]divergence{}
	for _, id := range slices.Sorted(maps.Keys(reported)) {
		at, before := reported[id], a.divergence[id]
		now := before
		// A checksum of 0 is unknown: this node has none for that revision, or the other node's version sends none.
		if own := chainSum(chain(at.Revision)); own != 0 && at.Chain != 0 {
			now.chain = firstDivergence(before.chain, at.Revision, own == at.Chain)
		}
		if a.whole.Revision != 0 && at.Whole.Revision == a.whole.Revision {
			now.whole = firstDivergence(before.whole, at.Whole.Revision, at.Whole.Sum == a.whole.Sum)
		}
		if before == (divergence{}) && now != before {
			out = append(out, Difference{id, cmp.Or(now.chain, now.whole)})
		}
		next[id] = now
	}
	a.divergence = next
	return out
}

// firstDivergence returns the revision since which two nodes' checksums have differed, or 0 if they are the same now. before is the
// previous result, and revision is that of the current comparison.
func firstDivergence(before, revision uint64, same bool) uint64 {
	if same {
		return 0
	}
	return cmp.Or(before, revision)
}

// chainSum returns the upper half of s, which is all that fits in a pulse frame.
func chainSum(s fsm.Sum) uint32 { return uint32(s >> 32) }
