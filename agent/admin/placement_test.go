package admin

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestApplications(t *testing.T) { synctest.Test(t, testApplications) }

func testApplications(t *testing.T) {
	r := newTestCluster(t, func(_ peer.ID, c *Config) {
		c.ValidateApplication = func(a *fsm.Application) error {
			if len(a.Request) > 1 {
				return errors.New("header Host cannot be changed")
			}
			return nil
		}
	})
	ctx := context.Background()
	c := r.client(n1, r.tok.Admin)
	spec := api.ApplicationSpec{
		Hosts: []string{"BI.example"}, Engines: []string{"built*"}, RequestHeaders: map[string]string{"X-Tenant": "bi"},
		Settings: map[string]string{"session.scope": "document", "door.head_timeout": "60s"},
	}
	a, err := c.PutApplication(ctx, "bi", spec, api.IfAbsent())
	testkit.OK(t, err)
	want := spec
	want.Hosts, want.AnswerHeaders, want.Settings = []string{"bi.example"}, map[string]string{}, map[string]string{"session.scope": "document", "door.head_timeout": "1m"}
	if a.AnswerHeaders == nil {
		a.AnswerHeaders = map[string]string{} // The empty map was omitted from the JSON.
	}
	if diff := cmp.Diff(want, a.ApplicationSpec); diff != "" || len(a.EngineIDs) == 0 || a.EngineIDs[0].Name() != "builtin" {
		t.Errorf("engines %v, spec (-want +got):\n%s", a.EngineIDs, diff)
	}
	var p *api.Problem
	if _, err := c.PutApplication(ctx, "bi", spec, api.IfAbsent()); !errors.As(err, &p) || p.Code != api.CodePrecondition {
		t.Errorf("made twice: %v", err)
	}
	spec.RequestHeaders["Host"] = "x"
	if _, err := c.PutApplication(ctx, "bi", spec); !errors.As(err, &p) || !strings.Contains(p.Detail, "Host") {
		t.Errorf("checked by the agent: %v", err)
	}
	if _, err := c.Application(ctx, "default"); !errors.As(err, &p) || !strings.Contains(p.Next, "usher setting list") {
		t.Errorf("the default one: %v", err)
	}
	for _, c2 := range []struct {
		application, identity, user, name, problem string
	}{
		{"default", "", "ada", "", "none"}, {"bi", "grafana", "ada@corp.example", `CORP\ada`, ""}, {"bi", "grafana", "ada", "", "domain"}, {"bi", "headers", "ada", "", "engine.identity_headers"},
	} {
		if c2.identity != "" {
			spec.RequestHeaders, spec.Settings = nil, map[string]string{
				"engine.identity": c2.identity, "engine.identity_name": `{domain}\{name}`, "engine.identity_domains": "corp.example=CORP",
			}
			if _, err := c.PutApplication(ctx, "bi", spec); err != nil {
				t.Fatal(err)
			}
		}
		u, err := c.AssertedUser(ctx, c2.application, c2.user)
		if err != nil || u.Name != c2.name || (u.Problem == "") != (c2.problem == "") || !strings.Contains(u.Problem, c2.problem) {
			t.Errorf("%s, %s: %+v, %v", c2.identity, c2.user, u, err)
		}
	}
	if _, err := c.AssertedUser(ctx, "none", "ada"); !errors.As(err, &p) || p.Code != api.CodeNotFound {
		t.Errorf("of no application: %v", err)
	}
	r.node[n1].b.sessions = []api.Session{testSession("s1", n1, "bi:sales")}
	sessions, err := c.Sessions(ctx, api.SessionFilter{})
	if err != nil || len(sessions.Items) == 0 || sessions.Items[0].Application != "bi" {
		t.Errorf("sessions: %+v, %v", sessions.Items, err)
	}
	if err := c.RemoveApplication(ctx, "bi"); err != nil {
		t.Error(err)
	}
	if l, err := c.Applications(ctx); err != nil || len(l.Items) != 0 {
		t.Errorf("%+v, %v", l.Items, err)
	}
}

// markedError is a validation error that marks a position in a condition.
type markedError struct{}

func (markedError) Error() string { return "condition: line 1, column 6: unknown name" }

func (markedError) Marked() string { return "node.moon\n     ^" }

func TestRules(t *testing.T) { synctest.Test(t, testRules) }

func testRules(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n1, r.tok.Admin)
	seven := 7
	first, err := c.PutRule(ctx, "finance", api.RuleSpec{Resource: "Finance*", Condition: "true", Priority: &seven, Comment: "why"}, api.IfAbsent())
	testkit.OK(t, err)
	if first.Priority != 7 || first.Resource != "Finance*" || first.Comment != "why" || first.By == "" || first.Etag == "" {
		t.Errorf("%+v", first)
	}
	var p *api.Problem
	if _, err := c.PutRule(ctx, "finance", api.RuleSpec{Resource: "*", Condition: "true"}, api.IfAbsent()); !errors.As(err, &p) || p.Code != api.CodePrecondition {
		t.Errorf("made twice: %v", err)
	}
	zero := 0
	if got, err := c.PutRule(ctx, "zero", api.RuleSpec{Resource: "*", Condition: "true", Priority: &zero}); err != nil || got.Priority != 0 {
		t.Errorf("priority 0: %+v, %v", got, err)
	}
	if got, err := c.PutRule(ctx, "plain", api.RuleSpec{Resource: "*", Condition: "true"}); err != nil || got.Priority != 100 {
		t.Errorf("without a priority: %+v, %v", got, err)
	}
	if got, err := c.PutRule(ctx, "nightly", api.RuleSpec{Action: api.RuleRuns, Resource: "nightly*", Condition: "true"}); err != nil || got.Action != api.RuleRuns || first.Action != api.RuleOpens {
		t.Errorf("for tasks: %+v, %v; the first has the action %q", got, err, first.Action)
	}
	if r.tr.FSM.View().Rule("nightly").Action != fsm.RuleRun || r.tr.FSM.View().Rule("plain").Action != fsm.RuleOpen {
		t.Error("the actions are not those of the state")
	}
	if _, err := c.PutRule(ctx, "close", api.RuleSpec{Action: "close", Resource: "*", Condition: "true"}); !errors.As(err, &p) || !strings.Contains(p.Detail, "use open or run") {
		t.Errorf("an unknown action: %v", err)
	}
	_, err = c.PutRule(ctx, "bad", api.RuleSpec{Resource: "*", Condition: "node.moon"})
	if !errors.As(err, &p) || p.Status != 422 || !strings.Contains(p.Detail, "column 6") || !strings.Contains(p.Next, "     ^") {
		t.Errorf("a typing mistake: %+v", p)
	}
	if r.tr.FSM.View().Rule("bad") != nil {
		t.Error("it was stored")
	}
	l, err := c.Rules(ctx)
	if err != nil || len(l.Items) != 5 || l.Items[0].Name != "finance" {
		t.Errorf("%+v, %v", l.Items, err)
	}
	testkit.OK(t, c.RemoveRule(ctx, "finance"))
	if _, err := c.Rule(ctx, "finance"); !errors.As(err, &p) || p.Code != api.CodeNotFound {
		t.Errorf("after it was removed: %v", err)
	}
}

func TestRuleTest(t *testing.T) { synctest.Test(t, testRuleTest) }

func testRuleTest(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n1, r.tok.Viewer)
	if _, err := r.client(n1, r.tok.Admin).PutRule(ctx, "stored", api.RuleSpec{Resource: "Finance*", Condition: "true"}); err != nil {
		t.Fatal(err)
	}
	got, err := c.TestRule(ctx, api.RuleTest{Name: "stored", RouteQuery: api.RouteQuery{Document: "Sales", User: "ada"}})
	testkit.OK(t, err)
	asked := r.node[n1].b.tested
	if asked.Resource != "Finance*" || asked.Condition != "true" || asked.Document != "Sales" || asked.User != "ada" {
		t.Errorf("asked %+v", asked)
	}
	if got.Fits || len(got.Engines) != 2 || got.Engines[0].Node.Name != "alpha" || !got.Engines[0].Allowed || got.Engines[1].Allowed {
		t.Errorf("%+v", got)
	}
	if got.Action != api.RuleOpens || asked.Action != api.RuleOpens {
		t.Errorf("action %q, asked %q", got.Action, asked.Action)
	}
	var p *api.Problem
	for name, bad := range map[string]api.RuleTest{
		"not there":             {Name: "other"},
		"both":                  {Name: "stored", Condition: "true"},
		"both, with an action":  {Name: "stored", Action: api.RuleOpens},
		"mistake":               {Condition: "node.moon"},
		"nothing":               {},
		"a task's session":      {Condition: "true", Task: "nightly"},
		"nothing about tasks":   {Action: api.RuleRuns},
		"mistake about tasks":   {Action: api.RuleRuns, Condition: "node.moon"},
		"a user runs no task":   {Action: api.RuleRuns, Task: "nightly", RouteQuery: api.RouteQuery{User: "ada"}},
		"an action of tomorrow": {Action: "close", Condition: "true"},
	} {
		if _, err := c.TestRule(ctx, bad); !errors.As(err, &p) || p.Status >= 500 {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestRuleTestOfTasks(t *testing.T) { synctest.Test(t, testRuleTestOfTasks) }

func testRuleTestOfTasks(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	if _, err := r.client(n1, r.tok.Admin).PutRule(ctx, "batch", api.RuleSpec{Action: api.RuleRuns, Resource: "nightly*", Condition: "true"}); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct{ ask, want api.RuleTest }{
		"stored":   {api.RuleTest{Name: "batch", Task: "nightly"}, api.RuleTest{Name: "batch", Action: api.RuleRuns, Resource: "nightly*", Condition: "true", Task: "nightly"}},
		"new":      {api.RuleTest{Action: api.RuleRuns, Condition: "false"}, api.RuleTest{Action: api.RuleRuns, Resource: "*", Condition: "false"}},
		"in force": {api.RuleTest{Action: api.RuleRuns, Task: "nightly"}, api.RuleTest{Action: api.RuleRuns, Resource: "*", Task: "nightly"}},
	} {
		got, err := r.client(n1, r.tok.Viewer).TestRule(ctx, c.ask)
		if asked := r.node[n1].b.tested; err != nil || asked != c.want || got.Action != api.RuleRuns {
			t.Errorf("%s: asked %+v, want %+v; action %q, %v", name, asked, c.want, got.Action, err)
		}
	}
}

func TestRoute(t *testing.T) { synctest.Test(t, testRoute) }

func testRoute(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n1, r.tok.Viewer)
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
		{"rule", "", view(out(n2, "engine-dead", ""), out(n1, "rule", "a")), "out out", "refused: rule a excludes all available engines"},
		{"full", "", view(out(n1, "engine-full", ""), out(n2, "engine-full", "")), "out out", "2 of 2 engines): engine-full"},
		{"none", "", view(), "", "no node has an engine"},
		{"stays", r.node[n2].b.sessions[0].ID, view(in(n1), out(n2, "rule", "a")), "in chosen", "stays on builtin on node beta"},
		{"lost", r.node[n2].b.sessions[0].ID, view(in(n1), out(n2, "engine-dead", "")), "in chosen", "it moves at its next request to one of 1 engines"},
	} {
		runStep(t, k.name, func(t *testing.T) {
			r.node[n1].b.route = k.view
			got, err := c.ExplainRoute(ctx, api.RouteQuery{Document: "sales", User: "ada", Client: "192.0.2.1", Path: "/x"}, k.session)
			testkit.OK(t, err)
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
			if len(k.view.Engines)+len(rest) < len(r.tr.FSM.View().Nodes()) || slices.ContainsFunc(rest, func(e api.RouteEngine) bool { return e.Reason != "no-engine" }) {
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
	c := r.client(n1, r.tok.Admin)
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
		if err != nil || strings.HasPrefix(got.Verdict, "refused: "+k.client+" is not in an allowed network") != k.refused || (len(got.Networks) == 2) != (k.application == "") {
			t.Errorf("%q from %q: %s, %v, %v", k.application, k.client, got.Verdict, got.Networks, err)
		}
	}
}
