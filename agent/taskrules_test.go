package agent

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	gocmp "github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// withRules calls f with an agent that has compiled the given rules without validating them.
func withRules(t *testing.T, all []fsm.Rule, f func(*testing.T, *Agent)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		withAgent(t, func(a *Agent) {
			for _, r := range all {
				res, err := a.running.Load().store.Apply(t.Context(), fsm.Proposal{
					Actor: fsm.Actor{Kind: fsm.ActorLocal, ID: "root"}, Command: &fsm.PutRule{Rule: r},
				})
				if err == nil {
					err = res.Err()
				}
				testkit.OK(t, err)
			}
			time.Sleep(time.Second) // fake time: wait until the rules are compiled
			f(t, a)
		})
	})
}

func runRule(name, resource, condition string) fsm.Rule {
	return fsm.Rule{Name: name, Resource: resource, Condition: condition, Priority: 100, Action: fsm.RuleRun}
}

func TestTaskRulesDecideWhereATaskMayRun(t *testing.T) {
	all := []fsm.Rule{
		runRule("batch", "nightly*", "'batch' in node.tags"),
		runRule("quiet", "hourly", "engine.name == 'shiny' && engine.id endsWith '/shiny' && engine.sessions < 5 && engine.holds_document"),
		runRule("plain", "script", "[engine.id, engine.name, document.key, user.name, client.address, request.path] == ['', '', '', '', '', '']"),
		runRule("itself", "self", "task.name == 'self' && len(task.labels) == 0 && document.key == 'sales' && node.name == 'bi-1'"),
		runRule("newer", "new", "node.moon == 1"),
		{Name: "closed", Resource: "*", Condition: "false", Priority: 1},
	}
	load := func(sessions int) peer.Load {
		return peer.Load{Engines: []peer.EngineLoad{{Name: "shiny", Sessions: sessions, Documents: []string{"people", "sales"}}}}
	}
	withRules(t, all, func(t *testing.T, a *Agent) {
		for _, c := range []struct {
			name, task, document string
			tags                 []string
			load                 peer.Load
			engine, want         string
		}{
			{"a node with the tag", "nightly-1", "sales", []string{"batch"}, load(0), "shiny", ""},
			{"a node without", "nightly-1", "sales", nil, load(0), "shiny", "batch"},
			{"another task", "other", "sales", nil, load(0), "shiny", ""},
			{"an engine with few sessions", "hourly", "sales", nil, load(4), "shiny", ""},
			{"with many", "hourly", "sales", nil, load(5), "shiny", "quiet"},
			{"without the document", "hourly", "other", nil, load(4), "shiny", "quiet"},
			{"an engine that reported nothing", "hourly", "sales", nil, peer.Load{}, "shiny", "quiet"},
			{"no engine", "script", "", nil, load(3), "", ""},
			{"the task itself", "self", "sales", nil, load(3), "shiny", ""},
			{"a broken rule", "new", "sales", nil, load(3), "shiny", "newer"},
		} {
			n := &fsm.Node{ID: "0123456789abcdef", Name: "bi-1", Tags: c.tags}
			task := &fsm.Task{Name: c.task, Document: c.document}
			if got := a.running.Load().projection.TaskRules()(task, n, c.load, c.engine); got != c.want {
				t.Errorf("%s: excluded by the rule %q, want %q", c.name, got, c.want)
			}
		}
		reported := 0
		for _, w := range a.running.Load().backend.Local().Warnings {
			if strings.Contains(w, "rule newer cannot be evaluated and allows no node") {
				reported++
			}
		}
		if reported != 1 {
			t.Errorf("the status reports the broken rule %d times, want once", reported)
		}
	})
}

// TestDoorIgnoresTaskRules checks that task rules do not affect sessions, even if a document has the same name as a task.
func TestDoorIgnoresTaskRules(t *testing.T) {
	all := []fsm.Rule{
		runRule("nobody", "*", "false"), runRule("newer", "*", "node.moon == 1"),
		{Name: "closed", Resource: "closed", Condition: "false", Priority: 100},
	}
	withRules(t, all, func(t *testing.T, a *Agent) {
		engines := []placement.Candidate{{Engine: peer.MakeEngineID(a.ID(), "builtin")}}
		for _, c := range []struct {
			document string
			rules    []string
			allowed  int
			by       string
		}{
			{"", []string{}, 1, ""},
			{"sales", []string{}, 1, ""},
			{"closed", []string{"closed"}, 0, "closed"},
		} {
			left, by := a.running.Load().projection.Narrow(balancer.FilterRequest{Document: c.document}, engines)
			if names := a.running.Load().projection.Names(c.document); len(left) != c.allowed ||
				by != c.by || !slices.Equal(names, c.rules) {
				t.Errorf("document %q: %d engines are left, decided by %q of the rules %q, want %d, %q and %q",
					c.document, len(left), by, names, c.allowed, c.by, c.rules)
			}
		}
	})
}

func TestDryRunOfATaskRuleReportsEachEngine(t *testing.T) {
	all := []fsm.Rule{runRule("nobody", "nightly*", "false"), runRule("newer", "new", "node.moon == 1")}
	withRules(t, all, func(t *testing.T, a *Agent) {
		node, engine := api.Ref{ID: a.ID()}, peer.MakeEngineID(a.ID(), "builtin")
		task := fsm.Task{Name: "nightly", Document: "sales", Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}
		_, err := a.running.Load().store.Apply(t.Context(), fsm.Proposal{Command: &fsm.PutTask{Task: task}})
		testkit.OK(t, err)
		for _, c := range []struct {
			name string
			ask  api.RuleTest
			fits bool
			want api.RuleTestEngine
		}{
			{"all rules", api.RuleTest{Task: "nightly"}, true, api.RuleTestEngine{Engine: engine, Node: node, Rule: "nobody"}},
			{"no rule", api.RuleTest{Task: "other"}, false, api.RuleTestEngine{Node: node, Allowed: true}},
			{"one", api.RuleTest{Task: "nightly", Resource: "n*", Condition: "engine.name == 'builtin'"}, true, api.RuleTestEngine{Engine: engine, Node: node, Allowed: true}},
			{"one for others", api.RuleTest{Task: "nightly", Resource: "x*", Condition: "false"}, false, api.RuleTestEngine{Engine: engine, Node: node}},
			{"a document that is given", api.RuleTest{
				Task: "new", Resource: "*", Condition: "document.key == 'people'", RouteQuery: api.RouteQuery{Document: "people"},
			}, true, api.RuleTestEngine{Engine: engine, Node: node, Allowed: true}},
		} {
			c.ask.Action = api.RuleRuns
			fits, got := a.running.Load().projection.TestRule(c.ask)
			if diff := gocmp.Diff([]api.RuleTestEngine{c.want}, got); fits != c.fits || diff != "" {
				t.Errorf("%s: TestRule matched: %v, want %v; engines (-want +got):\n%s", c.name, fits, c.fits, diff)
			}
		}
		if _, got := a.running.Load().projection.TestRule(api.RuleTest{Action: api.RuleRuns, Task: "new"}); len(got) != 1 ||
			got[0].Rule != "newer" || got[0].Error == "" {
			t.Errorf("TestRule with a broken rule = %+v, want one engine with the rule newer and its error", got)
		}
	})
}
