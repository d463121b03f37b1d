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

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestWhoOnlyLooks checks that preflights and monitors, unlike users, keep no session or seat and get no cookie, with a local or
// remote engine.
func TestWhoOnlyLooks(t *testing.T) {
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
			}, func(s *site) {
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
						t.Fatalf("%d, %v", a.status, err)
					}
					if got := a.header["Set-Cookie"] != nil; got != (c.sessions > 0) {
						t.Errorf("cookies %q", a.header["Set-Cookie"])
					}
					b.leaveConnections()
				}
				synctest.Wait()
				if got := s.sessions(); got != c.sessions || admitted != c.admitted {
					t.Errorf("%d sessions, %d seats; want %d, %d", got, admitted, c.sessions, c.admitted)
				}
			})
		})
	}
}

// TestPreflightWithoutASeat checks that a preflight needs no seat, because the request that follows it may already have a session.
func TestPreflightWithoutASeat(t *testing.T) {
	bubble(t, 2, func(s *site) {
		b, _ := s.bound()
		defer b.leaveConnections()
		s.mu.Lock()
		s.admit = func(context.Context, session.Opening) error { return errors.New("none is free") }
		s.mu.Unlock()
		preflight := s.browser() // without cookies
		defer preflight.leaveConnections()
		if a, err := preflight.do(s.nodes[0], http.MethodOptions, "/", ""); err != nil || a.status != http.StatusOK {
			t.Errorf("preflight: %d, %v", a.status, err)
		}
		if a, err := b.do(s.nodes[0], http.MethodHead, "/", ""); err != nil || a.status != http.StatusOK || s.sessions() != 1 {
			t.Errorf("a user's own HEAD: %d, %v, %d sessions", a.status, err, s.sessions())
		}
	})
}

// TestNothingThere checks that a 404 keeps no session or seat, and that the user's next request still goes to the same engine.
func TestNothingThere(t *testing.T) {
	bubble(t, 3, func(s *site) {
		for _, nd := range s.nodes {
			nd.engine.on(http.NotFound)
		}
		b := s.browser()
		defer b.leaveConnections()
		if a := b.get(s.nodes[0], "/doc/no-such.qvw"); a.status != http.StatusNotFound {
			t.Fatalf("%d", a.status)
		}
		synctest.Wait()
		if n := s.sessions(); n != 0 {
			t.Errorf("%d sessions", n)
		}
		for _, nd := range s.nodes {
			nd.engine.on(nil)
		}
		first := b.ok(s.nodes[0], "/doc/there.qvw")
		if a := b.ok(s.nodes[1], "/doc/there.qvw"); a.seen.Engine != first.seen.Engine || s.sessions() != 1 {
			t.Errorf("on %s, then %s; %d sessions", first.seen.Engine, a.seen.Engine, s.sessions())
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

// TestSeatOfADocument checks that a document seat, which is permanent, is taken only after the engine has found the document. A
// user who gets no seat does not see the response.
func TestSeatOfADocument(t *testing.T) {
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
			bubble(t, 2, func(s *site) {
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
						t.Errorf("%d; %d seats, %d requests", a.status, taken.Load(), requests.Load())
					}
					if a.status == http.StatusPaymentRequired && (strings.Contains(a.body, "figures") || len(b.cookies) > 0) {
						t.Errorf("who has no seat gets %q and %v", a.body, b.cookies)
					}
					b.leaveConnections()
					synctest.Wait()
					if got, want := s.sessions(), 0; c.status != http.StatusOK && got != want {
						t.Errorf("%d sessions are left", got)
					}
				}
			})
		})
	}
}
