package placement

import (
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm/peer"
)

// RoundRobin uses the engines in turn. Each door keeps its own rotation.
type RoundRobin struct{}

// Name implements Strategy.
func (RoundRobin) Name() string { return "round-robin" }

// Needs implements Strategy.
func (RoundRobin) Needs() Needs { return Needs{} }

// Score implements Strategy.
func (RoundRobin) Score(sessions int, l Load, weight int) int64 {
	return leastLoadedScore(sessions, l, weight)
}

// Choose implements Strategy.
func (RoundRobin) Choose(cs []Candidate, _ *rand.Rand, st *State) (first, second int) {
	return st.next(cs)
}

// Guess implements Strategy.
func (s RoundRobin) Guess(cs []Candidate, rng *rand.Rand) int { return powerOfTwo(s, cs, rng) }

// Better implements Strategy.
func (RoundRobin) Better(_, _ Answer) bool { return false }

// Compare implements Strategy.
func (s RoundRobin) Compare(a, b *Candidate) int { return byScore(s, a, b) }

// next is smooth weighted round-robin: every engine's credit grows by its weight, and the one with the most
// credit is chosen and pays the sum of all weights. Heavier engines are chosen more often, but not in a row.
func (st *State) next(cs []Candidate) (first, second int) {
	if st.credit == nil || len(st.credit) > 4*len(cs)+64 {
		st.credit = make(map[peer.EngineID]int64, len(cs))
	}
	var total int64
	for i := range cs {
		w := weightOf(cs[i].Weight)
		total += w
		st.credit[cs[i].Engine] += w
	}
	order := make([]int, len(cs))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int {
		if d := st.credit[cs[b].Engine] - st.credit[cs[a].Engine]; d != 0 {
			return int(max(-1, min(1, d)))
		}
		return strings.Compare(string(cs[a].Engine), string(cs[b].Engine))
	})
	st.credit[cs[order[0]].Engine] -= total
	return order[0], order[1]
}
