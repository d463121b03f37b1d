package clustertest

import (
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// ask opens a session of a new browser at a host.
func ask(t *testing.T, c *Cluster, at *Node, host, path string) (status int, node, code string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, at.Door()+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Host = host
	resp, err := c.Browser().Do(req)
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	return resp.StatusCode, resp.Header.Get("X-Usher-Node"), resp.Header.Get("X-Usher-Error")
}

// TestApplications: an application that is added on one node is served by every door, on its own engines, without seats of
// the license and with documents of its own, and can be closed.
func TestApplications(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, func(n *Node) {
			if n.Name == "n3" {
				n.Config.Engines = []string{"wiki=builtin"}
			}
		})
		ctx, client := t.Context(), c.Node(1).API()
		set(t, c.Node(1), "door.show_node", "true")
		spec := api.ApplicationSpec{Hosts: []string{"wiki.example"}, Engines: []string{"wiki*"}}
		a, err := client.PutApplication(ctx, "wiki", spec, api.IfAbsent())
		if err != nil {
			t.Fatal(err)
		}
		if len(a.EngineIDs) != 1 || a.EngineIDs[0].Node() != c.Node(3).ID() {
			t.Errorf("its engines are %v", a.EngineIDs)
		}
		if _, err := client.ApplyLicense(ctx, api.LicenseSpec{Text: "NUMBER_OF_CLUSTER_NODES;9\nSESSION_CALS;1"}); err != nil {
			t.Fatal(err)
		}
		c.Settle()
		for i := range 6 {
			if status, node, code := ask(t, c, c.Node(1+i%3), "wiki.example", "/doc/sales"); status != http.StatusOK || node != "n3" {
				t.Errorf("the application: %d %s on %q", status, code, node)
			}
		}
		for i, want := range []int{http.StatusOK, http.StatusPaymentRequired} {
			if status, node, code := ask(t, c, c.Node(3), "any.example", "/doc/sales"); status != want || node == "n3" {
				t.Errorf("user %d of the default application: %d %s on %q", i+1, status, code, node)
			}
		}
		c.Settle()
		sessions, err := c.Node(2).API().Sessions(ctx, api.SessionFilter{Document: "wiki:sales"})
		if err != nil || len(sessions.Items) != 6 || sessions.Items[0].Application != "wiki" {
			t.Errorf("sessions: %+v, %v", sessions.Items, err)
		}
		c.Eventually(10*time.Second, "list with the documents of both", func() bool { // engines report their documents periodically
			documents, err := c.Node(2).API().Documents(ctx)
			var keys []string
			for _, d := range documents.Items {
				keys = append(keys, d.Key)
			}
			return err == nil && slices.Equal(keys, []string{"sales", "wiki:sales"})
		})
		spec.Maintenance = "Later."
		if _, err := client.PutApplication(ctx, "wiki", spec); err != nil {
			t.Fatal(err)
		}
		c.Settle()
		if status, _, code := ask(t, c, c.Node(2), "wiki.example", "/doc/sales"); status != http.StatusServiceUnavailable || code != "maintenance" {
			t.Errorf("in maintenance: %d %s", status, code)
		}
	})
}

// TestApplicationAtAPath: a path of a host leads to its application from every door, with the path or without.
func TestApplicationAtAPath(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, 2)
		spec := api.ApplicationSpec{Engines: []string{"lab*"}, Settings: map[string]string{"door.strip_prefix": "true"}}
		for _, n := range b.nodes {
			spec.Hosts = append(spec.Hosts, n.Host.IP()+"/Wiki/")
		}
		_, client := b.random()
		a, err := client.PutApplication(t.Context(), "wiki", spec)
		if err != nil {
			t.Fatal(err)
		}
		look := func(prefix string) {
			t.Helper()
			b.Settle()
			for _, n := range b.nodes {
				if s := b.user(n).get("/Wiki/x"); s.status != http.StatusOK || s.echo.Header.Get("X-Forwarded-Prefix") != prefix {
					t.Errorf("at %s: %d %v", n.Name, s.status, s.echo.Header)
				}
				if s := b.user(n).get("/x"); s.status != http.StatusServiceUnavailable { // the rest has no engine
					t.Errorf("beside it at %s: %d", n.Name, s.status)
				}
			}
		}
		look("/Wiki")
		a.Settings = nil
		if _, err := client.PutApplication(t.Context(), "wiki", a.ApplicationSpec); err != nil {
			t.Fatal(err)
		}
		look("")
	})
}
