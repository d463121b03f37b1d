package clustertest

import (
	"encoding/base64"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/fsm/peer"
)

const metadataIP = "169.254.169.254"

// warns reports whether a warning of the node's status holds all the parts.
func (b *bench) warns(n *Node, parts ...string) bool {
	st, err := b.apis[n.Name].Status(b.T.Context())
	if err != nil {
		b.T.Errorf("status of %s: %v", n.Name, err)
	}
	return slices.ContainsFunc(st.Warnings, func(w string) bool {
		return !slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(w, p) })
	})
}

// egressChange puts the JWT keys at an address that may be dialed only if the setting allows it. That address refuses connections.
func egressChange() change {
	return change{
		key: egress.Setting, value: "169.254.0.0/16", with: map[string]string{"user.source": "jwt", "user.jwt_keys": "https://" + metadataIP + "/keys"},
		begin: func(b *bench) { b.Net.Host("metadata", metadataIP) },
		felt: func(b *bench, n *Node) bool {
			tried, forbidden := b.warns(n, "users' tokens may be rejected", "connection refused"), b.warns(n, "users' tokens may be rejected", egress.Setting)
			if tried == forbidden {
				b.T.Errorf("%s: tried %t, forbidden %t", n.Name, tried, forbidden)
			}
			return tried
		},
	}
}

// TestEngineAtAForbiddenAddress checks that the agent starts and warns, but does not contact the engine until the cluster allows
// its address.
func TestEngineAtAForbiddenAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var asked atomic.Int64
		b := &bench{apis: map[string]*api.Client{}}
		b.Cluster = New(t, 1, func(n *Node) { n.Config.Engines, n.Unhealthy = []string{"odd=http://" + metadataIP}, []string{"odd"} })
		ln, err := b.Net.Host("metadata", metadataIP).Listen(t.Context(), "tcp", metadataIP+":80")
		if err != nil {
			t.Fatal(err)
		}
		s := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) { asked.Add(1) })}
		go func() { _ = s.Serve(ln) }() // ends with Close
		t.Cleanup(func() { _ = s.Close() })
		n := b.Up()[0]
		b.apis[n.Name] = n.API()
		odd := func() api.Engine {
			e, err := b.apis[n.Name].Engine(t.Context(), peer.MakeEngineID(n.ID(), "odd"))
			if err != nil {
				t.Fatal(err)
			}
			return e
		}
		time.Sleep(10 * time.Second)
		if e := odd(); e.Health != peer.Unhealthy || !strings.Contains(e.Error, egress.Setting) || asked.Load() != 0 {
			t.Errorf("at first: %s, %q, asked %d times", e.Health, e.Error, asked.Load())
		}
		if !b.warns(n, "engine odd cannot be used", "link-local", egress.Setting) {
			t.Error("the status does not warn")
		}
		if _, err := b.apis[n.Name].SetSetting(t.Context(), egress.Setting, metadataIP); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		if e := odd(); e.Health != peer.Healthy || asked.Load() == 0 || b.warns(n, "engine odd") {
			t.Errorf("allowed: %s, %q, asked %d times", e.Health, e.Error, asked.Load())
		}
	})
}

// TestOutgoingCallsUseTheProxy runs a proxy on the node's loopback address in the simulated network. It answers every request
// itself.
func TestOutgoingCallsUseTheProxy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		n, ctx := c.Node(1), t.Context()
		ln, err := n.Host.Listen(ctx, "tcp", "127.0.0.1:3128")
		if err != nil {
			t.Fatal(err)
		}
		var mu sync.Mutex
		var seen []string
		proxy := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			user, _ := base64.StdEncoding.DecodeString(strings.TrimPrefix(r.Header.Get("Proxy-Authorization"), "Basic "))
			seen = append(seen, r.Method+" "+r.RequestURI+" "+string(user))
			if r.Method == http.MethodConnect {
				w.WriteHeader(http.StatusForbidden)
			}
		})}
		go proxy.Serve(ln)
		defer proxy.Close()
		expect := func(when string, want ...string) {
			t.Helper()
			time.Sleep(2 * time.Second)
			mu.Lock()
			defer mu.Unlock()
			if seen = slices.Compact(seen); !slices.Equal(seen, want) {
				t.Errorf("%s the proxy got %q, want %q", when, seen, want)
			}
			seen = nil
		}
		client := n.API()
		if _, err := client.PutTask(ctx, "hook", api.TaskSpec{HTTP: &api.HTTPCall{URL: "http://hooks.example/a"}, Triggers: []string{"external"}, Attempts: 1}); err != nil {
			t.Fatal(err)
		}
		run := func() {
			t.Helper()
			c.Settle()
			if _, err := client.RunTask(ctx, "hook"); err != nil {
				t.Fatal(err)
			}
		}
		run()
		expect("without the setting")

		if _, err := client.SetSetting(ctx, "egress.proxy", "http://ada:secret@127.0.0.1:3128"); err == nil || strings.Contains(err.Error(), ":secret") {
			t.Errorf("a password in the address: %v", err)
		}
		set(t, n, "egress.proxy", "http://ada@127.0.0.1:3128")
		set(t, n, "egress.proxy_password", "p@ss/word")
		run()
		expect("for a task", "GET http://hooks.example/a ada:p@ss/word")

		set(t, n, "egress.proxy_bypass", "hooks.example")
		run()
		expect("for a bypassed domain")

		set(t, n, "user.source", "jwt")
		set(t, n, "user.jwt_keys", "https://idp.example/keys")
		expect("for a key set", "CONNECT idp.example:443 ada:p@ss/word")
	})
}
