package placement

import "math/rand/v2"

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
