package clustertest

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestRequestThatBreaksItsServerBeforeItFailsReachesNoOther(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(*fakeEngine){
		"the server drops it":        func(e *fakeEngine) { _ = e.server.Close() },
		"its web server sends a 502": func(e *fakeEngine) { e.failWith.Store(http.StatusBadGateway) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newSharedCluster(t, 2, 2)
				c.spec.Settings = map[string]string{"engine.health_probe": "/health", "door.compress": "true"} // That needs the slow path.
				c.share()
				b := c.userOn("wiki", c.Node(1))

				c.servers[0].failProbes.Store(1000)
				time.AfterFunc(27*time.Second, func() { fail(c.servers[0]) })
				if got := b.Get("/slow?ms=28000", "Accept-Encoding", "gzip"); got.status != http.StatusBadGateway {
					t.Errorf("the user got %v, want the 502 of the first server", got)
				}
			})
		})
	}
}

func TestSessionsOfARemovedServerDoNotCountForItsSuccessor(t *testing.T) {
	t.Parallel()
	for name, replace := range map[string]func(*sharedCluster){
		"the application is added again": func(c *sharedCluster) {
			testkit.OK(c.T, c.Node(1).API().RemoveApplication(c.T.Context(), "wiki", api.Widen(api.WidenAllow)))
			time.Sleep(100 * time.Millisecond)
		},
		"it gets another server": func(c *sharedCluster) { c.spec.EngineURLs = []string{"http://" + c.servers[1].addr()} },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newSharedCluster(t, 2, 2)
				c.spec.EngineURLs = c.spec.EngineURLs[:1]
				c.share()
				for _, n := range c.Up() {
					c.userOn("wiki", n)
				}
				time.Sleep(5 * time.Second)

				replace(c)
				c.share()
				time.Sleep(5 * time.Second)
				if e := c.enginesAt(c.Node(1))[0]; e.Sessions != 0 {
					t.Errorf("the engine has %d sessions, %d of them absent; want none", e.Sessions, e.AbsentSessions)
				}
			})
		})
	}
}
