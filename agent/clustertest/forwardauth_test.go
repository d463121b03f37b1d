package clustertest

import (
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// startAuthService starts a forward authentication service on each machine's loopback. It takes a second, and trusts "Authorization:
// NAME GROUPS". It returns a counter of connections.
func startAuthService(t *testing.T, c *Cluster) *atomic.Int64 {
	t.Helper()
	var connections atomic.Int64
	for _, n := range c.Up() {
		ln, err := n.Host.Listen(t.Context(), "tcp", "127.0.0.1:9091")
		testkit.OK(t, err)
		s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			time.Sleep(time.Second)
			name, groups, ok := strings.Cut(r.Header.Get("Authorization"), " ")
			if !ok {
				w.WriteHeader(http.StatusUnauthorized)
				return
			}
			w.Header().Set("X-Who", name)
			w.Header().Set("X-Teams", groups)
		}), ConnState: func(_ net.Conn, state http.ConnState) {
			if state == http.StateNew {
				connections.Add(1)
			}
		}}
		go func() { _ = s.Serve(ln) }() // Serve returns when the cleanup closes the server
		t.Cleanup(func() { _ = s.Close() })
	}
	return &connections
}

// TestForwardAuthIdentifiesUsersAtEveryDoor checks that each of its settings applies at every door, and that grants, seats and engines
// use the service's response.
func TestForwardAuthIdentifiesUsersAtEveryDoor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 2)
		ctx, client, connections := t.Context(), c.apis[c.nodes[0].Name], startAuthService(t, c.Cluster)
		change := func(pairs ...string) {
			t.Helper()
			for i := 0; i < len(pairs); i += 2 {
				c.set(pairs[i], pairs[i+1])
			}
			c.Settle()
		}
		request := func(when, who string, want int) (engine http.Header) {
			t.Helper()
			for _, n := range c.nodes {
				s := c.NewBrowser(n).Get("/doc/sales", "Authorization", who, "X-Teams", "forged")
				if engine = s.echo.Header; s.status != want {
					t.Errorf("%s, %q at %s: %d, want %d", when, who, n.Name, s.status, want)
				}
			}
			return engine
		}

		// Users are refused until the service is fully configured.
		change("user.source", "forward-auth")
		if request("without hosts", "ada x", http.StatusNotFound); !c.warns(c.nodes[1], "user.forward_url is not set") {
			t.Error("the status has no warning about user.forward_url, want one")
		}
		hosts := []string{c.nodes[0].Host.IP(), c.nodes[1].Host.IP()}
		change("user.forward_hosts", strings.Join(hosts, ","))
		request("without an address", "ada x", http.StatusServiceUnavailable)
		change("user.forward_url", "http://127.0.0.1:9091/verify", "user.forward_user_header", "X-Who",
			"user.forward_groups_header", "X-Teams", "user.forward_groups_separator", "|",
			"user.ignore_case", "true", "engine.identity", "grafana")
		request("not signed in", "", http.StatusUnauthorized)
		h := request("signed in", "Ada x", http.StatusOK)
		if h.Get("X-Webauth-User") != "ada" || h["X-Teams"] != nil || connections.Load() != 2 {
			t.Errorf("the engine got %v, and the service %d connections; want the user ada without X-Teams, and 2", h, connections.Load())
		}

		// Grants and seats follow the groups in the service's response.
		_, err := client.PutGrant(ctx, "sales", api.GrantSpec{Document: "sales", To: []string{"group:finance"}})
		testkit.OK(t, err)
		c.license("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;1")
		change("user.forward_headers", "X-Teams", "license.assign", "none")
		request("of another group", "ben sales,finance", http.StatusForbidden)
		request("without a seat", "ben sales|finance", http.StatusPaymentRequired)
		if g, err := client.PutSeatGroup(ctx, "finance"); err != nil || len(g.Warnings) > 0 {
			t.Fatalf("PutSeatGroup = %+v, %v; want no warnings", g, err)
		}
		c.WaitSame()
		if h := request("a member", "ben sales|finance", http.StatusOK); h.Get("X-Teams") != "sales|finance" {
			t.Errorf("the engine got %v, want the service's X-Teams", h)
		}
		request("after leaving the group", "ben sales", http.StatusForbidden)
		if l, err := client.SeatGroups(ctx); err != nil || l.Items[0].Users != 0 {
			t.Errorf("after the member left, SeatGroups() = %+v, %v; want no users", l.Items, err)
		}

		// An application may have its own timeout.
		change("user.forward_timeout", "500ms")
		request("a slow service", "ben finance", http.StatusServiceUnavailable)
		own := map[string]string{"user.forward_timeout": "2s"}
		_, err = client.PutApplication(ctx, "fake", api.ApplicationSpec{Hosts: hosts, Engines: []string{"fake*"}, Settings: own})
		testkit.OK(t, err)
		change("user.forward_hosts", "other.example")
		request("an application that waits longer", "", http.StatusUnauthorized)

		// Unsafe values are rejected.
		for key, value := range map[string]string{
			"user.forward_url": "http://auth.example/", "user.forward_headers": "Remote-User,Cookie",
			"user.forward_user_header": "X-Usher-User", "user.forward_hosts": "https://a",
		} {
			if _, err := client.SetSetting(ctx, key, value); err == nil {
				t.Errorf("set %s = %s succeeded, want an error", key, value)
			}
		}
	})
}

func TestForwardAuthRefusesAHostThatOnlyAnyHostMatchesUnlessItIsListed(t *testing.T) {
	t.Parallel()
	for _, prefix := range []string{"", "/doc/"} {
		synctest.Test(t, func(t *testing.T) {
			c := newClusterWithEngines(t, 1)
			n := c.Node(1)
			startAuthService(t, c.Cluster)
			c.succeeds(n.API().PutApplication(t.Context(), "all", api.ApplicationSpec{
				Hosts: []string{"*" + prefix, "wiki.example" + prefix, "*.labs.example" + prefix}, Engines: []string{"fake*"},
				Settings: map[string]string{
					"user.source": "forward-auth", "user.forward_url": "http://127.0.0.1:9091/verify", "user.forward_user_header": "X-Who",
				},
			}))
			c.Settle()
			if !c.warns(n, "user.forward_hosts is empty") {
				t.Error("the status has no warning about user.forward_hosts, want one")
			}

			if got := must(n.API().SetSetting(t.Context(), "user.forward_hosts", "bi.example")).Warnings; len(got) > 0 {
				t.Errorf("setting user.forward_hosts warns %q, want no warning", got)
			}
			c.Settle()
			for host, want := range map[string]int{
				"WIKI.example.:8080": http.StatusOK, "a.labs.example": http.StatusOK, "bi.example": http.StatusOK,
				"public.example": http.StatusNotFound, "labs.example": http.StatusNotFound, n.Host.IP(): http.StatusNotFound,
			} {
				if got := c.NewBrowser(n).OnHost(host).Get("/doc/sales", "Authorization", "ada x"); got.status != want {
					t.Errorf("with the host *%s, %s gets %d, want %d", prefix, host, got.status, want)
				}
			}
		})
	}
}

func TestForwardAuthObeysEgressRestrictions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const linkLocal = "169.254.7.7" // in the network of this test, which is in memory
		c := newClusterWithEngines(t, 1)
		ln, err := c.Net.Host("service", linkLocal).Listen(t.Context(), "tcp", linkLocal+":443")
		testkit.OK(t, err)
		defer ln.Close()
		var dialed atomic.Bool
		go func() {
			if c, err := ln.Accept(); err == nil {
				dialed.Store(true)
				_ = c.Close()
			}
		}()
		c.set("user.forward_hosts", c.nodes[0].Host.IP())
		c.set("user.forward_url", "https://"+linkLocal)
		c.set("user.source", "forward-auth")
		for _, allowed := range []bool{false, true} {
			if allowed {
				c.set(egress.Setting, linkLocal)
			}
			c.Settle()
			if s := c.NewBrowser(c.nodes[0]).Get("/"); s.status != http.StatusServiceUnavailable || dialed.Load() != allowed {
				t.Errorf("address allowed: %v; got status %d and dialed: %v, want 503 and a dial only if allowed",
					allowed, s.status, dialed.Load())
			}
		}
	})
}
