package transport

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestNextTurn(t *testing.T) {
	at := func(u urgency, addr string, ms int) *turn {
		return &turn{urgency: u, addr: addr, since: time.UnixMilli(int64(ms))}
	}
	for name, tc := range map[string]struct {
		waiting []*turn
		now     inProgress
		want    int
	}{
		"nobody waits":                          {nil, inProgress{}, -1},
		"who came first":                        {[]*turn{at(prompt, "", 20), at(prompt, "", 10)}, inProgress{}, 1},
		"an election before all":                {[]*turn{at(prompt, "", 10), at(urgent, "", 9000)}, inProgress{}, 1},
		"gossip lets others pass":               {[]*turn{at(patient, "", 10), at(prompt, "", 400)}, inProgress{}, 1},
		"but not for ever":                      {[]*turn{at(patient, "", 10), at(prompt, "", 600)}, inProgress{}, 0},
		"some places are kept":                  {[]*turn{at(prompt, "", 10)}, inProgress{handshakes: maxHandshaking - keptForUrgent}, -1},
		"for elections":                         {[]*turn{at(prompt, "", 10), at(urgent, "", 20)}, inProgress{handshakes: maxHandshaking - 1}, 1},
		"all are taken":                         {[]*turn{at(urgent, "", 10)}, inProgress{handshakes: maxHandshaking}, -1},
		"an address that does not answer":       {[]*turn{at(prompt, "a", 10)}, inProgress{dials: map[string]int{"a": maxSameAddress}}, -1},
		"keeps nobody from another":             {[]*turn{at(prompt, "a", 10), at(prompt, "b", 20)}, inProgress{dials: map[string]int{"a": maxSameAddress}}, 1},
		"nor from handshakes":                   {[]*turn{at(prompt, "", 10)}, inProgress{dials: map[string]int{"a": 1000}}, 0},
		"a voter is dialled all the same":       {[]*turn{at(urgent, "a", 10)}, inProgress{dials: map[string]int{"a": maxSameAddress}}, 0},
		"to connect waits for no handshake":     {[]*turn{at(prompt, "a", 10)}, inProgress{handshakes: maxHandshaking}, 0},
		"who may not begin holds nobody up":     {[]*turn{at(urgent, "", 10), at(prompt, "a", 20)}, inProgress{handshakes: maxHandshaking}, 1},
		"one protocol's queue is not another's": {[]*turn{at(patient, "a", 10), at(patient, "", 20)}, inProgress{dials: map[string]int{"a": 2}}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			if got := nextTurn(tc.waiting, tc.now); got != tc.want {
				t.Errorf("got %d, want %d", got, tc.want)
			}
		})
	}
}

// Dials beyond maxDistant use the ordinary queue.
func TestDistantDials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var o dialOrder
		for range 2 { // the second round needs the slots of the first
			var wg sync.WaitGroup
			began := time.Now()
			for range maxDistant + 2*maxSameAddress {
				wg.Go(func() {
					turn, _ := o.await(t.Context(), distant, "a")
					<-time.After(time.Second)
					o.end(turn)
				})
			}
			if wg.Wait(); time.Since(began) != 2*time.Second {
				t.Errorf("dials of a second each took %s, want 2s", time.Since(began))
			}
		}
	})
}

func TestUrgency(t *testing.T) {
	for _, tc := range []struct {
		proto  Proto
		voters bool
		want   urgency
	}{
		{ProtoRaft, true, urgent}, {ProtoPulse, true, urgent}, {ProtoRaft, false, prompt}, {ProtoPulse, false, prompt},
		{ProtoSession, true, prompt}, {ProtoAPI, true, prompt}, {ProtoJoin, false, prompt},
		{ProtoGossip, true, patient}, {ProtoGossipStream, true, patient},
	} {
		if got := urgencyOf(tc.proto, tc.voters); got != tc.want {
			t.Errorf("%s between voters %t: %d, want %d", tc.proto, tc.voters, got, tc.want)
		}
	}
}

func TestRestAfter(t *testing.T) {
	for _, tc := range []struct {
		failures int
		chance   float64
		want     time.Duration
	}{
		{0, 1, 0}, {1, 1, 0}, {2, 1, firstBackoff}, {2, 0, firstBackoff / 2}, {3, 1, 2 * firstBackoff}, {4, 0.5, 3 * firstBackoff},
		{7, 1, maxBackoff}, {1_000_000, 1, maxBackoff}, {1_000_000, 0, maxBackoff / 2},
	} {
		if got := backoffAfter(tc.failures, tc.chance); got != tc.want {
			t.Errorf("after %d failures, chance %v: %v, want %v", tc.failures, tc.chance, got, tc.want)
		}
	}
}
