package placement

import (
	"testing"

	"github.com/ushercluster/usher/fsm/peer"
)

func TestSharedEngineIsAssumedToHaveTheAverageCPUUse(t *testing.T) {
	withCPU := func(permille int) Candidate {
		return Candidate{Load: Load{Sessions: 10, CPUPermille: permille, Usage: peer.Usage{Signal: peer.SignalCPU, Pressure: permille}}}
	}
	shared := withCPU(0)
	shared.Shared = true

	s := LeastLoaded{}
	tier := Tiers(s, []Candidate{withCPU(550), shared, withCPU(650), withCPU(750)})[0]
	score := func(i int) int64 { return s.Score(10, tier[i].Load, DefaultWeight) }
	if score(1) != score(2) || score(0) >= score(1) {
		t.Errorf("the shared engine scores %d, want the %d of a node at 65%%, which is worse than %d at 55%%", score(1), score(2), score(0))
	}
}
