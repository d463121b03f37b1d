package clustertest

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine/presets"
)

// loadCluster has two nodes and two engines of an application whose pages work over WebSockets.
type loadCluster struct {
	*Cluster
	first, second *fakeEngine
	newUser       func(door *Node) browser
	working       sync.WaitGroup
	sockets       []*websocket.Conn
}

// withPreset runs a test with a preset and further settings, for shared engines and for engines beside an agent.
func withPreset(t *testing.T, preset string, more map[string]string, test func(*loadCluster)) {
	settings := presets.All()[preset]
	maps.Copy(settings, more)

	for _, kind := range []string{"shared", "local"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newLoadCluster(t, kind == "shared", settings)
				test(c)
				for _, ws := range c.sockets {
					_ = ws.CloseNow()
				}
				c.working.Wait()
				time.Sleep(10 * time.Second) // The engines' scripts end.
			})
		})
	}
}

func newLoadCluster(t *testing.T, isShared bool, settings map[string]string) *loadCluster {
	c := new(loadCluster)
	if isShared {
		s := newSharedCluster(t, 2, 2)
		s.spec.Settings = settings
		s.share()
		c.Cluster, c.first, c.second, c.newUser = s.Cluster, s.servers[0], s.servers[1], s.user
	} else {
		var engines []*fakeEngine
		c.Cluster = New(t, 2, func(n *Node) { engines = append(engines, newFakeEngine(t, n)) })
		c.first, c.second, c.newUser = engines[0], engines[1], c.NewBrowser
		for _, key := range slices.Sorted(maps.Keys(settings)) {
			set(t, c.Node(1), key, settings[key])
		}
		c.Settle()
	}

	time.Sleep(30 * time.Second) // An engine must have been healthy for a while to get a session that moves.
	return c
}

// usersOnFirst returns new users who have loaded a page from the first engine.
func (c *loadCluster) usersOnFirst(n int) (users []browser) {
	for i := 0; len(users) < n; i++ {
		if i > 100*n {
			c.T.Fatal("too few new users reach the first engine")
		}
		if b := c.newUser(c.Node(1 + i%2)); b.Navigate("/").Node == c.first.node.Name {
			users = append(users, b)
		}
	}
	return users
}

// open opens a page's WebSocket, which responds to close frames.
func (c *loadCluster) open(b browser) *websocket.Conn {
	ws, _, err := b.Dial("/ws")
	testkit.OK(c.T, err)
	c.sockets = append(c.sockets, ws)
	return ws
}

// overload makes a user keep the first engine busy with scripts of four seconds.
func (c *loadCluster) overload(b browser) {
	c.first.scriptTime.Store(int64(4 * time.Second))
	ws, _, err := b.Dial("/_stcore/stream")
	testkit.OK(c.T, err)
	c.sockets = append(c.sockets, ws)

	c.working.Go(func() {
		ctx := context.Background()
		for reply := []byte(scriptFinished); err == nil; _, reply, err = ws.Read(ctx) {
			if string(reply) == scriptFinished {
				_ = ws.Write(ctx, websocket.MessageBinary, []byte("run")) // The next read fails too.
			}
		}
	})
	time.Sleep(20 * time.Second)
}

func (c *loadCluster) firstAt(n *Node) api.Engine {
	all, err := n.API().Engines(c.T.Context(), api.WithDetails())
	testkit.OK(c.T, err)
	return all.Items[slices.IndexFunc(all.Items, func(e api.Engine) bool { return strings.HasSuffix(e.URL, c.first.addr()) })]
}

func isReloadPage(r response) bool { return strings.Contains(r.text, "location.reload()") }

// reload acts like a browser, which closes the old page only after it has got the new one. old may be nil.
func (c *loadCluster) reload(b browser, path string, old *websocket.Conn) response {
	got := b.Navigate(path, "Cache-Control", "max-age=0")
	if old != nil {
		c.working.Go(func() {
			time.Sleep(100 * time.Millisecond)
			_ = old.Close(websocket.StatusGoingAway, "")
		})
	}

	if isReloadPage(got) {
		got = b.Navigate(path) // Firefox does not mark the reload of a page that it has not stored.
	}
	return got
}

func (c *loadCluster) wantFrom(what string, got response, want *fakeEngine) {
	c.T.Helper()
	if got.status != http.StatusOK || got.Node != want.node.Name {
		c.T.Errorf("%s got %v from %q, want the response of %s", what, got, got.Node, want.node.Name)
	}
}

func TestStreamlitEngineShowsItsUsersWaitsAndGetsFewNewOnes(t *testing.T) {
	t.Parallel()
	withPreset(t, "streamlit", nil, func(c *loadCluster) {
		c.overload(c.usersOnFirst(1)[0])
		time.Sleep(time.Minute)
		for _, n := range c.Up() {
			if e := c.firstAt(n); e.Usage.Permille < 900 || e.Recent.P95.D() < 3*time.Second || e.Recent.Requests > 10 {
				c.T.Errorf("%s lists the load %+v and %+v, want it full, a P95 of 4 s, and no messages among the requests", n.Name, e.Usage, e.Recent)
			}
		}

		for i := range 6 {
			c.wantFrom("a new user", c.newUser(c.Node(1+i%2)).Navigate("/"), c.second)
			time.Sleep(time.Second)
		}
	})
}

func TestReloadLeavesAnOverloadedEngine(t *testing.T) {
	t.Parallel()
	withPreset(t, "streamlit", nil, func(c *loadCluster) {
		users := c.usersOnFirst(4)
		c.wantFrom("a reload on an idle engine", c.reload(users[1], "/", c.open(users[1])), c.first)
		c.overload(users[0])

		// The page and its reload may reach different doors.
		old := c.open(users[1].At(c.Node(1)))
		moved := c.reload(users[1].At(c.Node(2)), "/page?x=1", old)
		c.wantFrom("a reload", moved, c.second)
		c.wantFrom("another user's reload at the same time", c.reload(users[2], "/", nil), c.first)
		time.Sleep(5 * time.Second)
		c.wantFrom("a page load with nothing open", users[3].Navigate("/"), c.second)
		for _, n := range c.Up() {
			c.wantFrom("a later request", users[1].At(n).Get("/"), c.second)
		}

		time.Sleep(10 * time.Second)
		all, err := c.Node(1).API().Sessions(c.T.Context(), api.SessionFilter{})
		testkit.OK(c.T, err)
		own := slices.DeleteFunc(all.Items, func(s api.Session) bool { return !strings.HasPrefix(s.ID, moved.session()) })
		if len(own) != 1 || own[0].Moved == nil || own[0].Moved.Reason != "engine-overloaded" {
			c.T.Errorf("the user's sessions are %+v, want one that has moved for the reason engine-overloaded", own)
		}
	})
}

func TestReloadStaysIfTheUserCouldLoseAnything(t *testing.T) {
	t.Parallel()
	cases := map[string]func(*loadCluster, browser) response{
		"a reload beside another tab": func(c *loadCluster, b browser) response {
			c.open(b.At(c.Node(1)))
			return c.reload(b.At(c.Node(2)), "/", c.open(b.At(c.Node(2))))
		},
		"a reload of a tab without a WebSocket, beside another": func(c *loadCluster, b browser) response {
			c.open(b.At(c.Node(1)))
			return c.reload(b.At(c.Node(2)), "/", nil)
		},
		"a second tab or a download": func(c *loadCluster, b browser) response {
			c.open(b)
			return b.Navigate("/")
		},
		"a reload during an upload": func(c *loadCluster, b browser) response {
			c.working.Go(func() { c.wantFrom("the upload", b.Post("/slow?ms=3000", "x"), c.first) })
			time.Sleep(time.Second)
			return c.reload(b, "/", nil)
		},
		"a reload while a page is reconnecting": func(c *loadCluster, b browser) response {
			_ = c.open(b).CloseNow()
			time.Sleep(time.Second)
			return c.reload(b, "/", nil)
		},
		"a bookmark": func(c *loadCluster, b browser) response { return c.reload(b, "/?_state_id_=1", nil) },
		"a form": func(_ *loadCluster, b browser) response {
			return b.Post("/", "x", "Accept", "text/html", "Cache-Control", "max-age=0")
		},
		"a script's request": func(_ *loadCluster, b browser) response { return b.Get("/", "Cache-Control", "no-cache") },
	}

	withPreset(t, "shiny", nil, func(c *loadCluster) {
		users := c.usersOnFirst(len(cases) + 2)
		c.overload(users[0])
		for i, name := range slices.Sorted(maps.Keys(cases)) {
			c.wantFrom(name, cases[name](c, users[i+2]), c.first)
			time.Sleep(5 * time.Second)
		}
		c.wantFrom("a plain reload", c.reload(users[1], "/", c.open(users[1])), c.second)
	})
}

func TestReloadStaysUnlessTheSettingsPlaceUsersByLoadAgain(t *testing.T) {
	t.Parallel()
	for key, value := range map[string]string{"session.affinity": "1m", "placement.strategy": "round-robin", "engine.health_probe": "/health"} {
		t.Run(key, func(t *testing.T) {
			withPreset(t, "streamlit", map[string]string{key: value}, func(c *loadCluster) {
				users := c.usersOnFirst(2)
				c.overload(users[0])
				c.wantFrom("a reload", c.reload(users[1], "/", nil), c.first)
			})
		})
	}
}

func TestEngineWhosePagesDieIsNamed(t *testing.T) {
	t.Parallel()
	withPreset(t, "shiny", nil, func(c *loadCluster) {
		users := c.usersOnFirst(6) // one more than needed, because two may have the same hash
		c.first.closesWith.Store(int64(websocket.StatusGoingAway))
		start := func(b browser) {
			for range 12 {
				b.Get("/file.js")
			}
			if echoes(c.T, c.open(b)) {
				c.T.Fatal("the page works, want it to die")
			}
		}

		for range 6 {
			start(users[0])
		}
		time.Sleep(5 * time.Second)
		if e := c.firstAt(c.Node(1)); e.Failing || e.Recent.Errors != 6 {
			c.T.Errorf("after six dead pages of one user, the engine is %s with %+v, want it healthy with six errors", e.Condition(), e.Recent)
		}

		for _, b := range users[1:] {
			start(b)
		}
		time.Sleep(5 * time.Second)
		want := fmt.Sprintf("(%s) passes its health probe, but has failed 11 of 11 WebSockets", c.first.addr())
		for _, n := range c.Up() {
			if all := fmt.Sprint(statusAt(c.T, n).Warnings); !c.firstAt(n).Failing || !strings.Contains(all, want) {
				c.T.Errorf("%s lists the engine as %s, and warns of %s; want it failing, with %q", n.Name, c.firstAt(n).Condition(), all, want)
			}
		}
	})
}
