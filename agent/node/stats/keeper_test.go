package stats

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestKeeperRecordsEachMinuteAndFetchesEarlierOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now().Truncate(time.Minute)
		var theirs Day
		theirs.Put(began.Add(-time.Minute), Values{sessions: 99, nodesAlive: 2})
		asked := 0
		k := NewKeeper(Config{
			Self: "a", Now: time.Now, Members: func() []api.Ref { return members("a", "b") },
			Peers: func() []peer.Peer {
				a, b := node(peer.StatusAlive, 4, 100, peer.Minute{Requests: 5}), node(peer.StatusAlive, 9, 100, peer.Minute{Requests: 7})
				a.ID, b.ID, b.Since = "a", "b", time.Now()
				if s := time.Since(began); s > 80*time.Second && s < 95*time.Second {
					b.Status = peer.StatusFailed
				}
				return []peer.Peer{a, b}
			},
			Runs: func(on peer.ID, minute time.Time) Runs {
				if minute.Second() != 0 {
					t.Errorf("Runs was called for %v, want a whole minute", minute)
				}
				return Runs{Running: len(on)}
			},
			Others: func(context.Context) []api.Figures {
				if asked++; asked < 3 {
					return nil
				}
				f := theirs.Figures(time.Time{}, began, 0)
				f.Absences = []api.Absence{{Node: api.Ref{ID: "a"}, From: began.Add(-time.Hour), Until: began}}
				return []api.Figures{f}
			},
		})
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- k.Run(ctx) }()
		time.Sleep(4*time.Minute + 15*time.Second)
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
		all, own := k.Cluster.Figures(began.Add(-time.Minute), time.Now(), 0), k.Own.Figures(began.Add(-time.Minute), time.Now(), 0)
		for name, tt := range map[string]struct{ got, want []int }{
			"sessions":        {all.Sessions, []int{99, 15, 15, 15, 15}},
			"nodes, one away": {all.Nodes, []int{2, 2, 1, 2, 2}},
			"own sessions":    {own.Sessions, []int{-1, 5, 5, 5, 5}},
			"own requests":    {own.Requests, []int{-1, 5, 5, 5, 5}},
			"own runs":        {own.Running, []int{-1, 1, 1, 1, 1}},
		} {
			if !slices.Equal(tt.got, tt.want) {
				t.Errorf("%s = %v, want %v", name, tt.got, tt.want)
			}
		}
		if got := k.Absences.Since(time.Time{}); len(got) != 2 || got[0].Node.ID != "a" || got[1].Until.Sub(got[1].From) != 10*time.Second {
			t.Errorf("absences = %+v, want a's earlier one and one of 10s", got)
		}
		if asked != 3 {
			t.Errorf("other nodes were queried %d times, want 3", asked)
		}
	})
}

const ms = time.Millisecond

func TestMeterReportsTheLastCompleteMinute(t *testing.T) {
	var m Meter
	var a Answers
	var failures uint64
	at := time.Date(2030, 1, 2, 10, 0, 30, 0, time.UTC)
	minute := func() peer.Minute {
		return m.Minute(at, func() Count { return Count{Answers: a.Times(), Failures: failures} }, func() int { return 7 })
	}
	a.Count(10 * ms)
	if got := minute(); got != (peer.Minute{}) {
		t.Errorf("Minute before the first minute ended = %+v, want nothing", got)
	}
	a.Count(10 * ms)
	failures = 1
	at = at.Add(30 * time.Second)
	first := minute()
	if first.Requests != 2 || first.Failures != 1 || first.Users != 7 || first.Half < 8*ms || first.Most > 12*ms {
		t.Errorf("the first minute is %+v, want 2 requests of about 10ms, 1 failure and 7 users", first)
	}
	a.Count(time.Second)
	at = at.Add(59 * time.Second)
	if got := minute(); got != first {
		t.Errorf("Minute during the second minute = %+v, want the first, %+v", got, first)
	}
	at = at.Add(time.Second)
	if got := minute(); got.Requests != 1 || got.Failures != 0 || got.Half < 800*ms {
		t.Errorf("the second minute is %+v, want 1 request of about 1s and no failure", got)
	}
}

// node returns a peer that has sent a load report.
func node(s peer.Status, sessions, cpu int, m peer.Minute) peer.Peer {
	return peer.Peer{Status: s, Load: peer.Load{
		Seq: 1, CPUPermille: cpu, MemFreeBytes: 6 << 30, MemTotalBytes: 8 << 30, Minute: m,
		Engines: []peer.EngineLoad{{Name: "a", Sessions: sessions}, {Name: "b", Sessions: 1}},
	}}
}

func TestSumCombinesTheLoadOfReachableNodes(t *testing.T) {
	busy := peer.Minute{Requests: 100, Failures: 2, Users: 9, Half: 20 * ms, Most: 80 * ms}
	quick := peer.Minute{Requests: 300, Users: 3, Half: 2 * ms, Most: 8 * ms}
	for name, tt := range map[string]struct {
		nodes []peer.Peer
		want  Values
	}{
		"nobody":   {nil, Values{processor: unknown, memoryUsed: unknown, running: 2, failed: 1}},
		"one node": {[]peer.Peer{node(peer.StatusAlive, 9, 300, busy)}, Values{10, 9, 100, 2, 20, 80, 300, 250, 2, 1, 1}},
		"lost ones": {
			[]peer.Peer{node(peer.StatusAlive, 9, 300, busy), node(peer.StatusFailed, 5, 900, quick), node(peer.StatusLeft, 5, 900, quick)},
			Values{10, 9, 100, 2, 20, 80, 300, 250, 2, 1, 1},
		},
		"an older one": {
			[]peer.Peer{node(peer.StatusAlive, 9, 300, busy), node(peer.StatusAlive, 1, 100, peer.Minute{})},
			Values{12, 9, 100, 2, 20, 80, 200, 250, 2, 1, 2},
		},
		"one that is new": {[]peer.Peer{node(peer.StatusSuspect, 9, 300, busy), {Status: peer.StatusAlive}}, Values{10, 9, 100, 2, 20, 80, 300, 250, 2, 1, 2}},
		"two":             {[]peer.Peer{node(peer.StatusAlive, 9, 300, busy), node(peer.StatusAlive, 9, 100, quick)}, Values{20, 12, 400, 2, 4, 51, 200, 250, 2, 1, 2}},
	} {
		if got := Sum(tt.nodes, Runs{Running: 2, Failed: 1}); got != tt.want {
			t.Errorf("%s: Sum = %v, want %v", name, got, tt.want)
		}
	}
}

// Each duration falls into the bucket that contains it, and that bucket's width is at most a quarter of the duration.
func TestDurationsFallIntoNarrowHistogramBuckets(t *testing.T) {
	for d := time.Microsecond; d < time.Minute; d = d*21/20 + 1 {
		s := stepOf(d)
		if from, to := lowerBound(s), lowerBound(s+1); d < from || d >= to || s >= 4 && to-from > from/4 {
			t.Fatalf("%v is in bucket %d, from %v to %v, want a narrow bucket that contains it", d, s, from, to)
		}
	}
	for _, d := range []time.Duration{time.Hour, 1 << 62} {
		if s := stepOf(d); s != steps-1 {
			t.Errorf("stepOf(%v) = %d, want the last bucket", d, s)
		}
	}
	if stepOf(-time.Second) != 0 {
		t.Errorf("stepOf(-1s) = %d, want 0", stepOf(-time.Second))
	}
}

func TestResponseTimePercentilesAreWithinTenPercent(t *testing.T) {
	var a Answers
	if d := a.Times().percentile(95, 0); d != 0 {
		t.Errorf("percentile(95) without requests = %v, want 0", d)
	}
	for i := range 100 {
		a.Count(time.Duration(i+1) * time.Millisecond)
	}
	times := a.Times()
	if times.Total() != 100 {
		t.Errorf("Total = %d, want 100", times.Total())
	}
	for percent, want := range map[uint64]time.Duration{50: 50 * time.Millisecond, 95: 95 * time.Millisecond, 100: 100 * time.Millisecond} {
		if got := times.percentile(percent, 0); got < want*9/10 || got > want*11/10 {
			t.Errorf("percentile(%d) = %v, want about %v", percent, got, want)
		}
	}
	if n := testing.AllocsPerRun(100, func() { a.Count(time.Millisecond) }); n != 0 {
		t.Errorf("Count made %v allocations, want 0", n)
	}
}
