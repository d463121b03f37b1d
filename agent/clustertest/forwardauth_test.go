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
)

// authService starts a forward authentication service on each machine's loopback. It takes a second, and trusts "Authorization:
// NAME GROUPS". It returns a counter of connections.
func authService(t *testing.T, c *Cluster) *atomic.Int64 {
	t.Helper()
	var connections atomic.Int64
	for _, n := range c.Up() {
		ln, err := n.Host.Listen(t.Context(), "tcp", "127.0.0.1:9091")
		if err != nil {
			t.Fatal(err)
		}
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
		go func() { _ = s.Serve(ln) }() // ends with Close
		t.Cleanup(func() { _ = s.Close() })
	}
	return &connections
}

// TestForwardAuth checks that each of its settings applies at every door, and that grants, seats and engines use the service's
// response.
func TestForwardAuth(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, 2)
		ctx, client, connections := t.Context(), b.apis[b.nodes[0].Name], authService(t, b.Cluster)
		change := func(pairs ...string) {
			t.Helper()
			for i := 0; i < len(pairs); i += 2 {
				b.set(pairs[i], pairs[i+1])
			}
			b.Settle()
		}
		look := func(when, who string, want int) (engine http.Header) {
			t.Helper()
			for _, n := range b.nodes {
				s := b.user(n).get("/doc/sales", "Authorization", who, "X-Teams", "forged")
				if engine = s.echo.Header; s.status != want {
					t.Errorf("%s, %q at %s: %d, want %d", when, who, n.Name, s.status, want)
				}
			}
			return engine
		}
		change("user.source", "forward-auth")
		if look("without hosts", "ada x", http.StatusNotFound); !b.warns(b.nodes[1], "user.forward_url is not set") {
			t.Error("the status does not miss the address")
		}
		hosts := []string{b.nodes[0].Host.IP(), b.nodes[1].Host.IP()}
		change("user.forward_hosts", strings.Join(hosts, ","))
		look("without an address", "ada x", http.StatusServiceUnavailable)
		change("user.forward_url", "http://127.0.0.1:9091/verify", "user.forward_user_header", "X-Who", "user.forward_groups_header", "X-Teams",
			"user.forward_groups_separator", "|", "user.ignore_case", "true", "engine.identity", "grafana")
		look("not signed in", "", http.StatusUnauthorized)
		if h := look("signed in", "Ada x", http.StatusOK); h.Get("X-Webauth-User") != "ada" || h["X-Teams"] != nil || connections.Load() != 2 {
			t.Errorf("the engine has got %v, the service %d connections", h, connections.Load())
		}

		if _, err := client.PutGrant(ctx, "sales", api.GrantSpec{Document: "sales", To: []string{"group:finance"}}); err != nil {
			t.Fatal(err)
		}
		b.license("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;1")
		change("user.forward_headers", "X-Teams", "license.assign", "none")
		look("of another group", "ben sales,finance", http.StatusForbidden)
		look("without a seat", "ben sales|finance", http.StatusPaymentRequired)
		if g, err := client.PutSeatGroup(ctx, "finance"); err != nil || len(g.Warnings) > 0 {
			t.Fatalf("%+v, %v", g, err)
		}
		b.WaitSame()
		if h := look("a member", "ben sales|finance", http.StatusOK); h.Get("X-Teams") != "sales|finance" {
			t.Errorf("the engine has got %v", h)
		}
		look("who has left the group", "ben sales", http.StatusForbidden)
		if l, err := client.SeatGroups(ctx); err != nil || l.Items[0].Users != 0 {
			t.Errorf("the seat is not taken back: %+v, %v", l.Items, err)
		}

		change("user.forward_timeout", "500ms")
		look("a slow service", "ben finance", http.StatusServiceUnavailable)
		own := map[string]string{"user.forward_timeout": "2s"}
		if _, err := client.PutApplication(ctx, "lab", api.ApplicationSpec{Hosts: hosts, Engines: []string{"lab*"}, Settings: own}); err != nil {
			t.Fatal(err)
		}
		change("user.forward_hosts", "other.example")
		look("an application that waits longer", "", http.StatusUnauthorized)

		for key, value := range map[string]string{
			"user.forward_url": "http://auth.example/", "user.forward_headers": "Remote-User,Cookie", "user.forward_user_header": "X-Usher-User", "user.forward_hosts": "https://a",
		} {
			if _, err := client.SetSetting(ctx, key, value); err == nil {
				t.Errorf("%s may be %s", key, value)
			}
		}
	})
}

// TestForwardAuthAtAForbiddenAddress checks that egress restrictions also apply to the authentication service.
func TestForwardAuthAtAForbiddenAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const linkLocal = "169.254.7.7" // in the network of this test, which is in memory
		b := newBench(t, 1)
		ln, err := b.Net.Host("service", linkLocal).Listen(t.Context(), "tcp", linkLocal+":443")
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		var dialled atomic.Bool
		go func() {
			if c, err := ln.Accept(); err == nil {
				dialled.Store(true)
				_ = c.Close()
			}
		}()
		b.set("user.forward_hosts", b.nodes[0].Host.IP())
		b.set("user.forward_url", "https://"+linkLocal)
		b.set("user.source", "forward-auth")
		for _, allowed := range []bool{false, true} {
			if allowed {
				b.set(egress.Setting, linkLocal)
			}
			b.Settle()
			if s := b.user(b.nodes[0]).get("/"); s.status != http.StatusServiceUnavailable || dialled.Load() != allowed {
				t.Errorf("allowed %v: %d, dialled %v", allowed, s.status, dialled.Load())
			}
		}
	})
}
