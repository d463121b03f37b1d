package clientaddr

import (
	"errors"
	"net/netip"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestCounterEnforcesTotalAndPerAddressLimits(t *testing.T) {
	a, b := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")
	var c Counter
	l := Limits{All: 4, PerAddr: 2}
	for i, step := range []struct {
		addr  netip.Addr
		leave bool
		want  error
	}{
		{a, false, nil}, {a, false, nil}, {a, false, ErrTooManyOfAddress}, {b, false, nil}, {netip.Addr{}, false, nil},
		{netip.Addr{}, false, ErrTooMany}, {b, false, ErrTooMany}, {a, true, nil}, {a, false, nil}, {a, true, nil}, {a, true, nil},
		{b, true, nil}, {netip.Addr{}, true, nil},
	} {
		if step.leave {
			c.Leave(step.addr)
			continue
		}
		if err := c.Enter(step.addr, l); !errors.Is(err, step.want) {
			t.Errorf("step %d: Enter = %v, want %v", i, err, step.want)
		}
	}
	if c.Count() != 0 || len(c.perAddr) != 0 {
		t.Errorf("after all left, the count is %d for %d addresses, want 0", c.Count(), len(c.perAddr))
	}
	for range 100 {
		testkit.OK(t, c.Enter(a, Limits{}))
	}
}
