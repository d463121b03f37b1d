package admin

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestRoute(t *testing.T) { synctest.Test(t, testRoute) }

func testRoute(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n1, r.tok.viewer)
	view := func(engines ...api.RouteEngine) api.RouteView {
		return api.RouteView{Strategy: "least-loaded", Rules: []string{"a"}, Engines: engines}
	}
	in := func(node peer.ID) api.RouteEngine {
		return api.RouteEngine{Engine: peer.MakeEngineID(node, "builtin"), Eligible: true, Score: 5}
	}
	out := func(node peer.ID, reason, rule string) api.RouteEngine {
		return api.RouteEngine{Engine: peer.MakeEngineID(node, "builtin"), Reason: reason, Rule: rule}
	}
	saturated := in(n2)
	saturated.Usage.Saturated = true
	r.node[n2].b.sessions = []api.Session{testSession("0123456789abcdef0123456789abcdef", n2, "sales")}
	r.node[n2].b.sessions[0].Moved = &api.Move{From: peer.MakeEngineID(n1, "builtin"), Reason: "engine-dead"}
	for _, k := range []struct {
		name, session string
		view          api.RouteView
		verdicts      string // the engines' verdicts, in order
		want          string // a substring of the overall verdict
	}{
		{"two", "", view(in(n2), in(n1)), "chosen in", "one of 2 engines"},
		{"one", "", view(in(n1), out(n2, "engine-full", "")), "chosen out", "the only engine"},
		{"saturated", "", view(in(n1), saturated), "chosen in", "alpha, because all other engines are saturated"},
		{"all saturated", "", view(saturated, saturated), "chosen in", "one of 2 engines"},
		{"round-robin", "", api.RouteView{Strategy: "round-robin", Rules: []string{"a"}, Engines: []api.RouteEngine{in(n1), saturated}}, "chosen in", "one of 2 engines"},
		{"rule", "", view(out(n2, "engine-dead", ""), out(n1, "rule", "a")), "out out", "refused: rule a leaves no engine"},
		{"full", "", view(out(n1, "engine-full", ""), out(n2, "engine-full", "")), "out out", "2 of 2: engine-full"},
		{"none", "", view(), "", "no node has an engine"},
		{"stays", r.node[n2].b.sessions[0].ID, view(in(n1), out(n2, "rule", "a")), "in chosen", "stays on builtin on node beta"},
		{"lost", r.node[n2].b.sessions[0].ID, view(in(n1), out(n2, "engine-dead", "")), "in chosen", "it moves at its next request to one of 1 engines"},
	} {
		runStep(t, k.name, func(t *testing.T) {
			r.node[n1].b.route = k.view
			got, err := c.ExplainRoute(ctx, api.RouteQuery{Document: "sales", User: "ada", Client: "192.0.2.1", Path: "/x"}, k.session)
			if err != nil {
				t.Fatal(err)
			}
			var verdicts []string
			for _, e := range got.Engines[:len(k.view.Engines)] {
				verdicts = append(verdicts, e.Verdict)
			}
			if strings.Join(verdicts, " ") != k.verdicts || !strings.Contains(got.Verdict, k.want) {
				t.Errorf("%q: %s", verdicts, got.Verdict)
			}
			if (k.session != "") != (got.Moved != nil && got.Moved.Node.Name == "alpha" && got.Moved.Reason == "engine-dead") {
				t.Errorf("the session's move: %+v", got.Moved)
			}
			if got.Door.Name != "alpha" || got.Document != "sales" || got.User != "ada" || got.Client != "192.0.2.1" || got.Path != "/x" || !slices.Equal(got.Rules, []string{"a"}) {
				t.Errorf("%+v", got)
			}
			rest := got.Engines[len(k.view.Engines):]
			if len(k.view.Engines)+len(rest) < len(r.tr.fsm.View().Nodes()) || slices.ContainsFunc(rest, func(e api.RouteEngine) bool { return e.Reason != reasonNoEngine }) {
				t.Errorf("nodes without an engine: %+v", rest)
			}
		})
	}
	if r.node[n1].b.explained.User != "ada" {
		t.Errorf("asked %+v", r.node[n1].b.explained)
	}
	var p *api.Problem
	if _, err := c.ExplainRoute(ctx, api.RouteQuery{}, "ffffffffffffffffffffffffffffffff"); !errors.As(err, &p) || p.Code != api.CodeNotFound {
		t.Errorf("a session that is not there: %v", err)
	}
}

// TestRouteFromElsewhere checks that a client outside the allowed networks is reported as refused. An application's own networks
// override the cluster's.
func TestRouteFromElsewhere(t *testing.T) { synctest.Test(t, testRouteFromElsewhere) }

func testRouteFromElsewhere(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n1, r.tok.admin)
	if _, err := c.SetSetting(ctx, "door.allow_networks", "192.0.2.0/24,10.0.0.0/8"); err != nil {
		t.Fatal(err)
	}
	spec := api.ApplicationSpec{Hosts: []string{"bi.example"}, Engines: []string{"built*"}, Settings: map[string]string{"door.allow_networks": ""}}
	if _, err := c.PutApplication(ctx, "bi", spec); err != nil {
		t.Fatal(err)
	}
	for _, k := range []struct {
		application, client string
		refused             bool
	}{{"", "192.0.2.7", false}, {"", "::ffff:10.1.2.3", false}, {"", "", false}, {"", "203.0.113.7", true}, {"", "home", true}, {"bi", "203.0.113.7", false}} {
		r.node[n1].b.route = api.RouteView{Application: k.application, Engines: []api.RouteEngine{{Engine: peer.MakeEngineID(n1, "builtin"), Eligible: true}}}
		got, err := c.ExplainRoute(ctx, api.RouteQuery{Client: k.client}, "")
		if err != nil || strings.HasPrefix(got.Verdict, "refused: "+k.client+" is in no network") != k.refused || (len(got.Networks) == 2) != (k.application == "") {
			t.Errorf("%q from %q: %s, %v, %v", k.application, k.client, got.Verdict, got.Networks, err)
		}
	}
}

func TestRouteWithFewEngines(t *testing.T) {
	for _, c := range []struct {
		verdicts   string // one letter per engine; c marks the chosen one
		most, more int
		want       string
	}{{"cab", 3, 0, "cab"}, {"cabd", 2, 2, "ca"}, {"abdc", 2, 2, "ac"}, {"abd", 1, 2, "a"}} {
		var r api.Route
		for _, name := range strings.Split(c.verdicts, "") {
			r.Engines = append(r.Engines, api.RouteEngine{Rule: name, Verdict: map[string]string{"c": api.RouteChosen}[name]})
		}
		limitEngines(&r, c.most)
		got := ""
		for _, e := range r.Engines {
			got += e.Rule
		}
		if got != c.want || r.MoreEngines != c.more {
			t.Errorf("%d of %s: %s and %d more", c.most, c.verdicts, got, r.MoreEngines)
		}
	}
}
