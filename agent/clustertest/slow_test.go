package clustertest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/cluster/consensus"
)

// Every round trip takes longer than gossip's probes and the shortest election timeout.
func TestStandbyReplacesNoNodeThatIsOnlySlow(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterLicensedForTwo(t)
		want := states(c.Node(1))
		for _, delay := range []time.Duration{150, 400, 1000, 1500} {
			c.Net.SetDelay(delay * time.Millisecond)
			time.Sleep(consensus.MaxElection)
		}
		for range 120 {
			if time.Sleep(time.Second); states(c.Node(1)) != want || c.Central() == nil {
				t.Fatalf("the states are %s, and there is a central node = %v; want %s, and true", states(c.Node(1)), c.Central() != nil, want)
			}
		}
		c.Net.SetDelay(0)
		c.Settle()
	})
}
