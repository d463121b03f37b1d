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
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

const metadataIP = "169.254.169.254"

// warns reports whether a warning of the node's status holds all the parts.
func (c *clusterWithEngines) warns(n *Node, parts ...string) bool {
	st, err := c.apis[n.Name].Status(c.T.Context())
	if err != nil {
		c.T.Errorf("status of %s: %v", n.Name, err)
	}
	return slices.ContainsFunc(st.Warnings, func(w string) bool {
		return !slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(w, p) })
	})
}

// egressCase puts the JWT keys at an address that may be dialed only if the setting allows it. That address refuses connections.
func egressCase() settingCase {
	return settingCase{
		key: egress.Setting, value: "169.254.0.0/16",
		requires: map[string]string{"user.source": "jwt", "user.jwt_keys": "https://" + metadataIP + "/keys"},
		begin:    func(c *clusterWithEngines) { c.Net.Host("metadata", metadataIP) },
		inEffect: func(c *clusterWithEngines, n *Node) bool {
			const warning = "users' tokens may be rejected"
			tried, forbidden := c.warns(n, warning, "connection refused"), c.warns(n, warning, egress.Setting)
			if tried == forbidden {
				c.T.Errorf("%s warns of a refused connection: %t, and of a forbidden address: %t; want exactly one",
					n.Name, tried, forbidden)
			}
			return tried
		},
	}
}

func TestEngineAtForbiddenAddressIsNotContacted(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var asked atomic.Int64
		c := &clusterWithEngines{apis: map[string]*api.Client{}}
		c.Cluster = New(t, 1, func(n *Node) { n.Config.Engines, n.Unhealthy = []string{"odd=http://" + metadataIP}, []string{"odd"} })
		ln, err := c.Net.Host("metadata", metadataIP).Listen(t.Context(), "tcp", metadataIP+":80")
		testkit.OK(t, err)
		s := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) { asked.Add(1) })}
		go func() { _ = s.Serve(ln) }() // Serve returns when the cleanup closes the server
		t.Cleanup(func() { _ = s.Close() })
		n := c.Up()[0]
		c.apis[n.Name] = n.API()
		odd := func() api.Engine {
			e, err := c.apis[n.Name].Engine(t.Context(), peer.MakeEngineID(n.ID(), "odd"))
			testkit.OK(t, err)
			return e
		}
		time.Sleep(10 * time.Second)
		if e := odd(); e.Health != peer.Unhealthy || !strings.Contains(e.Error, egress.Setting) || asked.Load() != 0 {
			t.Errorf("while its address is forbidden, the engine is %s (%q) after %d requests, want unhealthy and none",
				e.Health, e.Error, asked.Load())
		}
		if !c.warns(n, "engine odd cannot be used", "link-local", egress.Setting) {
			t.Error("the status has no warning about the engine's address, want one")
		}
		_, err = c.apis[n.Name].SetSetting(t.Context(), egress.Setting, metadataIP)
		testkit.OK(t, err)
		time.Sleep(10 * time.Second)
		if e := odd(); e.Health != peer.Healthy || asked.Load() == 0 || c.warns(n, "engine odd") {
			t.Errorf("once its address is allowed, the engine is %s (%q) after %d requests, want healthy and no warning",
				e.Health, e.Error, asked.Load())
		}
	})
}

// TestOutgoingCallsUseTheProxy runs a proxy on the node's loopback address in the simulated network. It responds to every request
// itself.
func TestOutgoingCallsUseTheProxy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		n, ctx := c.Node(1), t.Context()
		ln, err := n.Host.Listen(ctx, "tcp", "127.0.0.1:3128")
		testkit.OK(t, err)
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
		_, err = client.PutTask(ctx, "hook", api.TaskSpec{
			HTTP: &api.HTTPCall{URL: "http://hooks.example/a"}, Triggers: []string{"external"}, Attempts: 1,
		})
		testkit.OK(t, err)
		run := func() {
			t.Helper()
			c.Settle()
			_, err := client.RunTask(ctx, "hook")
			testkit.OK(t, err)
		}
		run()
		expect("without the setting")

		_, err = client.SetSetting(ctx, "egress.proxy", "http://ada:secret@127.0.0.1:3128")
		if err == nil || strings.Contains(err.Error(), ":secret") {
			t.Errorf("set egress.proxy with a password: %v, want an error that does not repeat it", err)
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
