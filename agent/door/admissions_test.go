package door

import (
	"cmp"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/signin"
)

// keepOpen opens a WebSocket and an event stream for the document Sales. The engine starts responding after delay. over reports
// which of the two have ended.
func (s *site) keepOpen(b *browser, at, owner *node, delay time.Duration) (over func() [2]bool, leave func()) {
	s.t.Helper()
	owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
		if time.Sleep(delay); r.Header.Get("Upgrade") != "" {
			echo(w, r)
			return
		}
		r.URL.Path = "/events"
		endless(w, r)
	})
	r := b.request(at, "/doc/Sales/events")
	r.Host = "app.example.test"
	var ended atomic.Bool
	begun := make(chan io.Closer, 1)
	go func() {
		defer close(begun)
		resp, err := b.client.Do(r)
		if err != nil || resp.StatusCode != http.StatusOK {
			s.t.Errorf("%v, %v", resp, err)
			return
		}
		defer resp.Body.Close()
		begun <- resp.Body
		_, _ = io.Copy(io.Discard, resp.Body)
		ended.Store(true)
	}()
	w, _, err := b.dial(at, "/doc/Sales/ws")
	stream := <-begun
	if err != nil || stream == nil {
		s.t.Fatalf("not both are open: %v", err)
	}
	return func() [2]bool {
			synctest.Wait()
			return [2]bool{len(w.code) > 0, ended.Load()}
		}, func() {
			_, _ = w.CloseNow(), stream.Close()
		}
}

// TestOpenOnesEndWithTheirGrant checks that streams end within two seconds of losing their grant, unless another grant allows them.
func TestOpenOnesEndWithTheirGrant(t *testing.T) {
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
			for _, whole := range []bool{false, true} {
				both(t, func(t *testing.T, s *site, b *browser, at, owner *node) {
					s.change(func(set *Settings) { set.Grants = c.before })
					b.ok(at, "/doc/Sales")
					s.whole.Store(whole)
					time.AfterFunc(5*time.Second, func() { s.change(func(set *Settings) { set.Grants = c.now }) })
					over, leave := s.keepOpen(b, at, owner, c.delay)
					defer leave()
					time.Sleep(max(5*time.Second-c.delay, 0) + 2*time.Second)
					if got := over(); got != [2]bool{!c.stays, !c.stays} {
						t.Errorf("whole way %v: WebSocket and event stream have ended: %v", whole, got)
					}
				})
			}
		})
	}
}

// TestFirstGrantAtALateDoor covers a door that learns of the first grant later than the owner and admits everyone until then.
func TestFirstGrantAtALateDoor(t *testing.T) {
	var old atomic.Pointer[Settings]
	bubbleWith(t, 2, func(nd *node, c *Config) {
		if now := c.Settings; nd.name == "n0" {
			c.Settings = func() *Settings { return cmp.Or(old.Load(), now()) }
		}
	}, func(s *site) {
		b := s.boundTo(s.nodes[1])
		defer b.leaveConnections()
		old.Store(s.current())
		s.change(func(c *Settings) { c.Grants = grants("b Other anyone") })
		time.Sleep(3 * time.Second)
		over, leave := s.keepOpen(b, s.nodes[0], s.nodes[1], 0)
		defer leave()
		old.Store(nil)
		time.Sleep(2 * time.Second)
		if got := over(); got != [2]bool{true, true} {
			t.Errorf("WebSocket and event stream have ended: %v", got)
		}
	})
}

// TestFirstGrantAfterEnginesChangedHands checks that after a host and its engines move to another application, that application's
// first grant applies.
func TestFirstGrantAfterEnginesChangedHands(t *testing.T) {
	for _, ofNew := range []bool{true, false} {
		both(t, func(t *testing.T, s *site, b *browser, at, owner *node) {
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
				t.Errorf("a grant of the new one %v: WebSocket and event stream have ended: %v", ofNew, got)
			}
		})
	}
}

// TestOpenOnesEndWhenSignInIsNeeded checks that the streams of anonymous users end when sign-in becomes required.
func TestOpenOnesEndWhenSignInIsNeeded(t *testing.T) {
	for _, c := range []struct{ offered, signedIn bool }{{false, false}, {true, false}, {true, true}} {
		signInBubble(t, 1, func(s *signInSite) {
			b := s.browser()
			defer b.leaveConnections()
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
				t.Errorf("%+v: before the change they have ended: %v", c, got)
			}
			s.change(func(set *Settings) { set.SignIn = needed })
			time.Sleep(2 * time.Second)
			if got := over(); got != [2]bool{!c.signedIn, !c.signedIn} {
				t.Errorf("%+v: WebSocket and event stream have ended: %v", c, got)
			}
		})
	}
}

// A stopping engine refuses connections, so its sessions are dropped, but it may keep serving open streams. Those must not outlive
// a sign-out.
func TestNothingOfAStoppingEngineOutlivesASignOut(t *testing.T) {
	signInBubble(t, 1, func(s *signInSite) {
		b, nd := s.browser(), s.nodes[0]
		defer b.leaveConnections()
		s.signIn(b, "ada")
		over, leave := s.keepOpen(b, nd, nd, 0)
		defer leave()
		_ = nd.engine.listen.Close()
		nd.engine.setHealth("dead")
		time.Sleep(time.Minute)
		s.signOut(func(o *pass.SignOuts) { o.Users["ada"] = 1 })
		time.Sleep(2 * time.Second)
		if got := over(); got != [2]bool{true, true} {
			t.Errorf("WebSocket and event stream have ended: %v", got)
		}
	})
}

// TestStreamThatBeginsAfterASignOut: the request was admitted before the sign-out, and the engine responds after it.
func TestStreamThatBeginsAfterASignOut(t *testing.T) {
	for _, slowPath := range []bool{false, true} {
		for door := range 2 {
			signInBubble(t, 2, func(s *signInSite) {
				b := s.browser()
				defer b.leaveConnections()
				s.signIn(b, "ada")
				s.whole.Store(slowPath)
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
					t.Fatalf("%v, %v", resp, err)
				}
				defer resp.Body.Close()
				began := time.Now()
				if _, _ = io.Copy(io.Discard, resp.Body); time.Since(began) > 2*time.Second {
					t.Errorf("slow path %v, door %d: the stream lasted %v", slowPath, door, time.Since(began))
				}
			})
		}
	}
}
