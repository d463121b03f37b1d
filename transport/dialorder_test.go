package transport

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestDialsStartByUrgencyWithinTheLimits(t *testing.T) {
	at := func(u urgency, addr string, ms int) *turn {
		return &turn{urgency: u, addr: addr, since: time.UnixMilli(int64(ms))}
	}
	for name, tc := range map[string]struct {
		waiting []*turn
		now     inProgress
		want    int
	}{
		"empty queue":                           {nil, inProgress{}, -1},
		"the oldest goes first":                 {[]*turn{at(prompt, "", 20), at(prompt, "", 10)}, inProgress{}, 1},
		"urgent dials go first":                 {[]*turn{at(prompt, "", 10), at(urgent, "", 9000)}, inProgress{}, 1},
		"gossip lets others pass":               {[]*turn{at(patient, "", 10), at(prompt, "", 400)}, inProgress{}, 1},
		"gossip does not starve":                {[]*turn{at(patient, "", 10), at(prompt, "", 600)}, inProgress{}, 0},
		"some slots are reserved":               {[]*turn{at(prompt, "", 10)}, inProgress{handshakes: maxHandshaking - keptForUrgent}, -1},
		"urgent dials use reserved slots":       {[]*turn{at(prompt, "", 10), at(urgent, "", 20)}, inProgress{handshakes: maxHandshaking - 1}, 1},
		"all slots are taken":                   {[]*turn{at(urgent, "", 10)}, inProgress{handshakes: maxHandshaking}, -1},
		"an address is at its limit":            {[]*turn{at(prompt, "a", 10)}, inProgress{dials: map[string]int{"a": maxSameAddress}}, -1},
		"other addresses are unaffected":        {[]*turn{at(prompt, "a", 10), at(prompt, "b", 20)}, inProgress{dials: map[string]int{"a": maxSameAddress}}, 1},
		"handshakes are unaffected":             {[]*turn{at(prompt, "", 10)}, inProgress{dials: map[string]int{"a": 1000}}, 0},
		"urgent dials ignore that limit":        {[]*turn{at(urgent, "a", 10)}, inProgress{dials: map[string]int{"a": maxSameAddress}}, 0},
		"connecting needs no handshake slot":    {[]*turn{at(prompt, "a", 10)}, inProgress{handshakes: maxHandshaking}, 0},
		"a blocked dial delays no other":        {[]*turn{at(urgent, "", 10), at(prompt, "a", 20)}, inProgress{handshakes: maxHandshaking}, 1},
		"one protocol's queue is not another's": {[]*turn{at(patient, "a", 10), at(patient, "", 20)}, inProgress{dials: map[string]int{"a": 2}}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			if got := nextTurn(tc.waiting, tc.now); got != tc.want {
				t.Errorf("nextTurn = %d, want %d", got, tc.want)
			}
		})
	}
}

func TestConcurrentDialsToOneAddressAreLimited(t *testing.T) {
	for name, tc := range map[string]struct {
		urgency       urgency
		atOnce        int
		firstBypasses bool
	}{
		"sessions in another site":  {distant, maxSameAddress + maxDistant, true},
		"sessions in the same site": {nearby, maxSameAddress + maxNearby, false},
		"other protocols":           {prompt, maxSameAddress, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var o dialOrder
				for dials, want := range map[int]time.Duration{
					tc.atOnce: time.Second, tc.atOnce + 1: 2 * time.Second, 3 * tc.atOnce: 3 * time.Second,
				} {
					if took := dialForASecondEach(t, &o, tc.urgency, dials); took != want {
						t.Errorf("%d dials of a second each took %s, want %s", dials, took, want)
					}
				}
				if first, _ := o.await(t.Context(), tc.urgency, "a"); first.extra != tc.firstBypasses {
					t.Errorf("a single dial bypasses the handshake limit: %t, want %t", first.extra, tc.firstBypasses)
				}
			})
		})
	}
}

func TestHangingDialsToAnotherSiteDoNotDelayDialsWithinSite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var o dialOrder
		for range maxDistant {
			_, err := o.await(t.Context(), distant, "hung")
			testkit.OK(t, err)
		}
		if took := dialForASecondEach(t, &o, nearby, maxSameAddress+maxNearby); took != time.Second {
			t.Errorf("dials of a second each took %s, want 1s", took)
		}
	})
}

// dialForASecondEach starts n dials to one address and returns the fake time until the last one has ended.
func dialForASecondEach(t *testing.T, o *dialOrder, u urgency, n int) time.Duration {
	var wg sync.WaitGroup
	began := time.Now()
	for range n {
		wg.Go(func() {
			turn, _ := o.await(t.Context(), u, "a")
			<-time.After(time.Second)
			o.end(turn)
		})
	}
	wg.Wait()
	return time.Since(began)
}

func TestDialPriorityDependsOnProtocolAndOnWhetherNodesVote(t *testing.T) {
	for _, tc := range []struct {
		proto  Proto
		voters bool
		want   urgency
	}{
		{ProtoRaft, true, urgent}, {ProtoPulse, true, urgent}, {ProtoRaft, false, prompt}, {ProtoPulse, false, prompt},
		{ProtoSession, true, nearby}, {ProtoTrunk, true, nearby}, {ProtoAPI, true, prompt}, {ProtoJoin, false, prompt},
		{ProtoGossip, true, patient}, {ProtoGossipStream, true, patient},
	} {
		if got := urgencyOf(tc.proto, tc.voters); got != tc.want {
			t.Errorf("urgencyOf(%s, voters: %t) = %d, want %d", tc.proto, tc.voters, got, tc.want)
		}
	}
}

func TestDialBackoffDoublesUpToItsLimit(t *testing.T) {
	for _, tc := range []struct {
		failures int
		chance   float64
		want     time.Duration
	}{
		{0, 1, 0}, {1, 1, 0}, {2, 1, firstBackoff}, {2, 0, firstBackoff / 2}, {3, 1, 2 * firstBackoff}, {4, 0.5, 3 * firstBackoff},
		{7, 1, maxBackoff}, {1_000_000, 1, maxBackoff}, {1_000_000, 0, maxBackoff / 2},
	} {
		if got := backoffAfter(tc.failures, tc.chance); got != tc.want {
			t.Errorf("backoffAfter(%d, %v) = %v, want %v", tc.failures, tc.chance, got, tc.want)
		}
	}
}
