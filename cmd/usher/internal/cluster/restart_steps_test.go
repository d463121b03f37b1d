package cluster

import (
	"slices"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// stepCase is a cluster in which a step must name exactly the objects in want. All its other objects are near misses.
type stepCase struct {
	id    string
	facts facts
	want  []string
}

func TestEachUpgradeStepNamesWhatItConcernsAndNoNearMiss(t *testing.T) {
	cases := []stepCase{
		{"slow_start", facts{settings: []api.Setting{
			{Key: "placement.slow_start", Source: api.SourceDefault}, {Key: "placement.strategy", Source: api.SourceDefault},
		}}, []string{"placement.slow_start"}},
		{"slow_start", facts{settings: []api.Setting{{Key: "placement.slow_start", Value: "30s", Source: api.SourceCluster}}}, nil},
	}
	for _, tt := range cases {
		steps := upgradeSteps(tt.facts)
		i := slices.IndexFunc(steps, func(s upgradeStep) bool { return s.ID == tt.id })
		if i < 0 {
			t.Errorf("there is no step %s", tt.id)
		} else if got := steps[i].names(); !slices.Equal(got, tt.want) {
			t.Errorf("step %s names %q, want %q", tt.id, got, tt.want)
		}
	}

	for _, s := range upgradeSteps(facts{}) {
		if !slices.ContainsFunc(cases, func(tt stepCase) bool { return tt.id == s.ID && len(tt.want) > 0 }) {
			t.Errorf("step %s has no case that it names", s.ID)
		}
		if len(s.names()) > 0 {
			t.Errorf("step %s names %q in an empty cluster, want nothing", s.ID, s.names())
		}
	}
}

func TestUpgradeStepsLeadToThisRelease(t *testing.T) {
	if stepsLevel != fsm.FeatureLevel {
		t.Errorf("upgradeSteps leads to level %d; replace its rows with those for level %d", stepsLevel, fsm.FeatureLevel)
	}
}
