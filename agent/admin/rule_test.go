package admin

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// markedError is a validation error that marks a position in a condition.
type markedError struct{}

func (markedError) Error() string { return "condition: line 1, column 6: unknown name" }

func (markedError) Marked() string { return "node.moon\n     ^" }

func TestRules(t *testing.T) { synctest.Test(t, testRules) }

func testRules(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n1, r.tok.admin)
	seven := 7
	first, err := c.PutRule(ctx, "finance", api.RuleSpec{Resource: "Finance*", Condition: "true", Priority: &seven, Comment: "why"}, api.IfAbsent())
	if err != nil {
		t.Fatal(err)
	}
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
	if got, err := c.PutRule(ctx, "plain", api.RuleSpec{Resource: "*", Condition: "true"}); err != nil || got.Priority != defaultRulePriority {
		t.Errorf("without a priority: %+v, %v", got, err)
	}
	if got, err := c.PutRule(ctx, "nightly", api.RuleSpec{Action: api.RuleRuns, Resource: "nightly*", Condition: "true"}); err != nil || got.Action != api.RuleRuns || first.Action != api.RuleOpens {
		t.Errorf("for tasks: %+v, %v; the first has the action %q", got, err, first.Action)
	}
	if r.tr.fsm.View().Rule("nightly").Action != fsm.RuleRun || r.tr.fsm.View().Rule("plain").Action != fsm.RuleOpen {
		t.Error("the actions are not those of the state")
	}
	if _, err := c.PutRule(ctx, "close", api.RuleSpec{Action: "close", Resource: "*", Condition: "true"}); !errors.As(err, &p) || !strings.Contains(p.Detail, "use open or run") {
		t.Errorf("an unknown action: %v", err)
	}
	_, err = c.PutRule(ctx, "bad", api.RuleSpec{Resource: "*", Condition: "node.moon"})
	if !errors.As(err, &p) || p.Status != 422 || !strings.Contains(p.Detail, "column 6") || !strings.Contains(p.Next, "     ^") {
		t.Errorf("a typing mistake: %+v", p)
	}
	if r.tr.fsm.View().Rule("bad") != nil {
		t.Error("it was stored")
	}
	l, err := c.Rules(ctx)
	if err != nil || len(l.Items) != 5 || l.Items[0].Name != "finance" {
		t.Errorf("%+v, %v", l.Items, err)
	}
	if err := c.RemoveRule(ctx, "finance"); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Rule(ctx, "finance"); !errors.As(err, &p) || p.Code != api.CodeNotFound {
		t.Errorf("after it was removed: %v", err)
	}
}

func TestRuleTest(t *testing.T) { synctest.Test(t, testRuleTest) }

func testRuleTest(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n1, r.tok.viewer)
	if _, err := r.client(n1, r.tok.admin).PutRule(ctx, "stored", api.RuleSpec{Resource: "Finance*", Condition: "true"}); err != nil {
		t.Fatal(err)
	}
	got, err := c.TestRule(ctx, api.RuleTest{Name: "stored", RouteQuery: api.RouteQuery{Document: "Sales", User: "ada"}})
	if err != nil {
		t.Fatal(err)
	}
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
	if _, err := r.client(n1, r.tok.admin).PutRule(ctx, "batch", api.RuleSpec{Action: api.RuleRuns, Resource: "nightly*", Condition: "true"}); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct{ ask, want api.RuleTest }{
		"stored":   {api.RuleTest{Name: "batch", Task: "nightly"}, api.RuleTest{Name: "batch", Action: api.RuleRuns, Resource: "nightly*", Condition: "true", Task: "nightly"}},
		"new":      {api.RuleTest{Action: api.RuleRuns, Condition: "false"}, api.RuleTest{Action: api.RuleRuns, Resource: "*", Condition: "false"}},
		"in force": {api.RuleTest{Action: api.RuleRuns, Task: "nightly"}, api.RuleTest{Action: api.RuleRuns, Resource: "*", Task: "nightly"}},
	} {
		got, err := r.client(n1, r.tok.viewer).TestRule(ctx, c.ask)
		if asked := r.node[n1].b.tested; err != nil || asked != c.want || got.Action != api.RuleRuns {
			t.Errorf("%s: asked %+v, want %+v; action %q, %v", name, asked, c.want, got.Action, err)
		}
	}
}
