package door

import (
	"strconv"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/fsm"
)

func TestSeriesOfRemovedRulesDoNotAccumulate(t *testing.T) {
	c := &ruleCounters{CounterVec: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "refused"}, []string{"rule"})}
	series := func() int {
		all := make(chan prometheus.Metric, 2*fsm.MaxRules)
		c.Collect(all)
		return len(all)
	}
	for i := range 2 * fsm.MaxRules {
		c.inc(strconv.Itoa(i % fsm.MaxRules))
	}
	if got := series(); got != fsm.MaxRules {
		t.Errorf("the most rules that a cluster can have left %d series, want %d", got, fsm.MaxRules)
	}
	if c.inc("one more"); series() != 1 {
		t.Errorf("one more name left %d series, want only its own", series())
	}
}
