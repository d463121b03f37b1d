package door

import (
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/fsm"
)

// ruleCounters counts by the name of a rule. It is safe for concurrent use.
type ruleCounters struct {
	*prometheus.CounterVec

	mu    sync.Mutex
	names map[string]bool
}

// inc counts one event. The door does not learn of removed rules, so it starts over once it has more names than a cluster has rules.
func (c *ruleCounters) inc(rule string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.names == nil || !c.names[rule] && len(c.names) >= fsm.MaxRules {
		c.names = map[string]bool{}
		c.Reset()
	}
	c.names[rule] = true
	c.WithLabelValues(rule).Inc()
}
