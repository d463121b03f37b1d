package placement

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm/peer"
)

// Random picks an engine at random by weight, and a second one in case the first refuses.
type Random struct{}

// Name implements Strategy.
func (Random) Name() string { return "random" }

// Needs implements Strategy.
func (Random) Needs() Needs { return Needs{} }

// Score implements Strategy.
func (Random) Score(sessions int, l Load, weight int) int64 {
	return leastLoadedScore(sessions, l, weight)
}

// Choose implements Strategy.
func (Random) Choose(cs []Candidate, rng *rand.Rand, _ *State) (first, second int) {
	drawn := sample(cs, 2, rng)
	return drawn[0], drawn[1]
}

// Guess implements Strategy.
func (s Random) Guess(cs []Candidate, rng *rand.Rand) int { return powerOfTwo(s, cs, rng) }

// Better implements Strategy.
func (Random) Better(_, _ Answer) bool { return false }

// Compare implements Strategy.
func (s Random) Compare(a, b *Candidate) int { return byScore(s, a, b) }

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
	if st.credit == nil || len(st.credit) > 4*len(cs)+64 { // start over, so that removed engines do not accumulate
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

// Sessions takes the engine with the fewest sessions relative to its weight.
type Sessions struct{}

// Name implements Strategy.
func (Sessions) Name() string { return "sessions" }

// Needs implements Strategy.
func (Sessions) Needs() Needs { return Needs{} }

// Score implements Strategy.
func (Sessions) Score(sessions int, _ Load, weight int) int64 {
	return int64(sessions+1) * 1_000_000 / weightOf(weight)
}

// Choose implements Strategy.
func (s Sessions) Choose(cs []Candidate, rng *rand.Rand, _ *State) (first, second int) {
	return chooseRanked(s, cs, rng)
}

// Guess implements Strategy.
func (s Sessions) Guess(cs []Candidate, rng *rand.Rand) int { return powerOfTwo(s, cs, rng) }

// Better implements Strategy.
func (s Sessions) Better(a, b Answer) bool { return betterScore(s, a, b) }

// Compare implements Strategy.
func (s Sessions) Compare(a, b *Candidate) int { return byScore(s, a, b) }

// User always chooses the same engine for a user. The caller sorts the candidates for the user with Rendezvous, and the first one
// is chosen.
type User struct{}

// Name implements Strategy.
func (User) Name() string { return "user" }

// Needs implements Strategy.
func (User) Needs() Needs { return Needs{User: true} }

// Score implements Strategy.
func (User) Score(sessions int, l Load, weight int) int64 {
	return leastLoadedScore(sessions, l, weight)
}

// Choose implements Strategy.
func (User) Choose(_ []Candidate, _ *rand.Rand, _ *State) (first, second int) { return 0, 1 }

// Guess implements Strategy.
func (User) Guess(cs []Candidate, _ *rand.Rand) int {
	if len(cs) == 0 {
		return -1
	}
	return 0
}

// Better implements Strategy.
func (User) Better(_, _ Answer) bool { return false }

// Compare implements Strategy.
func (User) Compare(_, _ *Candidate) int { return 0 } // they are in order already

// Rendezvous orders candidates for a key so that all doors agree, and few keys move when an engine is added or
// removed: weighted rendezvous hashing (Thaler and Ravishankar 1998; weights as in Schindelhauer and Schomaker
// 2005).
func Rendezvous(key []byte, cs []Candidate) {
	score := func(c Candidate) float64 {
		sum := sha256.Sum256(append(key[:len(key):len(key)], c.Identity()...))
		// Uniform in (0, 1), so that the logarithm is finite and not 0.
		u := (float64(binary.BigEndian.Uint64(sum[:])>>11) + 0.5) / (1 << 53)
		return -float64(max(1, c.Weight)) / math.Log(u)
	}
	slices.SortFunc(cs, func(a, b Candidate) int {
		return cmp.Or(cmp.Compare(score(b), score(a)), bytes.Compare([]byte(a.Engine), []byte(b.Engine)))
	})
}
