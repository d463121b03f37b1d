package door

import (
	"net/http"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestLocalStatusIgnoresHealthyEnginesOfOtherNodes(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b := s.browser()
		want := func(when string, node int, query string, code int, text string) {
			t.Helper()
			a := b.get(s.nodes[node], ownPath+statusWord+query, "Accept", "application/json")
			if a.status != code || !strings.Contains(a.body, text) {
				t.Errorf("%s: GET status%s at node %d = %d %s, want %d with %s", when, query, node, a.status, a.body, code, text)
			}
		}
		want("all healthy", 0, "?local", http.StatusOK, `"ok"`)
		s.nodes[0].engine.setHealth(peer.Dead)
		want("own engine dead", 0, "?local", http.StatusServiceUnavailable, `"local_engine_down"`)
		want("own engine dead", 0, "?drain&local", http.StatusServiceUnavailable, `"local_engine_down"`)
		want("own engine dead", 0, "", http.StatusOK, `"ok"`)
		want("other engine dead", 1, "?local", http.StatusOK, `"ok"`)
		s.nodes[0].door.SetServing(false)
		want("stopping", 0, "?local", http.StatusServiceUnavailable, `"stopping"`)
	})
}

func TestLocalEngineIsExcusedOnlyIfItIsDownEverywhere(t *testing.T) {
	// An engine is written as NAME=STATE.
	parse := func(text string) (out []placement.Candidate) {
		for field := range strings.FieldsSeq(text) {
			name, state, _ := strings.Cut(field, "=")
			c := placement.Candidate{Engine: peer.MakeEngineID("n", name), Status: peer.StatusAlive, Health: peer.Health(state)}
			switch state {
			case "busy":
				c.Health, c.Busy = peer.Unhealthy, true
			case "failed":
				c.Health, c.Status = peer.Healthy, peer.StatusFailed
			}
			out = append(out, c)
		}
		return out
	}
	for _, tt := range []struct {
		name, local, others string
		want                bool
	}{
		{"no engines", "", "a=healthy", true},
		{"busy", "a=busy", "a=healthy", true},
		{"failing its probes", "a=unhealthy", "a=healthy", false},
		{"replaced by a dead one", "b=dead", "a=healthy", false},
		{"replaced on two nodes", "b=dead", "b=dead a=healthy", false},
		{"a dead one was added", "a=healthy b=dead", "a=healthy", false},
		{"one of two is dead only here", "a=healthy b=dead", "a=healthy b=dead b=healthy", false},
		{"one of two is dead everywhere", "a=healthy b=dead", "a=healthy b=dead b=failed", true},
	} {
		if got := enginesWork(parse(tt.local), parse(tt.others)); got != tt.want {
			t.Errorf("%s: enginesWork(%s; %s) = %v, want %v", tt.name, tt.local, tt.others, got, tt.want)
		}
	}
}
