package clustertest

import (
	"crypto/tls"
	"encoding/base64"
	"io"
	"log"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

func TestUserLeavesAServerOnlyIfItFailsItsProbesAndTheirRequest(t *testing.T) {
	t.Parallel()
	// In each case, the user's server fails its probes and responds with 502 for 25 seconds, except as vary says.
	for name, test := range map[string]struct {
		vary   func(c *sharedCluster, b browser)
		method string
		status int
		server string
	}{
		"both fail":                    {func(*sharedCluster, browser) {}, "GET", 200, "wiki-2"},
		"a POST":                       {func(*sharedCluster, browser) {}, "POST", 502, "wiki"},
		"only probes fail":             {func(c *sharedCluster, _ browser) { c.servers[0].failWith.Store(0) }, "GET", 200, "wiki"},
		"a page has a bug":             {func(c *sharedCluster, _ browser) { c.servers[0].failWith.Store(500) }, "GET", 500, "wiki"},
		"only requests fail":           {func(c *sharedCluster, _ browser) { c.servers[0].failProbes.Store(0) }, "GET", 502, "wiki"},
		"all servers fail":             {func(c *sharedCluster, _ browser) { c.servers[1].failProbes.Store(1000) }, "GET", 502, "wiki"},
		"the other has just recovered": {func(c *sharedCluster, _ browser) { c.servers[1].failProbes.Store(14) }, "GET", 502, "wiki"},
		"probes fail only briefly": {func(c *sharedCluster, _ browser) {
			c.servers[0].failProbes.Store(0)
			time.AfterFunc(10*time.Second, func() { c.servers[0].failProbes.Store(1000) })
		}, "GET", 502, "wiki"},
		"a WebSocket is open": {func(c *sharedCluster, b browser) {
			ws, _, err := b.Dial("/ws")
			testkit.OK(c.T, err)
			c.T.Cleanup(func() { _ = ws.CloseNow() })
		}, "GET", 502, "wiki"},
		"a download is in progress": {func(c *sharedCluster, b browser) {
			var download sync.WaitGroup
			download.Go(func() { b.Get("/stall?ms=30000") })
			c.T.Cleanup(download.Wait)
		}, "GET", 502, "wiki"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newSharedCluster(t, 2, 2)
				c.spec.Settings = map[string]string{"engine.health_probe": "/health"}
				c.share()
				owner, other := c.owner()
				users := []browser{c.userOn("wiki", owner), c.userOn("wiki", other)}
				c.servers[0].failProbes.Store(1000)
				c.servers[0].failWith.Store(http.StatusBadGateway)
				for _, b := range users {
					test.vary(c, b)
				}
				time.Sleep(25 * time.Second)
				for _, b := range users {
					if got := b.Do(test.method, "/", ""); got.status != test.status {
						t.Errorf("during the failure, a user got %v, want status %d", got, test.status)
					}
				}
				c.servers[0].failWith.Store(0)
				for _, b := range users {
					c.wantServer("afterward", b, test.server)
				}
				time.Sleep(10 * time.Second) // The downloads end.
			})
		})
	}
}

func TestUserLeavesAServerWhoseHandshakeFailsButNotOneThatIsSlow(t *testing.T) {
	t.Parallel()
	for fault, want := range map[string]int{"another certificate": http.StatusOK, "a stall": http.StatusServiceUnavailable} {
		t.Run(fault, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newSharedCluster(t, 2, 1)
				trusted, _ := testkit.Certificate(t, time.Now().AddDate(1, 0, 0), "10.7.0.9")
				other, _ := testkit.Certificate(t, time.Now().AddDate(1, 0, 0), "10.7.0.9")

				var hasFault atomic.Bool
				config := &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
					if !hasFault.Load() {
						return &trusted, nil
					}
					if fault == "a stall" {
						<-t.Context().Done()
					}
					return &other, nil
				}}

				ln, err := c.Net.Host("secure", "10.7.0.9").Listen(t.Context(), "tcp", "10.7.0.9:443")
				testkit.OK(t, err)
				respond := func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "secure") }
				server := &http.Server{Handler: http.HandlerFunc(respond), ErrorLog: log.New(io.Discard, "", 0)}
				server.SetKeepAlivesEnabled(false)
				go func() { _ = server.Serve(tls.NewListener(ln, config)) }() // until Close
				defer server.Close()

				c.spec.EngineURLs = append(c.spec.EngineURLs, "https://10.7.0.9")
				c.spec.Settings = map[string]string{
					string(fsm.EngineCertificateAuthorities): base64.StdEncoding.EncodeToString(trusted.Certificate[0]),
				}
				c.share()

				var users []browser
				for _, door := range c.Up() {
					b := c.user(door)
					for b.Get("/").text != "secure" {
						b = c.user(door)
					}
					users = append(users, b)
				}

				hasFault.Store(true)
				time.Sleep(30 * time.Second)
				for _, b := range users {
					if got := b.Get("/"); got.status != want {
						t.Errorf("a user got %v, want status %d", got, want)
					}
				}
			})
		})
	}
}
