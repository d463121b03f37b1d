package door

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/fsm/peer"
)

// echo is a WebSocket engine.
func echo(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("Upgrade") == "" {
		return
	}
	c, err := websocket.Accept(w, r, &websocket.AcceptOptions{InsecureSkipVerify: true})
	if err != nil {
		return
	}
	defer c.CloseNow()
	for {
		kind, b, err := c.Read(context.Background())
		if err != nil {
			return
		}
		if err := c.Write(context.Background(), kind, append([]byte("echo "), b...)); err != nil {
			return
		}
	}
}

// webSocketClient is a user's WebSocket. Like a browser, it reads continuously, which is needed to respond to pings.
type webSocketClient struct {
	*websocket.Conn
	heard chan string
	code  chan websocket.StatusCode // how it was closed
}

// dial opens a WebSocket with the browser's cookies.
func (b *browser) dial(nd *node, path string, fields ...string) (*webSocketClient, *http.Response, error) {
	h := http.Header{}
	for i := 0; i < len(fields); i += 2 {
		h.Set(fields[i], fields[i+1])
	}
	for name, value := range b.cookies {
		h.Add("Cookie", name+"="+value)
	}
	c, resp, err := websocket.Dial(context.Background(), "ws://"+nd.ip+path,
		&websocket.DialOptions{HTTPClient: b.client, HTTPHeader: h, Host: b.host})
	if err != nil {
		return nil, resp, err
	}
	w := &webSocketClient{c, make(chan string, 16), make(chan websocket.StatusCode, 1)}
	c.SetReadLimit(1 << 20)
	go func() {
		for {
			_, got, err := c.Read(context.Background())
			if err != nil {
				w.code <- websocket.CloseStatus(err)
				return
			}
			w.heard <- string(got)
		}
	}()
	return w, resp, nil
}

func (w *webSocketClient) say(t *testing.T, text string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if err := w.Write(ctx, websocket.MessageText, []byte(text)); err != nil {
		t.Errorf("write: %v", err)
		return
	}
	select {
	case got := <-w.heard:
		if got != "echo "+text {
			t.Errorf("the response to %.20q is %.20q, want its echo", text, got)
		}
	case <-ctx.Done():
		t.Errorf("no response to %.20q", text)
	}
}

func TestWebSocketIsProxiedAndKeepsSessionAlive(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, where := range []string{"local", "remote"} {
		t.Run(where, func(t *testing.T) {
			bubble(t, 3, func(s *testCluster) {
				s.change(func(c *Settings) { c.Session.IdleTimeout = time.Minute })
				b, owner := s.bound()
				defer b.closeConnections()
				at := s.nodes[0]
				if where == "local" {
					at = owner
				}
				for _, nd := range s.nodes {
					nd.engine.on(echo)
				}
				c, resp, err := b.dial(at, "/ws")
				testkit.OK(t, err)
				if resp.Header.Get("Set-Cookie") != "" {
					t.Error("a cookie was set again")
				}
				c.say(t, "hello")
				c.say(t, strings.Repeat("x", 20_000))
				synctest.Wait()
				info := owner.door.Sessions(nil)
				if len(info) != 1 || info[0].WebSockets != 1 || info[0].InFlight != 0 {
					t.Errorf("the owner's sessions are %+v, want one with a WebSocket and no request in flight", info)
				}
				if l := owner.door.Loads()[0]; l.InFlight != 0 {
					t.Errorf("an idle WebSocket counts as work: %+v", l)
				}
				time.Sleep(10 * time.Minute) // pings keep the WebSocket open, so the session is not idle
				c.say(t, "still here")
				if n := len(owner.door.Sessions(nil)); n != 1 {
					t.Errorf("%d sessions, want 1", n)
				}
				if err := c.Close(websocket.StatusNormalClosure, ""); err != nil {
					t.Errorf("close: %v", err)
				}
				synctest.Wait()
				if info = owner.door.Sessions(nil); len(info) != 1 || info[0].WebSockets != 0 {
					t.Errorf("after closing, the sessions are %+v, want one without WebSockets", info)
				}
				if n := at.door.Counters().WebSockets; n != 0 {
					t.Errorf("%d WebSockets counted, want none", n)
				}
			})
		})
	}
}

// A WebSocket can open a session. The cookie is set in the 101 response.
func TestWebSocketOpensSession(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		for _, nd := range s.nodes {
			nd.engine.on(echo)
		}
		b := s.browser()
		defer b.closeConnections()
		c, resp, err := b.dial(s.nodes[0], "/ws")
		testkit.OK(t, err)
		c.say(t, "hello")
		if !strings.HasPrefix(resp.Header.Get("Set-Cookie"), "usher=") {
			t.Errorf("cookies: %q, want a session cookie", resp.Header["Set-Cookie"])
		}
		_ = c.Close(websocket.StatusNormalClosure, "")
	})
}

func TestEnginesWebSocketRefusalReachesTheUser(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		for _, nd := range s.nodes {
			nd.engine.on(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "no", http.StatusForbidden) })
		}
		b := s.browser()
		defer b.closeConnections()
		for _, nd := range s.nodes {
			_, resp, err := b.dial(nd, "/ws")
			if err == nil || resp == nil || resp.StatusCode != http.StatusForbidden {
				t.Errorf("WebSocket handshake = %v, %v; want the engine's 403", resp, err)
			}
		}
	})
}

func TestWebSocketThatTheDoorEndsIsToldToReconnect(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	cases := []struct {
		name string
		do   func(s *testCluster, owner *node)
		want websocket.StatusCode
	}{
		{"the door stops", func(s *testCluster, _ *node) { go s.nodes[0].door.Shutdown(context.Background()) }, 1012},
		{"the owner stops", func(_ *testCluster, owner *node) { go owner.door.Shutdown(context.Background()) }, 1012},
		{"the session is closed", func(_ *testCluster, owner *node) {
			owner.door.CloseSession(owner.door.Sessions(nil)[0].ID, ending.Closed)
		}, 1012},
		{"the session's life is over", func(s *testCluster, _ *node) {
			s.change(func(c *Settings) { c.Session.MaxLife = 10 * time.Minute })
			time.Sleep(11 * time.Minute)
		}, 1012},
		{"gossip gives the owner up", func(s *testCluster, owner *node) {
			s.net.Isolate(owner.host)
			s.gossip(owner, peer.StatusFailed)
			time.Sleep(2 * time.Second)
		}, 1012},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, 3, func(s *testCluster) {
				b, owner := s.bound()
				defer b.closeConnections()
				owner.engine.on(echo)
				ws, _, err := b.dial(s.nodes[0], "/ws")
				testkit.OK(t, err)
				ws.say(t, "hello")
				c.do(s, owner)
				select {
				case got := <-ws.code:
					if got != c.want {
						t.Errorf("closed with %d, want %d", got, c.want)
					}
				case <-time.After(time.Minute):
					t.Error("the WebSocket is still open after a minute")
				}
				_ = ws.CloseNow()
				s.net.HealAll()
			})
		})
	}
}

func TestWebSocketKeepsItsSessionForTheLongerLifetime(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.change(func(c *Settings) { c.Session.MaxLife, c.Session.SocketLife = time.Minute, 5*time.Minute })
		b, owner := s.bound()
		defer b.closeConnections()
		id := owner.door.Sessions(nil)[0].ID
		owner.engine.on(echo)
		ws, _, err := b.dial(s.nodes[0], "/ws")
		testkit.OK(t, err)
		time.Sleep(4 * time.Minute)
		ws.say(t, "hello")
		_ = ws.CloseNow()
		time.Sleep(5 * time.Second)
		ws, _, err = b.dial(s.nodes[0], "/ws")
		testkit.OK(t, err)
		defer ws.CloseNow()
		owner.engine.on(nil)
		b.ok(s.nodes[0], "/download")
		if all := owner.door.Sessions(nil); len(all) != 1 || all[0].ID != id {
			t.Errorf("after the usual lifetime, the sessions are %+v, want only %s", all, id)
		}
		select {
		case <-ws.code:
		case <-time.After(2 * time.Minute):
			t.Error("the WebSocket is still open after the longer lifetime")
		}
	})
}

// During a shutdown, a busy WebSocket gets the grace period to finish, and no longer.
func TestShutdownWaitsForWebSockets(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		s.nodes[0].engine.on(echo)
		c, err := s.users.DialContext(context.Background(), "tcp", s.nodes[0].ip+":80")
		testkit.OK(t, err)
		defer c.Close()
		_, _ = c.Write([]byte("GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"))
		if n, err := c.Read(make([]byte, 4096)); err != nil || n == 0 {
			t.Fatalf("read the handshake = %d bytes, %v; want a response", n, err)
		}
		synctest.Wait()
		began := time.Now()
		if err := s.nodes[0].door.Shutdown(context.Background()); err != nil {
			t.Error(err)
		}
		if took := time.Since(began); took < time.Second || took > closeGrace+time.Second {
			t.Errorf("the shutdown took %s, want between 1s and the grace period for an unanswered close", took)
		}
	})
}

func TestIdleWebSocketClosesAfterTimeout(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	bubble(t, 2, func(s *testCluster) {
		s.change(func(c *Settings) { c.Traffic.WebSocketIdle = 5 * time.Minute })
		b, owner := s.bound()
		defer b.closeConnections()
		owner.engine.on(echo)
		ws, _, err := b.dial(s.nodes[0], "/ws")
		testkit.OK(t, err)
		began := time.Now()
		for range 4 {
			time.Sleep(4 * time.Minute)
			ws.say(t, "x")
		}
		if code := <-ws.code; code != websocket.StatusGoingAway {
			t.Errorf("closed with %d, want 1001", code)
		}
		if took := time.Since(began); took < 21*time.Minute || took > 22*time.Minute {
			t.Errorf("closed after %s, want 5m after the last message, at 21m", took)
		}
		_ = ws.CloseNow()
	})
}

// endless streams events, image parts or text until the client disconnects.
func endless(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/" {
		return
	}
	w.Header().Set("Content-Type", map[string]string{
		"/events": "text/event-stream; charset=utf-8", "/picture": "multipart/x-mixed-replace; boundary=x", "/log": "text/plain",
	}[r.URL.Path])
	for r.Context().Err() == nil {
		if _, err := io.WriteString(w, "data: x\n\n"); err != nil {
			return
		}
		w.(http.Flusher).Flush()
		select {
		case <-r.Context().Done():
		case <-time.After(time.Second):
		}
	}
}

func TestEndlessResponsesEndWithSessionOrShutdown(t *testing.T) {
	for _, how := range []struct {
		name string
		end  func(s *testCluster, at, owner *node)
		most map[string]time.Duration // deadline for the response to end
	}{
		{"session closed", func(_ *testCluster, _, owner *node) {
			for _, i := range owner.door.Sessions(nil) {
				owner.door.CloseSession(i.ID, ending.Closed)
			}
		}, map[string]time.Duration{"/events": 0, "/picture": 0, "/log": closeTimeout + sweepEvery}},
		{"session too old", func(s *testCluster, _, _ *node) {
			s.change(func(c *Settings) { c.Session.MaxLife = time.Second })
		}, map[string]time.Duration{"/events": 2 * sweepEvery}},
		{"user's door stops", func(_ *testCluster, at, _ *node) { go func() { _ = at.door.Shutdown(context.Background()) }() },
			map[string]time.Duration{"/events": 0, "/picture": 0}},
		{"owner stops", func(_ *testCluster, _, owner *node) { go func() { _ = owner.door.Shutdown(context.Background()) }() },
			map[string]time.Duration{"/events": 0}},
	} {
		t.Run(how.name, func(t *testing.T) {
			for path, most := range how.most {
				for _, slow := range []bool{false, true} {
					localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
						owner.engine.on(endless)
						b.ok(at, "/") // leave an idle connection, so that the next request can take the fast path
						s.slowPathOnly.Store(slow)
						resp, err := b.client.Do(b.request(at, path))
						testkit.OK(t, err)
						defer resp.Body.Close()
						time.Sleep(10 * time.Second)
						began := time.Now()
						how.end(s, at, owner)
						n, err := io.Copy(io.Discard, resp.Body)
						if took := time.Since(began); err == nil || n < 5 || took > most {
							t.Errorf("%s, slow path %v: ended after %s with %d bytes, %v; want an error within %s",
								path, slow, took, n, err, most)
						}
						synctest.Wait()
					})
				}
			}
		})
	}
}

// A response in progress may finish after its session is closed, and other sessions are unaffected.
func TestResponseFinishesAfterItsSessionCloses(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
		id := owner.door.Sessions(nil)[0].ID
		var other *browser
		for other == nil {
			if c := s.browser(); c.ok(s.nodes[0], "/").seen.Engine == owner.name {
				other = c
			} else {
				c.closeConnections()
			}
		}
		defer other.closeConnections()
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.WriteString(w, "begin, ")
			w.(http.Flusher).Flush()
			wait := closeTimeout / 2
			if r.URL.Path == "/other" {
				wait = time.Hour
			}
			time.Sleep(wait)
			_, _ = io.WriteString(w, "end")
		})
		answers := make(chan string, 2)
		for path, who := range map[string]*browser{"/own": b, "/other": other} {
			go func() {
				a, err := who.do(at, http.MethodGet, path, "")
				if err != nil {
					t.Errorf("GET %s: %v", path, err)
				}
				answers <- a.body
			}()
		}
		synctest.Wait()
		owner.door.CloseSession(id, ending.Closed)
		for range 2 {
			if a := <-answers; a != "begin, end" {
				t.Errorf("the response is %q, want it complete", a)
			}
		}
	})
}

// An EventSource gives up permanently after a 503, but reconnects if the connection closes without a response.
func TestEventSourceIsDisconnectedInsteadOfGetting503(t *testing.T) {
	localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
		s.only(owner)
		owner.engine.die()
		if a := b.get(at, "/"); a.status != http.StatusServiceUnavailable {
			t.Errorf("a page: %d, want 503", a.status)
		}
		if a, err := b.do(at, http.MethodGet, "/", "", "Accept", "text/event-stream"); err == nil {
			t.Errorf("an EventSource got %d %s, want a closed connection", a.status, a.code)
		}
		owner.engine.start(t)
		owner.engine.setHealth(peer.Healthy)
		if a, err := b.do(at, http.MethodGet, "/", "", "Accept", "text/event-stream"); err != nil || a.status != http.StatusOK {
			t.Errorf("once the engine is back: %d, %v, want 200", a.status, err)
		}
	})
}

// keepOpen opens a WebSocket and an event stream for the document Sales. The engine starts responding after delay. over reports
// which of the two have ended.
func (s *testCluster) keepOpen(b *browser, at, owner *node, delay time.Duration) (over func() [2]bool, leave func()) {
	s.t.Helper()
	owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
		if time.Sleep(delay); r.Header.Get("Upgrade") != "" {
			echo(w, r)
			return
		}
		r.URL.Path = "/events"
		endless(w, r)
	})

	// The request is canceled to end the stream. Closing its body during a read would wait for a mutex, which stops fake time.
	ctx, cancel := context.WithCancel(s.t.Context())
	r := b.request(at, "/doc/Sales/events").WithContext(ctx)
	r.Host = "app.example.test"
	var ended atomic.Bool
	begun := make(chan bool, 1)
	go func() {
		defer close(begun)
		resp, err := b.client.Do(r)
		if err != nil || resp.StatusCode != http.StatusOK {
			s.t.Errorf("open the event stream = %v, %v; want 200", resp, err)
			return
		}
		defer resp.Body.Close()
		begun <- true
		_, _ = io.Copy(io.Discard, resp.Body)
		ended.Store(true)
	}()

	w, _, err := b.dial(at, "/doc/Sales/ws")
	if hasBegun := <-begun; err != nil || !hasBegun {
		s.t.Fatalf("open the WebSocket and the event stream: %v", err)
	}
	return func() [2]bool {
			synctest.Wait()
			return [2]bool{len(w.code) > 0, ended.Load()}
		}, func() {
			_ = w.CloseNow()
			cancel()
		}
}

// TestStreamsEndWhenTheirGrantIsRemoved checks that streams end within two seconds of losing their grant, unless another grant
// allows them.
func TestStreamsEndWhenTheirGrantIsRemoved(t *testing.T) {
	for _, c := range []struct {
		name        string
		before, now *grant.Set
		delay       time.Duration // the engine's delay; the grants change after five seconds
		stays       bool
	}{
		{"its grant is removed", grants("a Sales anyone", "b Other anyone"), grants("b Other anyone"), 0, false},
		{"another one fits", grants("a Sales anyone"), grants("b S* anyone"), 0, true},
		{"grants do not count any more", grants("a Sales anyone"), nil, 0, true},
		{"the first grant", nil, grants("b Other anyone"), 0, false},
		{"the first grant, before they are open", nil, grants("b Other anyone"), 8 * time.Second, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			for _, slow := range []bool{false, true} {
				localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
					s.change(func(set *Settings) { set.Grants = c.before })
					b.ok(at, "/doc/Sales")
					s.slowPathOnly.Store(slow)
					time.AfterFunc(5*time.Second, func() { s.change(func(set *Settings) { set.Grants = c.now }) })
					over, leave := s.keepOpen(b, at, owner, c.delay)
					defer leave()
					time.Sleep(max(5*time.Second-c.delay, 0) + 2*time.Second)
					if got := over(); got != [2]bool{!c.stays, !c.stays} {
						t.Errorf("slow path %v: WebSocket and event stream have ended: %v, want %t for both", slow, got, !c.stays)
					}
				})
			}
		})
	}
}

// TestDoorThatLearnsOfFirstGrantLateEndsUnauthorizedStreams covers a door that learns of the first grant later than the owner and
// admits everyone until then.
func TestDoorThatLearnsOfFirstGrantLateEndsUnauthorizedStreams(t *testing.T) {
	var old atomic.Pointer[Settings]
	bubbleWith(t, 2, func(nd *node, c *Config) {
		if now := c.Settings; nd.name == "n0" {
			c.Settings = func() *Settings { return cmp.Or(old.Load(), now()) }
		}
	}, func(s *testCluster) {
		b := s.boundTo(s.nodes[1])
		defer b.closeConnections()
		old.Store(s.current())
		s.change(func(c *Settings) { c.Grants = grants("b Other anyone") })
		time.Sleep(3 * time.Second)
		over, leave := s.keepOpen(b, s.nodes[0], s.nodes[1], 0)
		defer leave()
		old.Store(nil)
		time.Sleep(2 * time.Second)
		if got := over(); got != [2]bool{true, true} {
			t.Errorf("WebSocket and event stream have ended: %v, want both", got)
		}
	})
}

// TestStreamsObeyGrantsOfEnginesNewApplication checks that after a host and its engines move to another application, that application's
// first grant applies.
func TestStreamsObeyGrantsOfEnginesNewApplication(t *testing.T) {
	for _, ofNew := range []bool{true, false} {
		localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
			over, leave := s.keepOpen(b, at, owner, 0)
			defer leave()
			s.change(func(former *Settings) {
				wiki := *former
				wiki.Application = ApplicationSettings{Name: "wiki", Hosts: []string{"app.example.test"}}
				map[bool]*Settings{true: &wiki, false: former}[ofNew].Grants = grants("b Other anyone")
				former.AddApplications([]*Settings{&wiki}, func(string) string { return "wiki" })
			})
			time.Sleep(3 * time.Second)
			if got := over(); got != [2]bool{ofNew, ofNew} {
				t.Errorf("grant in the new application %v: WebSocket and event stream have ended: %v, want both only in that case",
					ofNew, got)
			}
		})
	}
}

func TestAnonymousStreamsEndWhenSignInBecomesRequired(t *testing.T) {
	for _, c := range []struct{ offered, signedIn bool }{{false, false}, {true, false}, {true, true}} {
		signInBubble(t, 1, func(s *signInCluster) {
			b := s.browser()
			defer b.closeConnections()
			if c.signedIn {
				s.signIn(b, "ada")
			}
			needed := s.current().SignIn
			s.changeSignIn(func(in *signin.Settings) { in.Open = true })
			if !c.offered {
				s.change(func(set *Settings) { set.SignIn = nil })
			}
			b.ok(s.nodes[0], "/")
			over, leave := s.keepOpen(b, s.nodes[0], s.nodes[0], 0)
			defer leave()
			time.Sleep(2 * time.Second)
			if got := over(); got != [2]bool{} {
				t.Errorf("%+v: before the change they have ended: %v, want neither", c, got)
			}
			s.change(func(set *Settings) { set.SignIn = needed })
			time.Sleep(2 * time.Second)
			if got := over(); got != [2]bool{!c.signedIn, !c.signedIn} {
				t.Errorf("%+v: WebSocket and event stream have ended: %v, want both only for an anonymous user", c, got)
			}
		})
	}
}

// A stopping engine refuses connections, but it may keep serving open streams. Those must not outlive a sign-out.
func TestSignOutEndsStreamsOfAStoppingEngine(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		b, nd := s.browser(), s.nodes[0]
		defer b.closeConnections()
		s.signIn(b, "ada")
		over, leave := s.keepOpen(b, nd, nd, 0)
		defer leave()
		_ = nd.engine.listen.Close()
		nd.engine.setHealth("dead")
		time.Sleep(time.Minute)
		s.signOut(func(o *pass.SignOuts) { o.Users["ada"] = 1 })
		time.Sleep(2 * time.Second)
		if got := over(); got != [2]bool{true, true} {
			t.Errorf("WebSocket and event stream have ended: %v, want both", got)
		}
	})
}

// A user requests an event stream and is signed out before the engine responds. The door must end the stream within two seconds of the
// response, although it admitted the request before the sign-out.
func TestStreamThatBeginsAfterSignOutIsEnded(t *testing.T) {
	for _, slowPath := range []bool{false, true} {
		for door := range 2 {
			signInBubble(t, 2, func(s *signInCluster) {
				b := s.browser()
				defer b.closeConnections()
				s.signIn(b, "ada")
				s.slowPathOnly.Store(slowPath)
				for _, nd := range s.nodes {
					nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
						time.Sleep(3 * time.Second)
						endless(w, r)
					})
				}
				time.AfterFunc(time.Second, func() { s.signOut(func(o *pass.SignOuts) { o.Users["ada"] = 1 << 40 }) })
				r := b.request(s.nodes[door], "/events")
				r.Host = "app.example.test"
				resp, err := b.client.Do(r)
				if err != nil || resp.StatusCode != http.StatusOK {
					t.Fatalf("open the event stream = %v, %v; want 200", resp, err)
				}
				defer resp.Body.Close()
				began := time.Now()
				if _, _ = io.Copy(io.Discard, resp.Body); time.Since(began) > 2*time.Second {
					t.Errorf("slow path %v, door %d: the stream lasted %v, want at most 2s", slowPath, door, time.Since(began))
				}
			})
		}
	}
}
