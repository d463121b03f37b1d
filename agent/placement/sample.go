package placement

import (
	"cmp"
	"math/rand/v2"
	"slices"
)

// Most strategies sample a few engines by weight and rank the sample.

// sampleSize is how many engines are drawn before they are ranked. With more, more doors choose the
// same two, because all use the same old reports; with two, reports would have no effect at all
// (simulation_test.go).
const sampleSize = 3

// maxSample is the largest sample, which LoadedDocument uses.
const maxSample = 5

// chooseRanked draws sampleSize engines and returns the two best of them.
func chooseRanked(s Strategy, cs []Candidate, rng *rand.Rand) (first, second int) {
	drawn := sample(cs, sampleSize, rng)
	slices.SortStableFunc(drawn, func(a, b int) int { return compareScores(s, &cs[a], &cs[b]) })
	return drawn[0], drawn[1]
}

// powerOfTwo draws two engines by weight and returns the index of the one with the lower known load.
func powerOfTwo(s Strategy, cs []Candidate, rng *rand.Rand) int {
	drawn := sample(cs, 2, rng)
	switch {
	case len(drawn) == 0:
		return -1
	case len(drawn) == 2 && compareScores(s, &cs[drawn[1]], &cs[drawn[0]]) < 0:
		return drawn[1]
	}
	return drawn[0]
}

// compareScores ranks two candidates; among equals, one that has the document in memory comes first.
func compareScores(s Strategy, a, b *Candidate) int {
	return cmp.Or(cmp.Compare(Score(s, a), Score(s, b)), compareBools(b.HoldsDocument, a.HoldsDocument))
}

// betterScore reports whether b's answer has the lower score.
func betterScore(s Strategy, a, b Answer) bool {
	return s.Score(b.Load.Sessions+b.Unreported, b.Load, b.Weight) < s.Score(a.Load.Sessions+a.Unreported, a.Load, a.Weight)
}

// byScore orders engines for display.
func byScore(s Strategy, a, b *Candidate) int {
	return cmp.Or(cmp.Compare(Score(s, a), Score(s, b)), cmp.Compare(a.Engine, b.Engine))
}

// sample draws up to n indexes of cs without replacement, by weight and in the
// order drawn: the smallest of exponential variates with the weights as rates
// (Efraimidis and Spirakis 2006, "Weighted random sampling with a reservoir").
func sample(cs []Candidate, n int, rng *rand.Rand) []int {
	type draw struct {
		key   float64
		index int
	}
	var best [maxSample]draw // sorted by key
	n = min(n, len(cs), maxSample)
	for i := range cs {
		d := draw{rng.ExpFloat64() / float64(weightOf(cs[i].Weight)), i}
		have := min(i, n)
		at := have
		for at > 0 && best[at-1].key > d.key {
			at--
		}
		if at == n {
			continue
		}
		copy(best[at+1:min(have+1, n)], best[at:have])
		best[at] = d
	}
	out := make([]int, n)
	for i := range out {
		out[i] = best[i].index
	}
	return out
}
