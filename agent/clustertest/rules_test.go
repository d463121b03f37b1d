package clustertest

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
)

// visit opens a session of a new browser and says where it went.
func visit(t *testing.T, c *Cluster, at *Node, path string) (status int, node, code string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, at.Door()+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	resp, err := c.Browser().Do(req)
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	return resp.StatusCode, resp.Header.Get("X-Usher-Node"), resp.Header.Get("X-Usher-Error")
}

// TestRulesSendSessionsElsewhere checks that a rule applies at every door, follows the central role, and affects only new sessions.
// A rule that excludes all engines rejects users, which the status reports.
func TestRulesSendSessionsElsewhere(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		ctx := t.Context()
		set(t, c.Node(1), "door.show_node", "true")
		central := c.WaitCentral()
		client := c.Node(1).API()
		if _, err := client.PutRule(ctx, "off-central", api.RuleSpec{Resource: "App_*", Condition: "node.is_central == false"}, api.IfAbsent()); err != nil {
			t.Fatal(err)
		}
		c.Settle()
		for i := range 12 {
			if _, node, _ := visit(t, c, c.Node(1+i%3), "/doc/App_1"); node == central.Name || node == "" {
				t.Fatalf("a session went to %q, central is %s", node, central.Name)
			}
		}
		free := map[string]bool{}
		for i := range 30 {
			_, node, _ := visit(t, c, c.Node(1+i%3), "/doc/other")
			free[node] = true
		}
		if !free[central.Name] {
			t.Errorf("no session of another document is on %s: %v", central.Name, free)
		}

		r, err := c.Node(2).API().ExplainRoute(ctx, api.RouteQuery{Document: "App_1"}, "")
		if err != nil {
			t.Fatal(err)
		}
		if len(r.Engines) != 3 || r.Engines[2].Node.Name != central.Name || r.Engines[2].Rule != "off-central" || r.Engines[2].Verdict != api.RouteOut ||
			r.Engines[0].Verdict != api.RouteChosen || r.Engines[1].Verdict != api.RouteIn {
			t.Errorf("explained: %s %+v", r.Verdict, r.Engines)
		}

		if _, err := client.PutRule(ctx, "nowhere", api.RuleSpec{Resource: "App_2", Condition: "false"}); err != nil {
			t.Fatal(err)
		}
		c.Settle()
		if status, node, code := visit(t, c, c.Node(3), "/doc/App_2"); status != http.StatusServiceUnavailable || code != "no_engine_allowed" {
			t.Errorf("status %d %s on %q", status, code, node)
		}
		st, err := c.Node(3).API().Status(ctx)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(strings.Join(st.Warnings, "\n"), "rule nowhere allows no engine") {
			t.Errorf("warnings: %q", st.Warnings)
		}
		tested, err := client.TestRule(ctx, api.RuleTest{Condition: "node.name == '" + central.Name + "'"})
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range tested.Engines {
			if e.Allowed != (e.Node.Name == central.Name) {
				t.Errorf("tested: %+v", e)
			}
		}
		for _, name := range []string{"nowhere", "off-central"} {
			if err := client.RemoveRule(ctx, name); err != nil {
				t.Fatal(err)
			}
		}
		c.Settle()
		if status, node, _ := visit(t, c, c.Node(3), "/doc/App_2"); node == "" {
			t.Errorf("after the rules were removed: %d", status)
		}
	})
}
