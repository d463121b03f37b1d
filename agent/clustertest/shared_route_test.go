package clustertest

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// echoes reports whether a WebSocket still carries messages.
func echoes(t *testing.T, ws *websocket.Conn) bool {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if ws.Write(ctx, websocket.MessageText, []byte("hello")) != nil {
		return false
	}
	_, _, err := ws.Read(ctx)
	return err == nil
}

// sessionsAt returns the sessions that a node lists.
func (c *sharedCluster) sessionsAt(n *Node) []api.Session {
	l, err := n.API().Sessions(c.T.Context(), api.SessionFilter{})
	testkit.OK(c.T, err)
	return l.Items
}

func TestWebSocketToSharedServerDependsOnlyOnItsDoor(t *testing.T) {
	t.Parallel()
	for name, open := range map[string]func(c *sharedCluster, b browser){
		"after one request":    func(_ *sharedCluster, b browser) { b.Get("/") },
		"as the first request": func(*sharedCluster, browser) {},
		"after a change of the door": func(c *sharedCluster, b browser) {
			for _, n := range c.Up() {
				b.At(n).Get("/")
			}
			time.Sleep(3 * time.Second)
		},
		"after a move": func(c *sharedCluster, b browser) {
			first := b.Get("/")
			s := c.sessionsAt(b.door)[0]
			to := map[string]string{"wiki": "wiki-2", "wiki-2": "wiki"}[first.Node]
			c.succeeds(b.door.API().MoveSession(c.T.Context(), s.ID, api.SessionMove{To: to}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newSharedCluster(t, 3, 2)
				c.share()
				// Of three nodes, one owns neither server.
				owners := []string{c.enginesAt(c.Node(1))[0].Node.Name, c.enginesAt(c.Node(1))[1].Node.Name}
				door := c.Up()[slices.IndexFunc(c.Up(), func(n *Node) bool { return !slices.Contains(owners, n.Name) })]
				b := c.user(door)
				open(c, b)
				ws, _ := b.dialEcho()
				defer ws.CloseNow()

				for _, n := range c.Up() {
					if n != door {
						n.Crash()
					}
				}
				time.Sleep(time.Minute)
				if !echoes(t, ws) {
					t.Error("the WebSocket has ended with the other nodes, want it open")
				}
			})
		})
	}
}

func TestSessionKeepsItsReportsWhenItChangesToItsDoor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 3, 1)
		c.spec.Settings = map[string]string{"door.document_patterns": "/app/{document}"}
		c.share()
		_, other := c.owner()
		b := c.user(other)
		for _, n := range append([]*Node{other, other}, c.Up()...) {
			b.At(n).Get("/app/sales")
			time.Sleep(3 * time.Second)
		}

		all := c.sessionsAt(other)
		if len(all) != 1 {
			t.Fatalf("the sessions are %+v, want one", all)
		}
		s, err := other.API().Session(t.Context(), all[0].ID)
		if err != nil || s.Requests != 5 || s.Placed.Code != api.PlacedOnly {
			t.Errorf("the session is %+v, placed as %+v (%v); want 5 requests, and the reason of its first placement", s, s.Placed, err)
		}

		log, err := other.API().Accesses(t.Context(), api.AccessFilter{})
		if err != nil || len(log.Items) != 1 {
			t.Errorf("the access log has %+v (%v), want one opening", log.Items, err)
		}
	})
}

func TestSessionThatHasMovedBackWaitsForItsHistoryAtADoorThatSawItLeave(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 2)
		c.share()
		owner, other := c.owner()
		b := c.userOn("wiki", other)
		for _, to := range []string{"wiki-2", "wiki"} {
			time.Sleep(4 * time.Second) // Only the user's last door keeps the session.
			all := c.sessionsAt(owner)
			s := all[slices.IndexFunc(all, func(s api.Session) bool { return strings.HasPrefix(s.ID, b.session) })]
			c.succeeds(owner.API().MoveSession(t.Context(), s.ID, api.SessionMove{To: to}))
			time.Sleep(time.Second) // The traces are copied.
			c.wantServer("after a move", b.At(owner), to)
		}
		time.Sleep(4 * time.Second)

		// The silence is long enough for gossip to suspect the node, but not to declare it failed.
		c.Net.Cut(owner.Host, other.Host)
		time.Sleep(3200 * time.Millisecond)
		time.AfterFunc(1500*time.Millisecond, c.Net.HealAll)
		c.wantServer("while its node is silent", b, "wiki")
	})
}

func TestSessionAtSeveralDoorsCountsOnceAndEndsEverywhere(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 3, 1)
		c.spec.Settings = map[string]string{"engine.max_sessions": "2"}
		c.share()
		b := c.user(c.Node(1))
		first := b.Get("/").session()
		var sockets []*websocket.Conn
		for _, n := range c.Up() {
			ws, _ := b.At(n).dialEcho()
			defer ws.CloseNow()
			sockets = append(sockets, ws)
		}

		time.Sleep(4 * time.Second)
		if got := c.enginesAt(c.Node(1))[0].Sessions; got != 1 {
			t.Errorf("the server has %d sessions, want 1", got)
		}
		_, other := c.owner()
		c.userOn("wiki", other)
		for range 8 { // Meanwhile, the owner drops its copy of the second session.
			if got := c.user(other).Get("/"); got.status != http.StatusServiceUnavailable {
				t.Errorf("a third user got %v, want 503, because the server is full", got)
			}
			time.Sleep(400 * time.Millisecond)
		}

		all := c.sessionsAt(other)
		s := all[slices.IndexFunc(all, func(s api.Session) bool { return strings.HasPrefix(s.ID, first) })]
		if shown, err := other.API().Session(t.Context(), s.ID); err != nil || shown.WebSockets != len(sockets) {
			t.Errorf("the session is shown with %d WebSockets and the error %v, want all %d", shown.WebSockets, err, len(sockets))
		}

		testkit.OK(t, other.API().CloseSession(t.Context(), s.ID))
		time.Sleep(time.Second)
		for i, ws := range sockets {
			if echoes(t, ws) {
				t.Errorf("the WebSocket at door %d is open, want it closed with its session", i+1)
			}
		}
		time.Sleep(4 * time.Second)
		if got := b.At(other).Get("/"); got.status != http.StatusOK || got.session() == first {
			t.Errorf("the closed session's cookie gives %v in session %s, want a new session", got, got.session())
		}
	})
}

func TestSessionThatOpensAtItsDoorTakesOnePlace(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 1)
		c.spec.Settings = map[string]string{"engine.max_sessions": "4"}
		c.share()
		_, other := c.owner()
		for i := range 6 {
			got := c.user(other).Post("/", strings.Repeat("x", 100<<10))
			if admitted := got.status == http.StatusOK; admitted != (i < 4) {
				t.Errorf("user %d got %v, want only the first four admitted", i+1, got)
			}
			time.Sleep(400 * time.Millisecond)
		}
	})
}

func TestIdleSessionsStayListedWhileOnlyTheirRouteFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 1)
		c.share()
		_, other := c.owner()
		c.userOn("wiki", other)

		c.Net.Cut(other.Host, c.servers[0].node.Host)
		time.Sleep(time.Minute)
		if all := c.sessionsAt(other); len(all) != 1 {
			t.Errorf("the sessions are %+v, want one", all)
		}
		c.Net.HealAll()
	})
}

func TestEndedSessionsOfSharedServerDoNotCount(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(c *sharedCluster){
		"a restart of the server": func(c *sharedCluster) {
			c.servers[0].down()
			time.Sleep(12 * time.Second)
			c.servers[0].up()
		},
		"a restart while the owner is down": func(c *sharedCluster) {
			owner, _ := c.owner()
			owner.Stop()
			c.servers[0].down()
			time.Sleep(12 * time.Second)
			c.servers[0].up()
			owner.Start()
		},
		"an order while a node is down": func(c *sharedCluster) {
			c.Node(3).Stop()
			c.WaitCentral()
			for _, s := range c.sessionsAt(c.Node(1)) {
				testkit.OK(c.T, c.Node(1).API().CloseSession(c.T.Context(), s.ID))
			}
			time.Sleep(5 * time.Second)
			c.Node(3).Start()
		},
		"a removal of the application": func(c *sharedCluster) {
			testkit.OK(c.T, c.Node(1).API().RemoveApplication(c.T.Context(), "wiki"))
			time.Sleep(5 * time.Second)
			c.share()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newSharedCluster(t, 3, 1)
				c.spec.Settings = map[string]string{"engine.max_sessions": "2"}
				c.share()
				b := c.userOn("wiki", c.Node(1))
				c.userOn("wiki", c.Node(2))
				time.Sleep(3 * time.Second)

				end(c)
				c.Settle()
				c.awaitRoutes()
				time.Sleep(4 * time.Second)
				if got := c.enginesAt(c.Node(1))[0].Sessions; got != 0 {
					t.Errorf("the server has %d sessions, want none", got)
				}
				c.wantServer("as a new user", c.user(c.Node(2)), "wiki")
				c.wantServer("with a cookie from before", b, "wiki")
			})
		})
	}
}

func TestEndingsOfARemovedApplicationAreRecordedUnderIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 1, 1)
		c.share()
		n := c.Node(1)
		ws, _ := c.userOn("wiki", n).dialEcho()
		defer ws.CloseNow()
		time.Sleep(2 * time.Second)

		testkit.OK(t, n.API().RemoveApplication(t.Context(), "wiki"))
		time.Sleep(15 * time.Second)
		log, err := n.API().Accesses(t.Context(), api.AccessFilter{})
		if err != nil || len(log.Items) != 1 || log.Items[0].Application != "wiki" {
			t.Errorf("the access log has %+v (%v), want one ending in wiki", log.Items, err)
		}
	})
}

func TestShortenedLifetimeOfADocumentIsAnnounced(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 1, 1)
		c.spec.Settings = map[string]string{"door.document_patterns": "/app/{document}"}
		c.share()
		n := c.Node(1)
		b := c.user(n)
		b.Get("/app/kiosk")
		ws, _ := b.dialEcho()
		defer ws.CloseNow()
		time.Sleep(2 * time.Minute)

		for _, tt := range []struct {
			limit string
			want  api.Code
		}{{"other*=1m", ""}, {"kiosk*=1h", ""}, {"kiosk*=1m", api.CodeEndsPages}} {
			c.spec.Settings["session.max_life_by_document"] = tt.limit
			c.spec.EngineURLs[0] = strings.TrimSuffix(c.spec.EngineURLs[0], "/") + "/" // This is the same server.
			_, err := n.API().PutApplication(t.Context(), "wiki", c.spec, api.WithEndings())
			if problemCode(err) != string(tt.want) {
				t.Errorf("with %s, the change returns %v, want the code %q", tt.limit, err, tt.want)
			}
		}
	})
}

func TestServerUnderTwoApplicationsIsPointedOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 1, 1)
		c.share()
		ctx, client := t.Context(), c.Node(1).API()
		second := c.spec
		second.Hosts = []string{"wiki.example/api/"}

		a, err := client.PutApplication(ctx, "api", second)
		if err != nil || len(a.HostProblems) != 1 || !strings.Contains(a.HostProblems[0], "is also engine wiki") {
			t.Errorf("the problems are %q (%v), want one that names the other engine", a.HostProblems, err)
		}

		time.Sleep(5 * time.Second)
		e, err := client.Engine(ctx, c.enginesAt(c.Node(1))[0].ID)
		if err != nil || !slices.Equal(e.SameServer, []string{"api"}) {
			t.Errorf("the same server is %q (%v), want api", e.SameServer, err)
		}
	})
}

func TestNTLMHandshakeReachesOneServerOnOneConnection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 3, 2)
		c.share()
		for i := range 24 {
			b := c.user(c.Node(1 + i%3))
			b.client.Transport = &http.Transport{DialContext: c.User.DialContext} // keeps its connection open
			defer b.client.CloseIdleConnections()
			keepsCookies := i%2 == 0
			if !keepsCookies {
				b = b.IgnoringNewCookies()
			}

			challenge := b.Get("/ntlm", "Authorization", "NTLM offer").header.Get("WWW-Authenticate")
			if got := b.Get("/ntlm", "Authorization", challenge); got.status != http.StatusOK {
				t.Errorf("at %s, with cookies: %v, the handshake ends with %v, want 200", b.door.Name, keepsCookies, got)
			}
		}
	})
}
