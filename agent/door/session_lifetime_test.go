package door

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestSessionIsStickyAcrossDoors(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b := s.browser()
		defer b.closeConnections()
		first := b.ok(s.nodes[0], "/")
		if first.seen.Hits != 1 || b.cookies[cookieName] == "" {
			t.Fatalf("the first response: %+v with the cookies %v, want a new session and its cookie", first.seen, b.cookies)
		}
		was := b.cookies[cookieName]
		for i := range 9 {
			a := b.ok(s.nodes[i%3], "/page")
			if a.seen.Engine != first.seen.Engine || a.seen.Hits != i+2 {
				t.Fatalf("request %d went to %s as its request %d, want the session's engine %s",
					i, a.seen.Engine, a.seen.Hits, first.seen.Engine)
			}
			if got := a.seen.Header.Get(fieldDoor); got != s.nodes[i%3].name {
				t.Errorf("engine saw the door %q, want %q", got, s.nodes[i%3].name)
			}
			if a.header.Get("Set-Cookie") != "" {
				t.Errorf("a cookie was set again: %q", a.header["Set-Cookie"])
			}
		}
		if b.cookies[cookieName] != was {
			t.Error("the cookie changed")
		}
		if n := s.sessions(); n != 1 {
			t.Errorf("%d sessions, want 1", n)
		}
		owner := s.named(first.seen.Engine)
		synctest.Wait() // wait until the door has unregistered the request, which it does after the last byte
		info := owner.door.Sessions(nil)[0]
		if info.Client != "10.9.0.1" || info.InFlight != 0 || !strings.HasPrefix(info.ID.String(), first.seen.Header.Get(fieldSession)) {
			t.Errorf("session at the owner: %+v; engine saw %q, want the user's address, nothing in flight and the same ID",
				info, first.seen.Header.Get(fieldSession))
		}
	})
}

func TestNewSessionsAreSpreadEvenly(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		const users = 100
		for i := range users {
			b := s.browser()
			b.ok(s.nodes[i%3], "/")
			b.closeConnections()
		}
		if n := s.sessions(); n != users {
			t.Errorf("%d sessions, want %d", n, users)
		}
		for _, nd := range s.nodes {
			if n := len(nd.door.Sessions(nil)); n < 29 || n > 38 {
				t.Errorf("%s has %d of %d sessions, want a third within 15 %%", nd.name, n, users)
			}
		}
	})
}

// Sessions survive a change of the owner's clock, and an owner with a wrong clock still adopts them.
func TestSessionsSurviveClockChangeOnOwner(t *testing.T) {
	for name, step := range map[string]time.Duration{"ahead": 26 * time.Hour, "back": -26 * time.Hour} {
		t.Run(name, func(t *testing.T) {
			bubble(t, 3, func(s *testCluster) {
				b, owner := s.bound()
				defer b.closeConnections()
				owner.engine.on(echo)
				ws, _, err := b.dial(s.nodes[0], "/socket")
				testkit.OK(t, err)
				defer ws.CloseNow()
				before := owner.door.Sessions(nil)
				owner.ahead.Store(int64(step))
				for range 10 {
					time.Sleep(time.Second)
					ws.say(t, "still here")
				}
				if after := owner.door.Sessions(nil); len(after) != len(before) ||
					after[0].Created.Sub(before[0].Created).Round(time.Second) != step {
					t.Errorf("sessions %+v, before %+v, want the same sessions, with start times shifted by the step", after, before)
				}
				owner.engine.on(nil)
				// Simulate a restart of the owner while its clock is wrong.
				owner.door.owner.Evict(owner.door.owner.Engines()["app"])
				for range 5 {
					if a := b.ok(s.nodes[0], "/"); a.seen.Engine != owner.name {
						t.Errorf("served by %s, not by its own engine", a.seen.Engine)
					}
					time.Sleep(time.Second)
				}
			})
		})
	}
}

// A door with a wrong clock neither ends sessions nor opens sessions that other doors reject.
func TestSessionsSurviveClockChangeOnEntryDoor(t *testing.T) {
	for name, step := range map[string]time.Duration{"ahead": 26 * time.Hour, "back": -26 * time.Hour} {
		t.Run(name, func(t *testing.T) {
			bubble(t, 3, func(s *testCluster) {
				b, owner := s.bound()
				defer b.closeConnections()
				for _, n := range s.nodes {
					if n != owner {
						n.ahead.Store(int64(step))
					}
				}
				for _, n := range s.nodes {
					if a := b.ok(n, "/"); a.seen.Engine != owner.name {
						t.Errorf("by way of %s served by %s, not by its own engine", n.name, a.seen.Engine)
					}
				}
				fresh := s.browser()
				defer fresh.closeConnections()
				wrong := s.nodes[0]
				if wrong == owner {
					wrong = s.nodes[1]
				}
				at := fresh.ok(wrong, "/").seen.Engine
				for _, n := range s.nodes {
					if a := fresh.ok(n, "/"); a.seen.Engine != at {
						t.Errorf("opened by %s and served by %s, it is served by %s at %s", wrong.name, at, a.seen.Engine, n.name)
					}
				}
			})
		})
	}
}

func TestSessionExpiresByElapsedTimeNotWallClock(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.change(func(set *Settings) { set.Session.IdleTimeout = time.Minute })
		b, owner := s.bound()
		defer b.closeConnections()
		owner.ahead.Store(int64(-26 * time.Hour))
		time.Sleep(2 * time.Minute)
		if n := len(owner.door.Sessions(nil)); n != 0 {
			t.Errorf("%d sessions are left, want none", n)
		}
	})
}

func TestSessionWhoseCookieNeverReturnsEndsSoon(t *testing.T) {
	bubbleWith(t, 2, func(*node, *Config) {}, func(s *testCluster) {
		sessions := func() int { return len(s.nodes[0].door.Sessions(nil)) + len(s.nodes[1].door.Sessions(nil)) }
		user, reader := s.browser(), s.browser()
		user.ok(s.nodes[0], "/")
		user.ok(s.nodes[0], "/style.css")
		first := reader.ok(s.nodes[0], "/")
		for range 4 {
			s.browser().ok(s.nodes[0], "/", "User-Agent", "Mozilla/5.0 (compatible; a monitor that is on no list)")
		}
		time.Sleep(3 * time.Minute)
		if got := sessions(); got != 1 {
			t.Errorf("%d sessions remain, want the one whose cookie came back", got)
		}
		if late := reader.ok(s.nodes[1], "/"); late.seen.Engine != first.seen.Engine ||
			late.seen.Header.Get(fieldSession) != first.seen.Header.Get(fieldSession) {
			t.Error("a cookie that comes back late has lost its session")
		}
		time.Sleep(3 * time.Minute)
		if got := sessions(); got != 2 {
			t.Errorf("%d sessions remain, want 2", got)
		}
	})
}

// TestPreflightsAndMonitorsKeepNoSession checks that preflights and monitors, unlike users, keep no session or seat and get no
// cookie, with a local or remote engine.
func TestPreflightsAndMonitorsKeepNoSession(t *testing.T) {
	for _, c := range []struct {
		name, method string
		fields       []string
		sessions     int
		admitted     int
	}{
		{"CORS preflight", http.MethodOptions, []string{"Origin", "https://portal.example", "Access-Control-Request-Method", "POST"}, 0, 0},
		{"HEAD", http.MethodHead, nil, 0, 0},
		{"Kubernetes", http.MethodGet, []string{"User-Agent", "kube-probe/1.31"}, 0, 8},
		{"Amazon's balancer", http.MethodGet, []string{"User-Agent", "ELB-HealthChecker/2.0"}, 0, 8},
		{"a user", http.MethodGet, []string{"User-Agent", "Mozilla/5.0 (X11; Linux x86_64) Chrome/148.0"}, 8, 8},
		{"a user's POST", http.MethodPost, nil, 8, 8},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubbleWith(t, 2, func(_ *node, cfg *Config) {
				cfg.Over = func(_ session.ID, _ peer.EngineID, unused bool) {
					if !unused {
						t.Error("a session that was not to stay counts as used")
					}
				}
			}, func(s *testCluster) {
				admitted := 0
				s.mu.Lock()
				s.admit = func(context.Context, session.Opening) error {
					s.mu.Lock()
					defer s.mu.Unlock()
					admitted++
					return nil
				}
				s.mu.Unlock()
				for range 8 {
					b := s.browser()
					a, err := b.do(s.nodes[0], c.method, "/", "", c.fields...)
					if err != nil || a.status != http.StatusOK {
						t.Fatalf("request = %d, %v; want 200", a.status, err)
					}
					if got := a.header["Set-Cookie"] != nil; got != (c.sessions > 0) {
						t.Errorf("cookies %q, want one only if a session stays", a.header["Set-Cookie"])
					}
					b.closeConnections()
				}
				synctest.Wait()
				if got := s.sessions(); got != c.sessions || admitted != c.admitted {
					t.Errorf("%d sessions, %d seats; want %d, %d", got, admitted, c.sessions, c.admitted)
				}
			})
		})
	}
}

// TestPreflightNeedsNoSeat checks that a preflight needs no seat, because the request that follows it may already have a session.
func TestPreflightNeedsNoSeat(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b, _ := s.bound()
		defer b.closeConnections()
		s.mu.Lock()
		s.admit = func(context.Context, session.Opening) error { return errors.New("none is free") }
		s.mu.Unlock()
		preflight := s.browser() // without cookies
		defer preflight.closeConnections()
		if a, err := preflight.do(s.nodes[0], http.MethodOptions, "/", ""); err != nil || a.status != http.StatusOK {
			t.Errorf("preflight: %d, %v, want 200", a.status, err)
		}
		if a, err := b.do(s.nodes[0], http.MethodHead, "/", ""); err != nil || a.status != http.StatusOK || s.sessions() != 1 {
			t.Errorf("a user's own HEAD: %d, %v, %d sessions, want 200 and 1", a.status, err, s.sessions())
		}
	})
}

// TestNotFoundResponseKeepsNoSession checks that a 404 keeps no session or seat, and that the user's next request still goes to the
// same engine.
func TestNotFoundResponseKeepsNoSession(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		for _, nd := range s.nodes {
			nd.engine.on(http.NotFound)
		}
		b := s.browser()
		defer b.closeConnections()
		if a := b.get(s.nodes[0], "/doc/no-such.qvw"); a.status != http.StatusNotFound {
			t.Fatalf("GET of a missing document = %d, want 404", a.status)
		}
		synctest.Wait()
		if n := s.sessions(); n != 0 {
			t.Errorf("%d sessions, want none", n)
		}
		for _, nd := range s.nodes {
			nd.engine.on(nil)
		}
		first := b.ok(s.nodes[0], "/doc/there.qvw")
		if a := b.ok(s.nodes[1], "/doc/there.qvw"); a.seen.Engine != first.seen.Engine || s.sessions() != 1 {
			t.Errorf("on %s, then %s; %d sessions, want one session on one engine", first.seen.Engine, a.seen.Engine, s.sessions())
		}
		for _, nd := range s.nodes {
			nd.engine.on(http.NotFound)
		}
		b.get(s.nodes[0], "/favicon.ico")
		synctest.Wait()
		if n := s.sessions(); n != 1 {
			t.Errorf("a missing icon ended the session: %d are left", n)
		}
	})
}

func TestWebManifestTakesNoSessionOrSeat(t *testing.T) {
	for path, want := range map[string]int{
		"/site.webmanifest": http.StatusOK, "/static/manifest.json": http.StatusOK,
		"/my-manifest.json": http.StatusPaymentRequired, "/?a.webmanifest": http.StatusPaymentRequired,
	} {
		bubble(t, 2, func(s *testCluster) {
			s.mu.Lock()
			s.admit = func(context.Context, session.Opening) error { return errors.New("no seat is free") }
			s.mu.Unlock()

			b := s.browser()
			defer b.closeConnections()
			a := b.get(s.nodes[0], path, "Sec-Fetch-Dest", "manifest")
			synctest.Wait()
			if a.status != want || len(b.cookies)+s.sessions() > 0 {
				t.Errorf("GET %s = %d with %d cookies and %d sessions, want %d and none", path, a.status, len(b.cookies), s.sessions(), want)
			}
		})
	}
}

// TestDocumentSeatIsTakenOnlyIfDocumentExists checks that a document seat, which is permanent, is taken only after the engine has
// found the document. A user who gets no seat does not see the response.
func TestDocumentSeatIsTakenOnlyIfDocumentExists(t *testing.T) {
	for _, c := range []struct {
		name       string
		path       string
		check, end error // the results of checking for a seat and of taking it
		there      bool
		status     int
		taken      int
		engine     int // requests that reach the engine
	}{
		{"there", "/doc/sales", nil, nil, true, http.StatusOK, 1, 1},
		{"not there", "/doc/slaes", nil, nil, false, http.StatusNotFound, 0, 1},
		{"no seat is free", "/doc/sales", errors.New("none"), nil, true, http.StatusPaymentRequired, 0, 0},
		{"the last seat went to another", "/doc/sales", nil, errors.New("none"), true, http.StatusPaymentRequired, 1, 1},
		{"no document", "/", nil, nil, true, http.StatusOK, 1, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, 2, func(s *testCluster) {
				for range 4 { // cover both a local and a remote engine
					var taken, requests atomic.Int32
					s.mu.Lock()
					s.admit = func(_ context.Context, o session.Opening) error {
						if o.AskOnly {
							return c.check
						}
						taken.Add(1)
						return c.end
					}
					s.mu.Unlock()
					for _, nd := range s.nodes {
						nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
							requests.Add(1)
							if !c.there {
								http.NotFound(w, r)
							}
							_, _ = io.WriteString(w, "the figures")
						})
					}
					b := s.browser()
					a := b.get(s.nodes[0], c.path)
					if a.status != c.status || int(taken.Load()) != c.taken || int(requests.Load()) != c.engine {
						t.Errorf("GET = %d with %d seats and %d requests, want %d, %d and %d",
							a.status, taken.Load(), requests.Load(), c.status, c.taken, c.engine)
					}
					if a.status == http.StatusPaymentRequired && (strings.Contains(a.body, "figures") || len(b.cookies) > 0) {
						t.Errorf("a user without a seat gets %q and %v, want neither the document nor a cookie", a.body, b.cookies)
					}
					b.closeConnections()
					synctest.Wait()
					if got, want := s.sessions(), 0; c.status != http.StatusOK && got != want {
						t.Errorf("%d sessions are left, want none", got)
					}
				}
			})
		})
	}
}
