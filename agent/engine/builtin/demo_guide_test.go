package builtin

import (
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestGuideOpensOneStepAfterAnother(t *testing.T) {
	r := route{Node: "node-a", Demo: threeNodes("", "node-a"), Crowd: crowdState{Waves: map[string]wave{}}}
	cluster := func(down, central string) func() { return func() { r.Demo = threeNodes(down, central) } }

	var seen checklist
	for _, tt := range []struct {
		after  string
		change func()
		want   string
	}{
		{"the start", func() {}, "select"},
		{"a selection", func() { r.Selection = "team red" }, "door"},
		{"clearing it", func() { r.Selection = "" }, "door"},
		{"another door", func() { r.Switched = true }, "placement"},
		{"the first wave", func() { r.Crowd.Waves[waveSlow] = wave{Over: true} }, "placement"},
		{"the second wave", func() { r.Crowd.Waves[waveEven] = wave{Over: true} }, "license"},
		{"the wave for seats", func() { r.Crowd.Waves[waveSeats] = wave{Over: true} }, "kill"},
		{"killing the node, which is also central", func() {
			r = route{Node: "node-c", history: history{MovedFrom: "node-a"}, Demo: threeNodes("node-a", "node-b")}
		}, "setting"},
		{"losing the quorum", cluster("node-a node-b", "node-b"), "restart"},
		{"regaining it", cluster("node-a", "node-b"), "setting"},
		{"the setting", func() { r.Demo.Nodes[2].Replica.IsSet = true }, "restart"},
		{"the restart", cluster("", "node-b"), "central"},
		{"a handover", cluster("", "node-a"), "central"},
		{"killing the central node", func() {
			r.Demo = threeNodes("", "")
			r.Demo.Nodes[0].Replica = nil
		}, "central"},
		{"an election before gossip has noticed the kill", func() {
			r.Demo = threeNodes("", "node-c")
			r.Demo.Nodes[0].Replica = nil
		}, "operate"},
		{"gossip has noticed", cluster("node-a", "node-c"), "restart"},
		{"the second restart", cluster("", "node-c"), "operate"},
	} {
		tt.change()
		seen = seen.after(r)
		if got := guideFor(r, seen).Next; got != tt.want {
			t.Errorf("after %s, the next step is %q, want %q", tt.after, got, tt.want)
		}
	}
}

func TestGuideNoticesACentralNodeThatIsKilledFirst(t *testing.T) {
	for _, movedFrom := range []string{"", "node-a"} {
		seen := checklist{}.after(route{Node: "node-c", Demo: threeNodes("", "node-a")})
		if len(seen.Done) > 0 {
			t.Errorf("the steps %q are done at the start, want none", seen.Done)
		}

		// Gossip has not noticed the kill yet.
		r := route{Node: "node-c", history: history{MovedFrom: movedFrom}, Demo: threeNodes("", "node-b")}
		r.Demo.Nodes[0].Replica = nil
		seen = seen.after(r)
		if !slices.Contains(seen.Done, "central") || slices.Contains(seen.Done, "restart") || r.KillObstacle() == "" {
			t.Errorf("after the kill, %q are done and the obstacle is %q; want central done, and an obstacle", seen.Done, r.KillObstacle())
		}

		r.Demo = threeNodes("", "node-b")
		if seen = seen.after(r); !slices.Contains(seen.Done, "restart") {
			t.Errorf("after the restart, %q are done, want restart too", seen.Done)
		}
	}
}

func TestGuideTakesADrainForNeitherAKillNorARestart(t *testing.T) {
	r := route{Node: "node-c", history: history{MovedFrom: "node-a"}, Demo: threeNodes("", "node-b")}
	if seen := (checklist{}).after(r).after(r); !slices.Equal(seen.Done, []string{"door"}) {
		t.Errorf("after a drain, %q are done, want only door", seen.Done)
	}
}

func TestBrowserGetsAPageForAMistypedAddress(t *testing.T) {
	s, _ := newServer(t, map[string]string{"people": people}, demoOf(""))
	for address, status := range map[string]int{"/doc/": 200, "/doc/people?filter=x": 400, "/doc/people?filter=x:y": 400} {
		if got := get(s, address, "Accept", "text/html"); got.Code != status || !strings.Contains(got.Body.String(), `href="/doc/people"`) {
			t.Errorf("GET %s = %d, want %d and the list: %s", address, got.Code, status, got.Body)
		}
	}
}

func TestBrowserGetsTheListInsteadOfAnUnknownDocument(t *testing.T) {
	s, _ := newServer(t, map[string]string{"people": people}, demoOf(""))
	for accept, want := range map[string]string{"text/html": "There is no document named nothere.", "*/*": `"status":404`} {
		if got := get(s, "/doc/nothere", "Accept", accept); got.Code != 404 || !strings.Contains(got.Body.String(), want) {
			t.Errorf("with Accept %s, the response is %d %s, want 404 with %q", accept, got.Code, got.Body, want)
		}
	}
}

func TestGuideOmitsImpossibleSteps(t *testing.T) {
	nodes := threeNodes("", "node-a").Nodes
	for want, r := range map[string]route{
		"select grow license setting operate":                        {Demo: &Demo{Nodes: nodes[:1]}},
		"select door placement license kill setting restart operate": {Demo: &Demo{Nodes: nodes[:2]}},
		"select door license kill setting restart central operate":   {Demo: &Demo{Nodes: nodes}, User: "ada"},
	} {
		var names []string
		for _, s := range guideFor(r, checklist{}).Steps {
			names = append(names, s.Name)
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("%d nodes and the user %q have the steps %q, want %q", len(r.Demo.Nodes), r.User, got, want)
		}
	}
}

func TestChecklistMovesWithTheSession(t *testing.T) {
	old, _ := newServer(t, map[string]string{"people": people}, demoOf(""))
	cookie := cookieName + "=" + get(old, "/doc/people", "X-Usher-Session", "ab", "X-Usher-Door", "node-a").Result().Cookies()[0].Value
	cursor := old.sessions.changedSince("").Cursor
	get(old, "/doc/people?part=route", "Cookie", cookie, "X-Usher-Door", "node-b")

	saved := old.sessions.changedSince(cursor).Sessions
	if len(saved) != 1 {
		t.Fatalf("a completed step changed %d saved sessions, want one", len(saved))
	}
	next, _ := newServer(t, nil, demoOf(""))
	testkit.OK(t, next.sessions.restore("ab", saved[0].State))
	if got := next.sessions.byID[strings.TrimPrefix(cookie, cookieName+"=")].checklist; !slices.Equal(got.Done, []string{"door"}) {
		t.Errorf("the restored session has %+v, want the step door done", got)
	}
}
