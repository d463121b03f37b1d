package placement

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"math/rand/v2"
	"slices"
)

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
		sum := sha256.Sum256(append(key[:len(key):len(key)], c.Engine...))
		u := (float64(binary.BigEndian.Uint64(sum[:])>>11) + 0.5) / (1 << 53)
		return -float64(max(1, c.Weight)) / math.Log(u)
	}
	slices.SortFunc(cs, func(a, b Candidate) int {
		return cmp.Or(cmp.Compare(score(b), score(a)), bytes.Compare([]byte(a.Engine), []byte(b.Engine)))
	})
}
