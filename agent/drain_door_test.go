package agent

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestDoorDrainKeepsItsDeadlineUntilAnOperatorChangesIt(t *testing.T) {
	var d doorDrain
	now := time.Unix(1e9, 0)
	for i, step := range []struct {
		name string
		row  fsm.Node
		want time.Duration
	}{
		{"a drain with a deadline", fsm.Node{State: peer.StateDraining, StateUntil: fsm.StampOf(now.Add(time.Hour))}, time.Hour},
		{"a replacement", fsm.Node{State: peer.StateStandby, StateReason: fsm.ReasonDrained}, time.Hour},
		{"another drain", fsm.Node{State: peer.StateDraining}, 5 * time.Minute},
		{"an activation", fsm.Node{State: peer.StateActive}, 0},
	} {
		step.row.Modified = uint64(i + 1)
		d.advance(&step.row, true, 0, now)
		if got := d.wait(1, now); got != step.want {
			t.Errorf("after %s, the drain waits for %v, want %v", step.name, got, step.want)
		}
	}
}
