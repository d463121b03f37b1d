package placement

import (
	"testing"

	"github.com/ushercluster/usher/fsm/peer"
)

func TestReloadLeavesOnlyForAClearlyBetterEngine(t *testing.T) {
	busy := func(sustained, now int) peer.Usage {
		return peer.Usage{Signal: peer.SignalRequests, Work: peer.Work{Sustained: sustained, Busy: now}}
	}
	saturated, failing, suspected, hotMachine := busy(0, 0), busy(0, 0), busy(0, 0), busy(0, 0)
	saturated.Saturated, failing.Failures, suspected.Failures, hotMachine.Pressure = true, peer.FailuresConfirmed, peer.FailuresSuspected, 1000
	queue := func(waiting int) peer.Usage {
		return peer.Usage{Signal: peer.SignalRequests, Work: peer.Work{Queue: 1000 * waiting}}
	}

	for name, c := range map[string]struct {
		from, to peer.Usage
		want     Reason
	}{
		"overloaded":                  {busy(700, 0), busy(525, 525), Overloaded},
		"busy only for a moment":      {busy(699, 1000), busy(0, 0), ""},
		"the other is nearly as busy": {busy(700, 700), busy(526, 0), ""},
		"the other has just filled":   {busy(1000, 1000), busy(100, 800), ""},
		"the other is not measured":   {busy(1000, 1000), peer.Usage{}, ""},
		"the other is saturated":      {busy(1000, 1000), saturated, ""},
		"the other may be failing":    {busy(1000, 1000), suspected, ""},
		"its machine is busy":         {hotMachine, busy(0, 0), ""},
		"the other's machine is busy": {busy(1000, 1000), hotMachine, Overloaded},
		"three users wait for long":   {queue(3), queue(2), Overloaded},
		"two do":                      {queue(2), queue(0), ""},
		"three do on both":            {queue(9), queue(3), ""},
		"saturated":                   {saturated, busy(900, 900), Overloaded},
		"both are saturated":          {saturated, saturated, ""},
		"failing":                     {failing, busy(900, 900), Failing},
		"one user fails":              {suspected, busy(0, 0), ""},
		"both are failing":            {failing, failing, ""},
	} {
		got, targets := Relief(c.from, []Candidate{{Engine: "n/other", Load: Load{Usage: c.to}}})
		if len(targets) == 0 {
			got = ""
		}
		if got != c.want {
			t.Errorf("%s: the user leaves for the reason %q, want %q", name, got, c.want)
		}
	}
}
