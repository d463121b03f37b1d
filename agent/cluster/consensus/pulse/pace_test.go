package pulse

import (
	"fmt"
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// BenchmarkGoalThousandNodes measures this package's share of the 20 ms per second that periodic work may take with 1,000 nodes.
func BenchmarkGoalThousandNodes(b *testing.B) {
	const seconds, goal = 100, 2 * time.Millisecond
	h := New(Config{})
	var ids []peer.ID
	for i := range 1000 {
		id := peer.ID(fmt.Sprintf("%016d", i))
		ids, h.links[id], h.beats[id] = append(ids, id), &link{}, Beat{}
	}
	for b.Loop() {
		for range seconds {
			h.forgetOthers(setOf(ids))
			for id := range h.Paces() {
				h.SetSlow(id, false)
			}
		}
	}
	took := b.Elapsed() / time.Duration(b.N*seconds)
	if b.ReportMetric(took.Seconds()*1000, "ms/s"); took > goal {
		b.Errorf("%v per second, want at most %v", took, goal)
	}
}
