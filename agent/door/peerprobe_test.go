package door

import (
	"context"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestAskPause(t *testing.T) {
	for _, tc := range []struct {
		misses int
		chance float64
		want   time.Duration
	}{
		{0, 1, askAgain}, {1, 1, askAgain}, {2, 0, 2 * askAgain}, {2, 1, askAgain}, {3, 0, 4 * askAgain}, {4, 0, askAgainMost}, {1_000_000, 0, askAgainMost},
	} {
		if got := askPause(tc.misses, tc.chance); got != tc.want {
			t.Errorf("after %d misses, chance %v: %v, want %v", tc.misses, tc.chance, got, tc.want)
		}
	}
}

// TestPeerProbesAreShared checks that callers share a running or recent probe.
func TestPeerProbesAreShared(t *testing.T) {
	var probes peerProbes
	now := time.Unix(1000, 0)
	clock := func() time.Time { return now }
	f, say := probes.current("a", now)
	if say == nil {
		t.Fatal("the first has to find out")
	}
	for range 3 {
		if g, say := probes.current("a", now); g != f || say != nil {
			t.Fatal("the same agent is asked twice at a time")
		}
	}
	if _, say := probes.current("b", now); say == nil {
		t.Error("another agent is not asked")
	}
	say(false, clock)
	asked := 1
	for range 600 { // a minute
		now = now.Add(100 * time.Millisecond)
		g, say := probes.current("a", now)
		if say != nil {
			asked++
			say(false, clock)
		}
		<-g.done
		if g.reaches {
			t.Fatal("a silent agent is reached")
		}
	}
	if asked < 15 || asked > 32 {
		t.Errorf("a silent agent was asked %d times in a minute, want once in two to four seconds", asked)
	}
	now = now.Add(askAgainMost)
	_, say = probes.current("a", now)
	say(true, clock)
	if g, say := probes.current("a", now.Add(askAgain/2)); say != nil || !g.reaches {
		t.Error("its answer is not shared")
	}
	if _, say := probes.current("a", now.Add(askAgain)); say == nil {
		t.Error("an answer counts for too long")
	}
}

func TestWitnessesDiffer(t *testing.T) {
	var all []peer.ID
	warm := map[peer.ID]bool{}
	for i := range 26 {
		id := peer.ID([]byte{'n', byte('a' + i)})
		all = append(all, id)
		warm[id] = i%2 == 0
	}
	asked := map[peer.ID]int{}
	for _, self := range all {
		got := firstWitnesses(self, slices.Clone(all), warm)
		if again := firstWitnesses(self, slices.Clone(all), warm); !slices.Equal(got, again) {
			t.Errorf("%s asks %v, then %v", self, got, again)
		}
		for _, id := range got {
			asked[id]++
			if !warm[id] {
				t.Errorf("%s asks %s, to which it has no connection", self, id)
			}
		}
	}
	for id, n := range asked {
		if n > 16 {
			t.Errorf("%d of %d doors ask %s", n, len(all), id)
		}
	}
	if got := firstWitnesses("x", []peer.ID{"nb", "na"}, warm); !slices.Equal(got, []peer.ID{"na", "nb"}) {
		t.Errorf("of two, one without engines: %v", got)
	}
}

// TestWarmConnections checks that a door keeps one connection to each agent with engines and does not keep redialing.
func TestWarmConnections(t *testing.T) {
	var mu sync.Mutex
	dials := map[peer.ID]int{}
	var cold peer.ID
	bubbleWith(t, 3, func(nd *node, cfg *Config) {
		cold = cfg.Self // the last one
		directory, dial := cfg.Directory, cfg.Peers.Dial
		cfg.Directory = func() *Directory {
			dir := *directory()
			dir.Engines = slices.DeleteFunc(slices.Clone(dir.Engines), func(c placement.Candidate) bool { return c.Engine.Node() == cold })
			return &dir
		}
		cfg.Peers.Dial = func(ctx context.Context, to peer.ID) (net.Conn, error) {
			mu.Lock()
			defer mu.Unlock()
			dials[to]++
			return dial(ctx, to)
		}
	}, func(s *site) {
		time.Sleep(10 * time.Minute)
		mu.Lock()
		defer mu.Unlock()
		if a, b := dials[s.nodes[0].id], dials[s.nodes[1].id]; a != 2 || b != 2 || dials[cold] != 0 {
			t.Errorf("two agents with engines were dialled %d and %d times by two others each, one without %d times", a, b, dials[cold])
		}
	})
}
