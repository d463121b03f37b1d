package peers

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestReachabilityIsDerivedFromProbeAndWitnessReports(t *testing.T) {
	for name, c := range map[string]struct {
		here  bool
		words []probeResult
		want  Reachability
		via   peer.ID
	}{
		"answers":                     {here: true, want: Reachable},
		"answers, others do not know": {here: true, words: []probeResult{{"w", false}}, want: Reachable},
		"nobody to ask":               {want: Reachable},
		"the other does not either":   {words: []probeResult{{"w", false}}, want: Unreachable},
		"the other reaches it":        {words: []probeResult{{"w", true}}, want: Relayed, via: "w"},
		"one of two reaches it":       {words: []probeResult{{"v", false}, {"w", true}}, want: Relayed, via: "w"},
		"neither of two":              {words: []probeResult{{"v", false}, {"w", false}}, want: Unreachable},
	} {
		t.Run(name, func(t *testing.T) {
			if s, via := verdict(c.here, c.words); s != c.want || via != c.via {
				t.Errorf("verdict = %v via %q, want %v via %q", s, via, c.want, c.via)
			}
		})
	}
}

func TestCheckDelayDoublesUpToALimit(t *testing.T) {
	for _, tc := range []struct {
		misses int
		chance float64
		want   time.Duration
	}{
		{0, 1, firstCheckDelay}, {1, 1, firstCheckDelay}, {2, 0, 2 * firstCheckDelay}, {2, 1, firstCheckDelay},
		{3, 0, 4 * firstCheckDelay}, {4, 0, MaxCheckDelay}, {1_000_000, 0, MaxCheckDelay},
	} {
		if got := checkDelay(tc.misses, tc.chance); got != tc.want {
			t.Errorf("after %d misses, chance %v: %v, want %v", tc.misses, tc.chance, got, tc.want)
		}
	}
}

// Callers must share a probe that is running or has ended recently.
func TestWitnessReusesRunningOrRecentProbe(t *testing.T) {
	var probes peerProbes
	now := time.Unix(1000, 0)
	clock := func() time.Time { return now }
	f, finish := probes.current("a", now)
	if finish == nil {
		t.Fatal("current did not ask the first caller to probe")
	}
	for range 3 {
		if g, finish := probes.current("a", now); g != f || finish != nil {
			t.Fatal("current started a second probe while one is running")
		}
	}
	if _, finish := probes.current("b", now); finish == nil {
		t.Error("current started no probe for another agent")
	}
	finish(false, clock)
	asked := 1
	for range 600 { // simulate one minute in steps of 100 ms
		now = now.Add(100 * time.Millisecond)
		g, finish := probes.current("a", now)
		if finish != nil {
			asked++
			finish(false, clock)
		}
		<-g.done
		if g.reaches {
			t.Fatal("a failed probe reports the agent as reachable")
		}
	}
	if asked < 15 || asked > 32 {
		t.Errorf("a silent agent was probed %d times in a minute, want once in two to four seconds", asked)
	}
	now = now.Add(MaxCheckDelay)
	_, finish = probes.current("a", now)
	finish(true, clock)
	if g, finish := probes.current("a", now.Add(firstCheckDelay/2)); finish != nil || !g.reaches {
		t.Error("a recent successful probe was not reused")
	}
	if _, finish := probes.current("a", now.Add(firstCheckDelay)); finish == nil {
		t.Error("a probe's result was reused after firstCheckDelay")
	}
}

func TestWitnessChoiceIsStablePrefersConnectedAgentsAndSpreadsLoad(t *testing.T) {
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
			t.Errorf("%s asks %v, then %v, want the same witnesses", self, got, again)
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
			t.Errorf("%d of %d doors ask %s, want at most 16", n, len(all), id)
		}
	}
	if got := firstWitnesses("x", []peer.ID{"nb", "na"}, warm); !slices.Equal(got, []peer.ID{"na", "nb"}) {
		t.Errorf("firstWitnesses of a cold and a warm agent = %v, want the warm one, na, first", got)
	}
}

func TestDoorKeepsConnectionsToNextSixteenLiveNodes(t *testing.T) {
	id := func(i int) peer.ID { return peer.ID(fmt.Sprintf("n%02d", i)) }
	dir := &Directory{Nodes: map[peer.ID]NodeInfo{}}
	for i := range 40 {
		dir.Nodes[id(i)] = NodeInfo{Status: peer.StatusAlive}
		for _, name := range []string{"a", "b"} {
			dir.Engines = append(dir.Engines, placement.Candidate{Engine: peer.MakeEngineID(id(i), name)})
		}
	}
	for self := range 40 {
		got := warmNodes(id(self), dir)
		for i := range 40 {
			if after := (i - self + 40) % 40; got[id(i)] != (after >= 1 && after <= 16) {
				t.Errorf("%s keeps %s warm: %v, want only the next 16 nodes warm", id(self), id(i), got[id(i)])
			}
		}
	}
	dir.Nodes[id(1)], dir.Nodes[id(2)] = NodeInfo{Status: peer.StatusFailed}, NodeInfo{Status: peer.StatusSuspect}
	if got := warmNodes(id(0), dir); len(got) != 16 || got[id(1)] || !got[id(2)] || !got[id(17)] {
		t.Errorf("with a failed and a suspect node: %v, want 16 nodes without the failed one and with the suspect", got)
	}
	for _, i := range []int{0, 30, 39} {
		dir.Nodes[id(i)] = NodeInfo{Status: peer.StatusAlive, Site: "north"}
	}
	if got := warmNodes(id(0), dir); len(got) != 16 || !got[id(30)] || !got[id(39)] || !got[id(15)] {
		t.Errorf("with two other nodes in its site: %v, want 16 nodes that include both", got)
	}
}
