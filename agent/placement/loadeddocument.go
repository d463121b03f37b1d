package placement

import (
	"cmp"
	"math"
	"math/rand/v2"

	"github.com/ushercluster/usher/fsm/peer"
)

// LoadedDocument chooses an engine that has the document in memory and memory to spare, or else the one with the most free
// memory. See Candidate.Loaded. If all engines that hold the document are saturated, another one loads it: see Tiers.
type LoadedDocument struct{}

// Name implements Strategy.
func (LoadedDocument) Name() string { return "loaded-document" }

// Needs implements Strategy.
func (LoadedDocument) Needs() Needs { return Needs{Document: true, Usage: true} }

// Score implements Strategy.
func (LoadedDocument) Score(sessions int, l Load, weight int) int64 {
	return leastLoadedScore(sessions, l, weight)
}

// Choose implements Strategy. It prefers engines that have the document loaded, least loaded first, and then the engines with the
// most free memory. It ranks only a random sample, because if all doors picked the machine with the most memory, they would fill it
// before the next report.
func (s LoadedDocument) Choose(cs []Candidate, rng *rand.Rand, _ *State) (first, second int) {
	var holders, others []Candidate
	var holderAt, otherAt []int
	for i := range cs {
		if cs[i].Loaded {
			holders, holderAt = append(holders, cs[i]), append(holderAt, i)
		} else {
			others, otherAt = append(others, cs[i]), append(otherAt, i)
		}
	}
	var picked []int
	for _, i := range contenders(holders, maxSample, rng, func(a, b *Candidate) int { return compareScores(s, a, b) }) {
		picked = append(picked, holderAt[i])
	}
	for _, i := range contenders(others, maxSample, rng, compareHeadroom) {
		picked = append(picked, otherAt[i])
	}
	if len(picked) == 0 {
		return -1, -1
	}
	if len(picked) == 1 {
		return picked[0], -1
	}
	return picked[0], picked[1]
}

// Guess implements Strategy.
func (s LoadedDocument) Guess(cs []Candidate, rng *rand.Rand) int {
	first, _ := Choose(s, cs, rng, nil)
	return first
}

// Better implements Strategy.
func (s LoadedDocument) Better(a, b Answer) bool {
	switch {
	case a.Loaded != b.Loaded:
		return b.Loaded
	case !a.Loaded: // neither engine has loaded the document, so prefer the one with more free memory
		return b.Free > a.Free
	}
	return betterScore(s, a, b)
}

// Compare implements Strategy.
func (s LoadedDocument) Compare(a, b *Candidate) int {
	if a.Loaded && b.Loaded {
		return byScore(s, a, b)
	}
	return cmp.Or(compareBools(b.Loaded, a.Loaded), compareHeadroom(a, b))
}

// Loaded reports whether an engine has the document in memory and its machine has more than reserve percent
// of its memory free, after an estimate for the unreported sessions of this door. Unknown memory counts as
// enough. An engine that fails most users gets no preference for its documents.
func Loaded(c *Candidate, reserve int) bool {
	if !c.HoldsDocument || c.Load.Usage.Failures == peer.FailuresConfirmed {
		return false
	}
	return c.Load.MemTotalBytes == 0 || freeMemory(c)*100 > float64(reserve)*float64(c.Load.MemTotalBytes)
}

// minHolderShares limits the estimate for a session to a tenth of the used memory if its document is already loaded. The memory of a
// nearly idle engine holds mostly documents, which another user does not load again.
const minHolderShares = 10

// freeMemory returns the machine's free memory in bytes, minus the average memory per session for each of this door's unreported
// sessions. Without this estimate, a door would send all users to one machine until its next report.
func freeMemory(c *Candidate) float64 {
	free := float64(c.Load.MemFreeBytes)
	used := float64(c.Load.MemTotalBytes) - free
	shares := float64(c.Load.Sessions + 1)
	if c.HoldsDocument {
		shares = max(shares, minHolderShares)
	}
	return free - float64(c.Unreported)*used/shares
}

// compareHeadroom orders by headroom, the most first.
func compareHeadroom(a, b *Candidate) int { return cmp.Compare(headroom(b), headroom(a)) }

// headroom returns a number that ranks the engines that would have to load a document; higher is better. It grows with the free memory.
// For an engine that starts documents on demand, it instead falls with the number of sessions.
func headroom(c *Candidate) float64 {
	if c.OnDemand {
		return -weightedSessions(c)
	}
	return freeMemory(c) * float64(weightOf(c.Weight))
}

// weightedSessions returns the number of sessions with which an engine of DefaultWeight would be equally full.
func weightedSessions(c *Candidate) float64 {
	return float64(c.Load.Sessions+c.Unreported) * DefaultWeight / float64(weightOf(c.Weight))
}

// spreadMargin is how many sessions an engine with the document may have before an idle engine starts the document too.
const spreadMargin = 10

// spreadUsers stops preferring an engine for its loaded document if it has far more sessions than another engine. This applies only to
// engines that start documents on demand. On other engines, loading a document may take minutes and most of the memory.
func spreadUsers(cs []Candidate) {
	fewest := math.Inf(1)
	for i := range cs {
		fewest = min(fewest, weightedSessions(&cs[i]))
	}
	for i := range cs {
		if c := &cs[i]; c.OnDemand && weightedSessions(c) >= 2*fewest+spreadMargin {
			c.Loaded = false
		}
	}
}
