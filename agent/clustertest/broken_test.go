package clustertest

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestUserLeavesAServerOnlyIfItFailsItsProbesAndTheirRequest(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		spares, passes, all, socket, post bool // which part of the proof is missing
		lasts                             time.Duration
		want                              string
	}{
		"both fail":           {lasts: 25 * time.Second, want: "wiki-2"},
		"briefly":             {lasts: 15 * time.Second, want: "wiki"},
		"only probes fail":    {spares: true, lasts: 25 * time.Second, want: "wiki"},
		"only requests fail":  {passes: true, lasts: 25 * time.Second, want: "wiki"},
		"all servers fail":    {all: true, lasts: 25 * time.Second, want: "wiki"},
		"a WebSocket is open": {socket: true, lasts: 25 * time.Second, want: "wiki"},
		"a POST":              {post: true, lasts: 25 * time.Second, want: "wiki"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newSharedCluster(t, 2, 2)
				c.spec.Settings = map[string]string{"engine.health_probe": "/health"}
				c.share()
				owner, other := c.owner()
				users, method := []browser{c.userOn("wiki", owner), c.userOn("wiki", other)}, http.MethodGet
				for _, b := range users {
					if test.socket {
						ws, _, err := b.Dial("/ws")
						testkit.OK(t, err)
						t.Cleanup(func() { _ = ws.CloseNow() })
					}
				}
				if !test.passes {
					c.servers[0].failProbes.Store(1000)
				}
				if !test.spares {
					c.servers[0].failWith.Store(http.StatusBadGateway)
				}
				if test.all {
					c.servers[1].failProbes.Store(1000)
				}
				if test.post {
					method = http.MethodPost
				}
				time.Sleep(test.lasts)
				want := http.StatusBadGateway
				if test.spares || test.want != "wiki" {
					want = http.StatusOK
				}
				for _, b := range users {
					if got := b.Do(method, "/", ""); got.status != want {
						t.Errorf("during the failure, a user got %v, want status %d", got, want)
					}
				}
				c.servers[0].failWith.Store(0)
				for _, b := range users {
					c.wantServer("afterward", b, test.want)
				}
			})
		})
	}
}
