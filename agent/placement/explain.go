package placement

import (
	"cmp"
	"slices"

	"github.com/ushercluster/usher/fsm/peer"
)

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
		Spare: 1000 - max(c.Load.Usage.Permille(), c.Load.CPUPermille, c.Load.Permille), // older agents report no usage
	}
}
