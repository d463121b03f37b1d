package fsm

import (
	"testing"
	"time"
)

// TestHourlyState checks that two replicas capture their hourly view at the same revision.
func TestHourlyState(t *testing.T) {
	a, b := newReplica(t), newReplica(t)
	var taken []uint64
	for i := range 50 {
		for _, r := range []*replica{a, b} {
			r.now = r.now.Add(7 * time.Minute)
			r.do(&RenameCluster{Name: "x"})
		}
		v, ok := a.f.TakeHourly()
		w, too := b.f.TakeHourly()
		if ok != too || ok && (v.Revision() != w.Revision() || v.WholeSum() != w.WholeSum()) {
			t.Fatalf("after %d commands one has %v at %d, the other %v at %d", i+1, ok, v.Revision(), too, w.Revision())
		}
		if ok {
			taken = append(taken, v.Revision())
		}
	}
	if len(taken) < 5 || len(taken) > 7 { // 350 minutes
		t.Errorf("taken at %v", taken)
	}
}

func TestChainSum(t *testing.T) {
	r := newReplica(t)
	r.do(&RenameCluster{Name: "x"})
	first := r.f.View()
	r.do(&RenameCluster{Name: "y"})
	if got := r.f.ChainSum(1); got == 0 || got != first.ChainSum() || got == r.f.ChainSum(2) || r.f.ChainSum(3) != 0 {
		t.Errorf("the sums are %x, %x and %x", r.f.ChainSum(1), r.f.ChainSum(2), r.f.ChainSum(3))
	}
	for range len(r.f.sums) {
		r.do(&RenameCluster{Name: "x"})
	}
	if got := r.f.ChainSum(1); got != 0 {
		t.Errorf("a revision long ago has the sum %x", got)
	}
}
