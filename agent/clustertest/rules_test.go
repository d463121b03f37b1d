package clustertest

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// A rule applies at every door. One that excludes all engines rejects users, which the status reports.
func TestRulesRestrictWhereSessionsOpen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		ctx := t.Context()
		set(t, c.Node(1), "door.show_node", "true")
		central := c.WaitCentral()
		client := c.Node(1).API()

		// A rule keeps matching documents off the central node.
		_, err := client.PutRule(ctx, "off-central", api.RuleSpec{Resource: "App_*", Condition: "node.is_central == false"}, api.IfAbsent())
		testkit.OK(t, err)
		c.Settle()
		for i := range 12 {
			if _, node, _ := ask(t, c, c.Node(1+i%3), "", "/doc/App_1"); node == central.Name || node == "" {
				t.Fatalf("a session opened on %q, want any node but the central %s", node, central.Name)
			}
		}
		free := map[string]bool{}
		for i := range 30 {
			_, node, _ := ask(t, c, c.Node(1+i%3), "", "/doc/other")
			free[node] = true
		}
		if !free[central.Name] {
			t.Errorf("no session of another document is on %s, want some: %v", central.Name, free)
		}

		r, err := c.Node(2).API().ExplainRoute(ctx, api.RouteQuery{Document: "App_1"}, "")
		testkit.OK(t, err)
		if len(r.Engines) != 3 || r.Engines[2].Node.Name != central.Name || r.Engines[2].Rule != "off-central" ||
			r.Engines[2].Verdict != api.RouteOut ||
			r.Engines[0].Verdict != api.RouteChosen || r.Engines[1].Verdict != api.RouteIn {
			t.Errorf("ExplainRoute() = %s %+v, want the central node last and excluded by the rule", r.Verdict, r.Engines)
		}

		// A rule that allows no engine refuses users.
		_, err = client.PutRule(ctx, "nowhere", api.RuleSpec{Resource: "App_2", Condition: "false"})
		testkit.OK(t, err)
		c.Settle()
		status, node, code := ask(t, c, c.Node(3), "", "/doc/App_2")
		if status != http.StatusServiceUnavailable || code != "no_engine_allowed" {
			t.Errorf("GET with a rule that allows no engine: status %d %s from %q, want 503 no_engine_allowed", status, code, node)
		}
		st, err := c.Node(3).API().Status(ctx)
		testkit.OK(t, err)
		if !strings.Contains(strings.Join(st.Warnings, "\n"), "rule nowhere allows no engine") {
			t.Errorf("the warnings are %q, want one about the rule nowhere", st.Warnings)
		}

		// A condition can be tested, and rules can be removed.
		tested, err := client.TestRule(ctx, api.RuleTest{Condition: "node.name == '" + central.Name + "'"})
		testkit.OK(t, err)
		for _, e := range tested.Engines {
			if e.Allowed != (e.Node.Name == central.Name) {
				t.Errorf("TestRule returned %+v, want only the central node allowed", e)
			}
		}
		for _, name := range []string{"nowhere", "off-central"} {
			testkit.OK(t, client.RemoveRule(ctx, name))
		}
		c.Settle()
		if status, node, _ := ask(t, c, c.Node(3), "", "/doc/App_2"); node == "" {
			t.Errorf("GET after the rules were removed: status %d, want an engine's response", status)
		}
	})
}
