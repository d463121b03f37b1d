package placement

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm/peer"
)

// Strategy decides which engine takes a new session. Every strategy chooses engines rather than nodes, and respects weights.
//
// To add one, implement this interface, list the type in strategies, and add its name to the values of the setting
// placement.strategy at the unreleased feature level.
type Strategy interface {
	// Name is the value of the setting placement.strategy.
	Name() string
	// Needs returns the information that the strategy requires. Sessions that lack it are placed by LeastLoaded.
	Needs() Needs
	// Score is the number that the strategy ranks by; lower is better.
	Score(sessions int, l Load, weight int) int64
	// Choose returns the indexes in cs of the preferred engine and of a second one to ask as well. cs has two
	// or more candidates, all eligible, each engine once. st belongs to the door, and is locked.
	Choose(cs []Candidate, rng *rand.Rand, st *State) (first, second int)
	// Guess picks an engine if none responded. It must not change the strategy's state. It returns -1 if cs is empty.
	Guess(cs []Candidate, rng *rand.Rand) int
	// Better reports whether the second engine's response beats the preferred engine's. Both engines have accepted the session.
	Better(preferred, second Answer) bool
	// Compare orders engines for display, best first.
	Compare(a, b *Candidate) int
}

// strategies returns all strategies. The first is the default.
func strategies() []Strategy {
	return []Strategy{LeastLoaded{}, LoadedDocument{}, Random{}, RoundRobin{}, Sessions{}, User{}}
}

// Needs lists the inputs that a strategy uses in addition to the candidates.
type Needs struct {
	User     bool // all sessions of a user go to the same engine
	Document bool // each document has a session of its own
	Usage    bool // measured load is used, and saturated engines are a last resort
}

// State is what a door remembers for the strategies. The zero value is ready. It is not safe for
// concurrent use; a door keeps one under its lock.
type State struct {
	credit map[peer.EngineID]int64 // each engine's credit in RoundRobin; see State.next
}

// ParseStrategy finds a strategy by its name; "" is the default.
func ParseStrategy(name string) (Strategy, error) {
	all := strategies()
	if name == "" {
		return all[0], nil
	}
	names := make([]string, len(all))
	for i, s := range all {
		if names[i] = s.Name(); names[i] == name {
			return s, nil
		}
	}
	last := len(names) - 1
	return nil, fmt.Errorf("strategy %q: use %s or %s", name, strings.Join(names[:last], ", "), names[last])
}

// For returns the strategy to use for one session. This is s, or the default if s needs a user or a document that the session
// lacks.
func For(s Strategy, user, document string) Strategy {
	if n := s.Needs(); n.User && user == "" || n.Document && document == "" {
		return LeastLoaded{}
	}
	return s
}

// Choose returns the indexes in cs of the preferred engine and of a second one to ask as well; -1 means
// none. cs must contain only eligible candidates (see Eligible), each engine once.
func Choose(s Strategy, cs []Candidate, rng *rand.Rand, st *State) (first, second int) {
	switch len(cs) {
	case 0:
		return -1, -1
	case 1:
		return 0, -1
	}
	return s.Choose(cs, rng, st)
}

// Answer is a node's response when a door asks whether one of its engines can take a session. Reservations for other doors are
// considered for OK, but are not included in Load.
type Answer struct {
	Engine peer.EngineID
	OK     bool
	Reason Reason // why the engine cannot take the session
	Load   Load
	Weight int
	// Unreported counts the sessions that the door has placed on the engine and that Load does not include.
	Unreported int
	Starting   bool // the engine is in its slow start; see Candidate.Starting
	// Loaded and Free are filled in by the door, for LoadedDocument: Candidate.Loaded, and the free memory by which
	// the engine was chosen.
	Loaded bool
	Free   float64
}

// WithCandidate returns a copy of the answer, completed with what the door already knows about the engine from c, such as its weight.
func (a Answer) WithCandidate(c Candidate) Answer {
	a.Weight, a.Loaded, a.Free = c.Weight, c.Loaded, headroom(&c)
	a.Load.Baseline, a.Starting = c.Load.Baseline, c.Starting
	return a
}

// Better reports whether the second engine's answer b beats the preferred engine's answer a. Refusals never win.
func Better(s Strategy, a, b Answer) bool {
	if !a.OK || !b.OK {
		return b.OK
	}
	if b.Load.Usage.Failures > a.Load.Usage.Failures { // An engine that fails more often is only a fallback; see contenders.
		return false
	}
	if avoids(s, a.Load) != avoids(s, b.Load) { // One engine has become saturated since its last report, so choose the other.
		return avoids(s, a.Load)
	}
	return !b.Starting && s.Better(a, b) // A starting engine is only a fallback too.
}

// Score is the number by which strategy s ranks c; lower is better. It includes unreported sessions.
func Score(s Strategy, c *Candidate) int64 {
	return s.Score(c.Load.Sessions+c.Unreported, c.Load, c.Weight)
}

// Most strategies sample a few engines by weight and rank the sample.

// sampleSize is how many engines are drawn before they are ranked. With a larger sample, more doors would choose the same two engines,
// because all doors use the same old reports. With a sample of two, the reports would have no effect at all (see simulation_test.go).
const sampleSize = 3

// maxSample is the largest sample, which LoadedDocument uses.
const maxSample = 5

// chooseRanked draws sampleSize engines and returns the two best of them.
func chooseRanked(s Strategy, cs []Candidate, rng *rand.Rand) (first, second int) {
	drawn := contenders(cs, sampleSize, rng, func(a, b *Candidate) int { return compareScores(s, a, b) })
	return drawn[0], drawn[1]
}

// contenders draws up to n of cs by weight and returns their indexes, best first.
//
// An engine that is starting, or that fails more than another, looks idle and would win every comparison. It therefore competes only
// if it is drawn first, and otherwise comes last. That limits it to its weight's share of the arrivals, however many doors there are.
func contenders(cs []Candidate, n int, rng *rand.Rand, compare func(a, b *Candidate) int) []int {
	fewest := peer.FailuresConfirmed
	for i := range cs {
		fewest = min(fewest, cs[i].Load.Usage.Failures)
	}
	fails := func(i int) bool { return cs[i].Load.Usage.Failures > fewest }
	drawn := sample(cs, n, rng)
	if len(drawn) == 0 {
		return nil
	}
	admitted := drawn[0]
	// A failing engine gets only half its share, to make up for the users that it got before its failures were noticed.
	if fails(admitted) && rng.IntN(2) == 0 {
		admitted = -1
	}
	limited := func(i int) bool { return i != admitted && (cs[i].Starting || fails(i)) }
	slices.SortStableFunc(drawn, func(a, b int) int {
		if limited(a) && limited(b) { // keep the order of the draw, which respects their weights
			return compareBools(fails(a), fails(b))
		}
		return cmp.Or(compareBools(limited(a), limited(b)), compare(&cs[a], &cs[b]))
	})
	return drawn
}

// powerOfTwo draws two engines by weight and returns the index of the one with the lower known load.
func powerOfTwo(s Strategy, cs []Candidate, rng *rand.Rand) int {
	if len(cs) == 0 {
		return -1
	}
	return contenders(cs, 2, rng, func(a, b *Candidate) int { return compareScores(s, a, b) })[0]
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
		if at == n { // skip this engine, because the n best keys so far are all smaller than its key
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

// Explanation is the evaluation of one engine for a request.
type Explanation struct {
	Engine   peer.EngineID
	NodeName string
	Eligible bool
	Reason   Reason // why the engine cannot take the session
	Sessions int    // including those that this door opened since the report
	Weight   int
	Usage    peer.Usage
	Spare    int   // 1000 minus the load
	Score    int64 // lower is better
	Loaded   bool  // has the document in memory, and memory to spare
}

// Explain lists every engine: first the eligible ones, best first, then the others with the reason. excluded returns why the
// caller rules an engine out, or "". The actual choice is random, so the first engine is only the most likely one.
func Explain(s Strategy, cs []Candidate, excluded func(*Candidate) Reason) []Explanation {
	var eligible []Candidate
	var in, out []Explanation
	all := BaselineOf(cs)
	for _, c := range cs {
		if reason := cmp.Or(excluded(&c), ineligible(c, Request{})); reason != "" {
			c.Load.Baseline = all
			out = append(out, explanation(s, &c, reason))
		} else {
			eligible = append(eligible, c)
		}
	}
	for _, tier := range Tiers(s, eligible) {
		slices.SortStableFunc(tier, func(a, b Candidate) int { return s.Compare(&a, &b) })
		for i := range tier {
			in = append(in, explanation(s, &tier[i], ""))
		}
	}
	slices.SortFunc(out, func(a, b Explanation) int { return cmp.Compare(a.Engine, b.Engine) })
	return append(in, out...)
}

func explanation(s Strategy, c *Candidate, reason Reason) Explanation {
	return Explanation{
		Engine: c.Engine, NodeName: c.NodeName, Eligible: reason == "", Reason: reason, Sessions: c.Load.Sessions + c.Unreported,
		Weight: int(weightOf(c.Weight)), Usage: c.Load.Usage, Score: Score(s, c), Loaded: c.Loaded,
		Spare: 1000 - c.Load.Usage.Permille(),
	}
}
