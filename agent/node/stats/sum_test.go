package stats

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

const ms = time.Millisecond

func TestMeter(t *testing.T) {
	var m Meter
	var a Answers
	var failures uint64
	at := time.Date(2030, 1, 2, 10, 0, 30, 0, time.UTC)
	minute := func() peer.Minute {
		return m.Minute(at, func() Count { return Count{a.Times(), failures} }, func() int { return 7 })
	}
	a.Count(10 * ms)
	if got := minute(); got != (peer.Minute{}) {
		t.Errorf("before the first minute is over: %+v", got)
	}
	a.Count(10 * ms)
	failures = 1
	at = at.Add(30 * time.Second)
	first := minute()
	if first.Requests != 2 || first.Failures != 1 || first.Users != 7 || first.Half < 8*ms || first.Most > 12*ms {
		t.Errorf("the first minute: %+v", first)
	}
	a.Count(time.Second)
	at = at.Add(59 * time.Second)
	if got := minute(); got != first {
		t.Errorf("within the next one: %+v", got)
	}
	at = at.Add(time.Second)
	if got := minute(); got.Requests != 1 || got.Failures != 0 || got.Half < 800*ms {
		t.Errorf("the second minute: %+v", got)
	}
}

// node returns a peer that has sent a load report.
func node(s peer.Status, sessions, cpu int, m peer.Minute) peer.Peer {
	return peer.Peer{Status: s, Load: peer.Load{
		Seq: 1, CPUPermille: cpu, MemFreeBytes: 6 << 30, MemTotalBytes: 8 << 30, Minute: m,
		Engines: []peer.EngineLoad{{Name: "a", Sessions: sessions}, {Name: "b", Sessions: 1}},
	}}
}

func TestSum(t *testing.T) {
	busy, quick := peer.Minute{Requests: 100, Failures: 2, Users: 9, Half: 20 * ms, Most: 80 * ms}, peer.Minute{Requests: 300, Users: 3, Half: 2 * ms, Most: 8 * ms}
	for name, tt := range map[string]struct {
		nodes []peer.Peer
		want  Values
	}{
		"nobody":          {nil, Values{processor: unknown, memoryUsed: unknown, running: 2, failed: 1}},
		"one node":        {[]peer.Peer{node(peer.StatusAlive, 9, 300, busy)}, Values{10, 9, 100, 2, 20, 80, 300, 250, 2, 1, 1}},
		"lost ones":       {[]peer.Peer{node(peer.StatusAlive, 9, 300, busy), node(peer.StatusFailed, 5, 900, quick), node(peer.StatusLeft, 5, 900, quick)}, Values{10, 9, 100, 2, 20, 80, 300, 250, 2, 1, 1}},
		"an older one":    {[]peer.Peer{node(peer.StatusAlive, 9, 300, busy), node(peer.StatusAlive, 1, 100, peer.Minute{})}, Values{12, 9, 100, 2, 20, 80, 200, 250, 2, 1, 2}},
		"one that is new": {[]peer.Peer{node(peer.StatusSuspect, 9, 300, busy), {Status: peer.StatusAlive}}, Values{10, 9, 100, 2, 20, 80, 300, 250, 2, 1, 2}},
		"two":             {[]peer.Peer{node(peer.StatusAlive, 9, 300, busy), node(peer.StatusAlive, 9, 100, quick)}, Values{20, 12, 400, 2, 4, 51, 200, 250, 2, 1, 2}},
	} {
		if got := Sum(tt.nodes, Runs{Running: 2, Failed: 1}); got != tt.want {
			t.Errorf("%s: %v, not %v", name, got, tt.want)
		}
	}
}
