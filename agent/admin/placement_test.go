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

func TestApplicationIsCreatedValidatedAndRemoved(t *testing.T) {
	synctest.Test(t, testApplicationIsCreatedValidatedAndRemoved)
}

func testApplicationIsCreatedValidatedAndRemoved(t *testing.T) {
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
	want.Hosts, want.AnswerHeaders = []string{"bi.example"}, map[string]string{}
	want.Settings = map[string]string{"session.scope": "document", "door.head_timeout": "1m"}
	if a.AnswerHeaders == nil {
		a.AnswerHeaders = map[string]string{} // The JSON omits an empty map, so restore it for the comparison.
	}
	if diff := cmp.Diff(want, a.ApplicationSpec); diff != "" || len(a.EngineIDs) == 0 || a.EngineIDs[0].Name() != "builtin" {
		t.Errorf("PutApplication has the engines %v, want builtin; spec (-want +got):\n%s", a.EngineIDs, diff)
	}
	var p *api.Problem
	if _, err := c.PutApplication(ctx, "bi", spec, api.IfAbsent()); !errors.As(err, &p) || p.Code != api.CodePrecondition {
		t.Errorf("a second PutApplication(IfAbsent) = %v, want a failed precondition", err)
	}
	spec.RequestHeaders["Host"] = "x"
	if _, err := c.PutApplication(ctx, "bi", spec); !errors.As(err, &p) || !strings.Contains(p.Detail, "Host") {
		t.Errorf("PutApplication that changes Host = %v, want the agent's validation error", err)
	}
	if _, err := c.Application(ctx, "default"); !errors.As(err, &p) || !strings.Contains(p.Next, "usher setting list") {
		t.Errorf("Application(default) = %v, want an error that suggests usher setting list", err)
	}
	for _, c2 := range []struct {
		application, identity, user, name, problem string
	}{
		{"default", "", "ada", "", "none"},
		{"bi", "grafana", "ada@corp.example", `CORP\ada`, ""},
		{"bi", "grafana", "ada", "", "domain"},
		{"bi", "headers", "ada", "", "engine.identity_headers"},
	} {
		if c2.identity != "" {
			spec.RequestHeaders, spec.Settings = nil, map[string]string{
				"engine.identity": c2.identity, "engine.identity_name": `{domain}\{name}`, "engine.identity_domains": "corp.example=CORP",
			}
			_, err := c.PutApplication(ctx, "bi", spec)
			testkit.OK(t, err)
		}
		u, err := c.AssertedUser(ctx, c2.application, c2.user)
		if err != nil || u.Name != c2.name || (u.Problem == "") != (c2.problem == "") || !strings.Contains(u.Problem, c2.problem) {
			t.Errorf("AssertedUser(%s) with the identity %q = %+v, %v; want the name %q and the problem %q",
				c2.user, c2.identity, u, err, c2.name, c2.problem)
		}
	}
	if _, err := c.AssertedUser(ctx, "none", "ada"); !errors.As(err, &p) || p.Code != api.CodeNotFound {
		t.Errorf("AssertedUser of an unknown application = %v, want the problem not found", err)
	}
	r.node[n1].b.sessions = []api.Session{testSession("s1", n1, "bi:sales")}
	sessions, err := c.Sessions(ctx, api.SessionFilter{})
	if err != nil || len(sessions.Items) == 0 || sessions.Items[0].Application != "bi" {
		t.Errorf("Sessions = %+v, %v; want a session of the application bi", sessions.Items, err)
	}
	if err := c.RemoveApplication(ctx, "bi"); err != nil {
		t.Error(err)
	}
	if l, err := c.Applications(ctx); err != nil || len(l.Items) != 0 {
		t.Errorf("Applications after the removal = %+v, %v; want none", l.Items, err)
	}
}

// markedError is a validation error that marks a position in a condition.
type markedError struct{}

func (markedError) Error() string { return "condition: line 1, column 6: unknown name" }

func (markedError) Marked() string { return "node.moon\n     ^" }

func TestPlacementRulesAreStoredValidatedAndRemoved(t *testing.T) {
	synctest.Test(t, testPlacementRulesAreStoredValidatedAndRemoved)
}

func testPlacementRulesAreStoredValidatedAndRemoved(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n1, r.tok.Admin)
	seven := 7
	first, err := c.PutRule(ctx, "finance",
		api.RuleSpec{Resource: "Finance*", Condition: "true", Priority: &seven, Comment: "why"}, api.IfAbsent())
	testkit.OK(t, err)
	if first.Priority != 7 || first.Resource != "Finance*" || first.Comment != "why" || first.By == "" || first.Etag == "" {
		t.Errorf("PutRule = %+v, want the given fields, an author and an etag", first)
	}
	var p *api.Problem
	if _, err := c.PutRule(ctx, "finance", api.RuleSpec{Resource: "*", Condition: "true"}, api.IfAbsent()); !errors.As(err, &p) ||
		p.Code != api.CodePrecondition {
		t.Errorf("a second PutRule(IfAbsent) = %v, want a failed precondition", err)
	}
	zero := 0
	if got, err := c.PutRule(ctx, "zero", api.RuleSpec{Resource: "*", Condition: "true", Priority: &zero}); err != nil ||
		got.Priority != 0 {
		t.Errorf("PutRule with priority 0 = %+v, %v; want priority 0", got, err)
	}
	if got, err := c.PutRule(ctx, "plain", api.RuleSpec{Resource: "*", Condition: "true"}); err != nil || got.Priority != 100 {
		t.Errorf("PutRule without a priority = %+v, %v; want priority 100", got, err)
	}
	if got, err := c.PutRule(ctx, "nightly", api.RuleSpec{Action: api.RuleRuns, Resource: "nightly*", Condition: "true"}); err != nil ||
		got.Action != api.RuleRuns || first.Action != api.RuleOpens {
		t.Errorf("PutRule for tasks = %+v, %v, and the default action is %q; want run and open", got, err, first.Action)
	}
	if r.tr.FSM.View().Rule("nightly").Action != fsm.RuleRun || r.tr.FSM.View().Rule("plain").Action != fsm.RuleOpen {
		t.Error("the stored rules have other actions, want run for nightly and open for plain")
	}
	if _, err := c.PutRule(ctx, "close", api.RuleSpec{Action: "close", Resource: "*", Condition: "true"}); !errors.As(err, &p) ||
		!strings.Contains(p.Detail, "use open or run") {
		t.Errorf("PutRule with an unknown action = %v, want \"use open or run\"", err)
	}
	_, err = c.PutRule(ctx, "bad", api.RuleSpec{Resource: "*", Condition: "node.moon"})
	if !errors.As(err, &p) || p.Status != 422 || !strings.Contains(p.Detail, "column 6") || !strings.Contains(p.Next, "     ^") {
		t.Errorf("PutRule with an invalid condition = %+v, want 422 that marks column 6", p)
	}
	if r.tr.FSM.View().Rule("bad") != nil {
		t.Error("the invalid rule was stored, want it rejected")
	}
	l, err := c.Rules(ctx)
	if err != nil || len(l.Items) != 5 || l.Items[0].Name != "finance" {
		t.Errorf("Rules = %+v, %v; want five, finance first", l.Items, err)
	}
	testkit.OK(t, c.RemoveRule(ctx, "finance"))
	if _, err := c.Rule(ctx, "finance"); !errors.As(err, &p) || p.Code != api.CodeNotFound {
		t.Errorf("Rule after its removal = %v, want the problem not found", err)
	}
}

func TestRuleDryRunReportsAllowedEngines(t *testing.T) {
	synctest.Test(t, testRuleDryRunReportsAllowedEngines)
}

func testRuleDryRunReportsAllowedEngines(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n1, r.tok.Viewer)
	_, err := r.client(n1, r.tok.Admin).PutRule(ctx, "stored", api.RuleSpec{Resource: "Finance*", Condition: "true"})
	testkit.OK(t, err)
	got, err := c.TestRule(ctx, api.RuleTest{Name: "stored", RouteQuery: api.RouteQuery{Document: "Sales", User: "ada"}})
	testkit.OK(t, err)
	asked := r.node[n1].b.tested
	if asked.Resource != "Finance*" || asked.Condition != "true" || asked.Document != "Sales" || asked.User != "ada" {
		t.Errorf("the backend evaluated %+v, want the stored rule for Sales and ada", asked)
	}
	if got.Fits || len(got.Engines) != 2 || got.Engines[0].Node.Name != "alpha" || !got.Engines[0].Allowed || got.Engines[1].Allowed {
		t.Errorf("TestRule = %+v, want no match, and only alpha allowed", got)
	}
	if got.Action != api.RuleOpens || asked.Action != api.RuleOpens {
		t.Errorf("TestRule has the action %q and the backend got %q, want open", got.Action, asked.Action)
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
			t.Errorf("TestRule of the invalid request %q = %v, want a 4xx problem", name, err)
		}
	}
}

func TestRuleDryRunAcceptsTaskRules(t *testing.T) { synctest.Test(t, testRuleDryRunAcceptsTaskRules) }

func testRuleDryRunAcceptsTaskRules(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	batch := api.RuleSpec{Action: api.RuleRuns, Resource: "nightly*", Condition: "true"}
	_, err := r.client(n1, r.tok.Admin).PutRule(ctx, "batch", batch)
	testkit.OK(t, err)
	for name, c := range map[string]struct{ ask, want api.RuleTest }{
		"stored": {
			api.RuleTest{Name: "batch", Task: "nightly"},
			api.RuleTest{Name: "batch", Action: api.RuleRuns, Resource: "nightly*", Condition: "true", Task: "nightly"},
		},
		"new":      {api.RuleTest{Action: api.RuleRuns, Condition: "false"}, api.RuleTest{Action: api.RuleRuns, Resource: "*", Condition: "false"}},
		"in force": {api.RuleTest{Action: api.RuleRuns, Task: "nightly"}, api.RuleTest{Action: api.RuleRuns, Resource: "*", Task: "nightly"}},
	} {
		got, err := r.client(n1, r.tok.Viewer).TestRule(ctx, c.ask)
		if asked := r.node[n1].b.tested; err != nil || asked != c.want || got.Action != api.RuleRuns {
			t.Errorf("%s: the backend evaluated %+v, want %+v; TestRule has the action %q, %v", name, asked, c.want, got.Action, err)
		}
	}
}

func TestRouteExplanationGivesAVerdictPerEngine(t *testing.T) {
	synctest.Test(t, testRouteExplanationGivesAVerdictPerEngine)
}

func testRouteExplanationGivesAVerdictPerEngine(t *testing.T) {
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
				t.Errorf("ExplainRoute has the verdicts %q and says %q, want %q and %q", verdicts, got.Verdict, k.verdicts, k.want)
			}
			if (k.session != "") != (got.Moved != nil && got.Moved.Node.Name == "alpha" && got.Moved.Reason == "engine-dead") {
				t.Errorf("ExplainRoute has the move %+v, want the one from alpha only if a session is named", got.Moved)
			}
			if got.Door.Name != "alpha" || got.Document != "sales" || got.User != "ada" || got.Client != "192.0.2.1" ||
				got.Path != "/x" || !slices.Equal(got.Rules, []string{"a"}) {
				t.Errorf("ExplainRoute = %+v, want alpha's door, the query's fields and rule a", got)
			}
			rest := got.Engines[len(k.view.Engines):]
			if len(k.view.Engines)+len(rest) < len(r.tr.FSM.View().Nodes()) ||
				slices.ContainsFunc(rest, func(e api.RouteEngine) bool { return e.Reason != "no-engine" }) {
				t.Errorf("ExplainRoute lists the remaining nodes as %+v, want each with the reason no-engine", rest)
			}
		})
	}
	if r.node[n1].b.explained.User != "ada" {
		t.Errorf("the backend explained %+v, want the user ada", r.node[n1].b.explained)
	}
	var p *api.Problem
	if _, err := c.ExplainRoute(ctx, api.RouteQuery{}, "ffffffffffffffffffffffffffffffff"); !errors.As(err, &p) ||
		p.Code != api.CodeNotFound {
		t.Errorf("ExplainRoute of an unknown session = %v, want the problem not found", err)
	}
}

// An application's own networks override the cluster's.
func TestRouteExplanationRefusesClientOutsideAllowedNetworks(t *testing.T) {
	synctest.Test(t, testRouteExplanationRefusesClientOutsideAllowedNetworks)
}

func testRouteExplanationRefusesClientOutsideAllowedNetworks(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n1, r.tok.Admin)
	_, err := c.SetSetting(ctx, "door.allow_networks", "192.0.2.0/24,10.0.0.0/8")
	testkit.OK(t, err)
	spec := api.ApplicationSpec{
		Hosts: []string{"bi.example"}, Engines: []string{"built*"}, Settings: map[string]string{"door.allow_networks": ""},
	}
	_, err = c.PutApplication(ctx, "bi", spec)
	testkit.OK(t, err)
	for _, k := range []struct {
		application, client string
		refused             bool
	}{
		{"", "192.0.2.7", false}, {"", "::ffff:10.1.2.3", false}, {"", "", false},
		{"", "203.0.113.7", true}, {"", "home", true}, {"bi", "203.0.113.7", false},
	} {
		r.node[n1].b.route = api.RouteView{
			Application: k.application, Engines: []api.RouteEngine{{Engine: peer.MakeEngineID(n1, "builtin"), Eligible: true}},
		}
		got, err := c.ExplainRoute(ctx, api.RouteQuery{Client: k.client}, "")
		if err != nil || strings.HasPrefix(got.Verdict, "refused: "+k.client+" is not in an allowed network") != k.refused ||
			(len(got.Networks) == 2) != (k.application == "") {
			t.Errorf("ExplainRoute for %q from %q = %q with the networks %v, %v; want refused: %t",
				k.application, k.client, got.Verdict, got.Networks, err, k.refused)
		}
	}
}
