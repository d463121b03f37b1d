package placement

import (
	"math"
	"math/rand/v2"
	"slices"

	"github.com/ushercluster/usher/fsm/peer"
)

// LeastLoaded is the default strategy. It draws three engines by weight, and prefers the one with the lowest expected load once its
// newest sessions become active.
type LeastLoaded struct{}

// Name implements Strategy.
func (LeastLoaded) Name() string { return "least-loaded" }

// Needs implements Strategy.
func (LeastLoaded) Needs() Needs { return Needs{Usage: true} }

// Score implements Strategy.
func (LeastLoaded) Score(sessions int, l Load, weight int) int64 {
	return leastLoadedScore(sessions, l, weight)
}

// Choose implements Strategy.
func (s LeastLoaded) Choose(cs []Candidate, rng *rand.Rand, _ *State) (first, second int) {
	return chooseRanked(s, cs, rng)
}

// Guess implements Strategy.
func (s LeastLoaded) Guess(cs []Candidate, rng *rand.Rand) int { return powerOfTwo(s, cs, rng) }

// Better implements Strategy.
func (s LeastLoaded) Better(a, b Answer) bool { return betterScore(s, a, b) }

// Compare implements Strategy.
func (s LeastLoaded) Compare(a, b *Candidate) int { return byScore(s, a, b) }

// The constants of the score, chosen with the model in waiting_test.go. A load of 1 is an engine that is busy all the time.
const (
	// queueFactor is the load added by each waiting request beyond the first. It is small because queues are short-lived. It is
	// still needed, because it is the only way to distinguish engines that serve many requests at once and are always busy.
	queueFactor = 0.1
	// lookAhead is the number of further sessions with which engines are compared. It keeps users away from a slow engine
	// while that happens to be idle.
	lookAhead = 8
	// minSessionCost spreads a burst of users whose cost is not known yet.
	minSessionCost = 0.01
	// maxSurcharge limits the factor by which minSessionCost rises for an engine with more than its share of the sessions. This
	// surcharge spreads a long burst of users evenly, although the measured load fluctuates. The limit lets a real difference in load
	// prevail.
	maxSurcharge = 1.5
	// lightLoad is the load below which requests do not wait, so that differences are noise.
	lightLoad = 0.1
	// fairShareCost is the score of an engine that has exactly its share of the sessions.
	fairShareCost = 0.02
	// fewSessions is added to both an engine's sessions and its fair share, so that a small difference does not yield a large ratio.
	fewSessions = 5
)

// leastLoadedScore rates an engine; lower is better. sessions includes those that l does not count yet.
//
// The score has two terms. The first is the square of the expected load, because waits grow faster than the load. The second is
// the fourth power of the engine's sessions relative to its share. That term alone decides among lightly loaded engines. It is
// negligible under load until an engine holds about twice its share, so weights still matter.
func leastLoadedScore(sessions int, l Load, weight int) int64 {
	share := float64(weightOf(weight)) / DefaultWeight
	crowding := math.Pow((float64(sessions+1)/share+fewSessions)/(l.Baseline.Sessions+fewSessions), 4)
	score := fairShareCost * crowding
	if u := l.Usage; !l.Baseline.Unmeasured {
		requests := fraction(u.Busy) + queueFactor*fraction(u.Queue)/share
		cost, fresh := fraction(u.SessionCost), fraction(u.Fresh)+float64(sessions-l.Sessions)
		assumed := minSessionCost * min(max(crowding, 1), maxSurcharge)
		allowance := lookAhead*cost + fresh*max(cost, l.Baseline.SessionCost, assumed)/share
		score += math.Pow(max(0, math.Hypot(requests, fraction(max(u.Pressure, l.Baseline.CPU)))+allowance-lightLoad), 2)
	}
	return int64(min(math.Round(score*1e6), 1<<53))
}

func fraction(permille int) float64 { return float64(permille) / 1000 }

// Baseline describes the engines among which a door chooses. Each of them is scored against it.
type Baseline struct {
	Sessions    float64 // the average sessions per engine of DefaultWeight, if each engine had one more
	SessionCost float64 // the engines' median, which is also assumed for an engine that is too idle to measure
	CPU         int     // for a shared engine, whose machine no agent measures: the others' average, in permille
	// Unmeasured is set if an engine has no measured usage. It would look idle, so only sessions count.
	Unmeasured bool
}

// BaselineOf returns the baseline of cs.
func BaselineOf(cs []Candidate) Baseline {
	if len(cs) == 0 {
		return Baseline{}
	}
	var b Baseline
	shares, costs := 0.0, make([]int, len(cs))
	for i := range cs {
		c := &cs[i]
		shares += float64(weightOf(c.Weight)) / DefaultWeight
		b.Sessions += float64(c.Load.Sessions + c.Unreported + 1)
		costs[i] = c.Load.Usage.SessionCost
		b.Unmeasured = b.Unmeasured || !c.Load.Usage.Measured()
	}
	slices.Sort(costs)
	b.Sessions, b.SessionCost = b.Sessions/shares, fraction(costs[len(costs)/2])
	return b
}

// averageCPU returns the average CPU use of the machines that have an agent, or 0 if there are none.
func averageCPU(cs []Candidate) int {
	sum, n := 0, 0
	for i := range cs {
		if !cs[i].Shared {
			sum += cs[i].Load.CPUPermille
			n++
		}
	}
	return sum / max(n, 1)
}

// Tiers splits cs into the groups that a door tries one after the other, and sets the baseline in each. For strategies that use
// load, saturated engines come last. Apart from that, the door's own site comes first. No group is empty.
func Tiers(s Strategy, cs []Candidate) [][]Candidate {
	tiers := make([][]Candidate, 4)
	first := firstWorkingTier(s, cs)
	for i := range cs {
		// The groups before first hold only failing engines. They are merged into first, or they would get every user.
		t := max(first, tierOf(s, &cs[i]))
		if tiers[t] == nil {
			tiers[t] = make([]Candidate, 0, len(cs)-i)
		}
		tiers[t] = append(tiers[t], cs[i])
	}
	tiers = slices.DeleteFunc(tiers, func(tier []Candidate) bool { return tier == nil })
	for _, tier := range tiers {
		baseline, cpu := BaselineOf(tier), averageCPU(tier)
		for i := range tier {
			tier[i].Load.Baseline = baseline
			if tier[i].Shared {
				tier[i].Load.Baseline.CPU = cpu
			}
		}
		spreadUsers(tier)
	}
	return tiers
}

// firstWorkingTier returns the position of the first group with an engine that does not fail its users. It returns 0 if there is none,
// or if s ignores load.
func firstWorkingTier(s Strategy, cs []Candidate) int {
	first := -1
	for i := range cs {
		if t := tierOf(s, &cs[i]); s.Needs().Usage && cs[i].Load.Usage.Failures != peer.FailuresConfirmed && (first < 0 || t < first) {
			first = t
		}
	}
	return max(first, 0)
}

// tierOf returns the position of c's group in the order of Tiers: 0 for an engine in the door's own site, 1 for one in another site, and
// 2 or 3 respectively if s uses the engine only as a last resort. The site is ignored if s places sessions by user.
func tierOf(s Strategy, c *Candidate) (tier int) {
	if avoids(s, c.Load) {
		tier = 2
	}
	if c.OtherSite && !s.Needs().User { // the doors of all sites must choose the same engine for a user
		tier++
	}
	return tier
}

// avoids reports whether s uses an engine with that load only as a last resort.
func avoids(s Strategy, l Load) bool { return l.Usage.Saturated && s.Needs().Usage }
