package clustertest

import (
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// ask requests path in a new browser, and returns the status, the node that served it and the door's error code. host may be empty.
func ask(t *testing.T, c *Cluster, at *Node, host, path string) (status int, node, code string) {
	t.Helper()
	r := c.NewBrowser(at).OnHost(host).Get(path)
	testkit.OK(t, r.err)
	return r.status, r.servedBy(), r.errorCode()
}

func TestApplicationHasItsOwnEnginesAndDocuments(t *testing.T) {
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
		testkit.OK(t, err)
		if len(a.EngineIDs) != 1 || a.EngineIDs[0].Node() != c.Node(3).ID() {
			t.Errorf("the application has the engines %v, want only that of n3", a.EngineIDs)
		}

		// Every door serves the new application on that application's engine. It takes no seats, unlike the default application.
		_, err = client.ApplyLicense(ctx, api.LicenseSpec{Text: "NUMBER_OF_CLUSTER_NODES;9\nSESSION_CALS;1"})
		testkit.OK(t, err)
		c.Settle()
		for i := range 6 {
			if status, node, code := ask(t, c, c.Node(1+i%3), "wiki.example", "/doc/sales"); status != http.StatusOK || node != "n3" {
				t.Errorf("GET at the application: %d %s from %q, want 200 from n3", status, code, node)
			}
		}
		for i, want := range []int{http.StatusOK, http.StatusPaymentRequired} {
			if status, node, code := ask(t, c, c.Node(3), "any.example", "/doc/sales"); status != want || node == "n3" {
				t.Errorf("user %d of the default application: %d %s from %q, want %d and not n3", i+1, status, code, node, want)
			}
		}

		// The application's sessions and documents are listed under its name.
		c.Settle()
		sessions, err := c.Node(2).API().Sessions(ctx, api.SessionFilter{Document: "wiki:sales"})
		if err != nil || len(sessions.Items) != 6 || sessions.Items[0].Application != "wiki" {
			t.Errorf("the sessions of wiki:sales: %+v, %v; want six in the application wiki", sessions.Items, err)
		}
		c.Eventually(10*time.Second, "list with the documents of both", func() bool { // engines report their documents periodically
			documents, err := c.Node(2).API().Documents(ctx)
			var keys []string
			for _, d := range documents.Items {
				keys = append(keys, d.Key)
			}
			return err == nil && slices.Equal(keys, []string{"sales", "wiki:sales"})
		})

		// In maintenance, the application refuses users.
		spec.Maintenance = "Later."
		_, err = client.PutApplication(ctx, "wiki", spec)
		testkit.OK(t, err)
		c.Settle()
		status, _, code := ask(t, c, c.Node(2), "wiki.example", "/doc/sales")
		if status != http.StatusServiceUnavailable || code != "maintenance" {
			t.Errorf("GET during maintenance: %d %s, want 503 maintenance", status, code)
		}
	})
}

func TestApplicationIsServedBelowItsPathPrefix(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 2)
		spec := api.ApplicationSpec{Engines: []string{"fake*"}, Settings: map[string]string{"door.strip_prefix": "true"}}
		for _, n := range c.nodes {
			spec.Hosts = append(spec.Hosts, n.Host.IP()+"/Wiki/")
		}
		_, client := c.randomAPI()
		a, err := client.PutApplication(t.Context(), "wiki", spec)
		testkit.OK(t, err)
		check := func(prefix string) {
			t.Helper()
			c.Settle()
			for _, n := range c.nodes {
				if s := c.NewBrowser(n).Get("/Wiki/x"); s.status != http.StatusOK || s.echo.Header.Get("X-Forwarded-Prefix") != prefix {
					t.Errorf("GET /Wiki/x at %s: status %d, and the engine got %v; want 200 and the prefix %q",
						n.Name, s.status, s.echo.Header, prefix)
				}
				// No engine serves paths outside the prefix.
				if s := c.NewBrowser(n).Get("/x"); s.status != http.StatusNotFound {
					t.Errorf("GET /x at %s: status %d, want 404", n.Name, s.status)
				}
			}
		}
		check("/Wiki")
		a.Settings = nil
		_, err = client.PutApplication(t.Context(), "wiki", a.ApplicationSpec)
		testkit.OK(t, err)
		check("")
	})
}

func TestAccessIsExplainedAsTheDoorDecidesItOrNotAtAll(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ada")
		ctx, client := t.Context(), c.Node(1).API()
		for name, host := range map[string]string{"wiki": "p.example/wiki/", "admin": "p.example/wiki/admin/", "hr": "hr.example"} {
			c.putSite(name, host, "door.https", "true")
			c.succeeds(client.PutGrant(ctx, name, api.GrantSpec{Application: name, Document: "*", To: []string{"user:ada"}}))
		}
		c.succeeds(client.PutGrant(ctx, "pub", api.GrantSpec{Application: "wiki", Path: "/wiki/pub/*", To: []string{"anyone"}}))
		c.Settle()

		const cannot, may, mayNot = "cannot be checked", " may open ", " may not open "
		for _, tt := range []struct{ application, host, path, decides, want string }{
			{"hr", "hr.example", "/reports/q1", "hr", mayNot},
			{"hr", "hr.example", "reports/q1", "", cannot},
			{"hr", "hr.example", "https://hr.example/reports/q1", "", cannot},
			{"", "https://hr.example", "/reports/q1", "", cannot},
			{"wiki", "p.example/wiki/", "/pub/a", "", cannot},
			{"wiki", "p.example/wiki/", "/wiki/pub/a", "wiki", may},
			{"wiki", "p.example/wiki/", "/wiki/pub#a", "wiki", may},
			{"wiki", "p.example/wiki/", "/wiki/admin/a", "admin", mayNot},
			{"wiki", "p.example/wiki/", "", "wiki", mayNot},
			{"wiki", "p.example", "/wiki?page=1", "wiki", mayNot},
		} {
			r, err := client.ExplainRoute(ctx, api.RouteQuery{Path: tt.path}, "", api.AtHost(tt.host))
			if r.Application != tt.decides || (err != nil) != (tt.want == cannot) || (r.Refused != "") != (tt.want == mayNot) {
				t.Errorf("%+v: the application %q, refused %q, %v", tt, r.Application, r.Refused, err)
			}
			if tt.application == "" {
				continue
			}

			form := url.Values{"application": {tt.application}, "path": {tt.path}, "user": {""}}
			if page := c.consolePage("people/may?"+form.Encode(), nil); !strings.Contains(page, tt.want) {
				t.Errorf("%+v: Check access shows:\n%s", tt, page)
			}
		}
	})
}
