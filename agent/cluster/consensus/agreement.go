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

// All servers come to the same state, or usher has a defect, or a machine's memory has. They find out by
// themselves: each says in its pulse what stands for its state, and compares what the others say.

const compareEvery = time.Second

// Difference is a server whose state is not the same as this one's at the same revision.
type Difference struct {
	Node     peer.ID
	Revision uint64 // at which it was seen first
}

// agreement is what this server knows of it. Safe for concurrent use; its zero value is ready.
type agreement struct {
	mu    sync.Mutex
	whole pulse.Whole
	found map[peer.ID]found
}

// found are the revisions at which a server's state was first seen to differ; zero: it does not.
type found struct{ chain, whole uint64 }

// Differing are the servers whose state differs from this one's, in a fixed order.
func (s *Store) Differing() []Difference {
	a := &s.agreement
	a.mu.Lock()
	defer a.mu.Unlock()
	var out []Difference
	for _, id := range slices.Sorted(maps.Keys(a.found)) {
		if f := a.found[id]; f != (found{}) {
			out = append(out, Difference{id, cmp.Or(f.chain, f.whole)})
		}
	}
	return out
}

// compareStates compares until the store closes.
func (s *Store) compareStates() {
	for {
		select {
		case <-cadence.Next(compareEvery):
		case <-s.stop:
			return
		}
		if v, ok := s.cfg.FSM.TakeHourly(); ok {
			s.agreement.show(pulse.Whole{Revision: v.Revision(), Sum: uint64(v.WholeSum())})
		}
		said := map[peer.ID]pulse.State{}
		for _, id := range s.otherServers() {
			if b, ok := s.pulse.Latest(id); ok {
				said[id] = b.State
			}
		}
		for _, d := range s.agreement.compare(said, s.cfg.FSM.ChainSum) {
			s.log.Error().Str(logs.Peer, string(d.Node)).Uint64(logs.Revision, d.Revision).Msg("the replicated state differs from another server's")
		}
	}
}

// show has the pulse say what the whole state is.
func (a *agreement) show(w pulse.Whole) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.whole = w
}

func (a *agreement) shown() pulse.Whole {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.whole
}

// compare takes what the other servers said last, and returns those that have begun to differ. A server of which
// nothing can be said now stays as it was judged: one that differs is mended by another state alone.
func (a *agreement) compare(said map[peer.ID]pulse.State, chain func(revision uint64) fsm.Sum) []Difference {
	a.mu.Lock()
	defer a.mu.Unlock()
	var out []Difference
	next := map[peer.ID]found{}
	for _, id := range slices.Sorted(maps.Keys(said)) {
		at, before := said[id], a.found[id]
		now := before
		if own := chainSum(chain(at.Revision)); own != 0 && at.Chain != 0 {
			now.chain = since(before.chain, at.Revision, own == at.Chain)
		}
		if a.whole.Revision != 0 && at.Whole.Revision == a.whole.Revision {
			now.whole = since(before.whole, at.Whole.Revision, at.Whole.Sum == a.whole.Sum)
		}
		if before == (found{}) && now != before {
			out = append(out, Difference{id, cmp.Or(now.chain, now.whole)})
		}
		next[id] = now
	}
	a.found = next
	return out
}

// since is the first revision with a difference.
func since(before, revision uint64, same bool) uint64 {
	if same {
		return 0
	}
	return cmp.Or(before, revision)
}

// chainSum is the part that a pulse has room for.
func chainSum(s fsm.Sum) uint32 { return uint32(s >> 32) }
