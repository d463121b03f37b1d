package door

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/placement"
)

// identifyByWord is a fake Identify. "Bearer NAME" is a token for NAME, "short NAME" one that expires in a minute, and "bad" an
// invalid one. Any other value is a user name.
func identifyByWord(value string) (string, time.Time, error) {
	if value == "bad" {
		return "", time.Time{}, errors.New("not to be believed")
	}
	if name, ok := strings.CutPrefix(value, "short "); ok {
		return name, time.Now().Add(time.Minute), nil
	}
	return strings.TrimPrefix(value, "Bearer "), time.Time{}, nil
}

func (s *testCluster) byHeader() {
	s.change(func(c *Settings) {
		c.User, c.TrustedNetworks = UserHeader("X-Remote-User", true), prefixes("10.9.0.0/16")
	})
}

// TestUserHeaderIsAcceptedOnlyFromTrustedProxy checks that the owner learns the user from a trusted proxy through any door, and
// that the header is ignored and stripped for other senders.
func TestUserHeaderIsAcceptedOnlyFromTrustedProxy(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.byHeader()
		b := s.browser()
		defer b.closeConnections()
		const zoe = "Zoë Müller+1%"
		first := b.ok(s.nodes[0], "/", "X-Remote-User", zoe)
		for i := range 6 {
			a := b.ok(s.nodes[i%2], "/page", "X-Remote-User", zoe)
			if a.seen.Engine != first.seen.Engine || a.seen.Header.Get("X-Remote-User") != zoe || a.seen.Header.Get(fieldUser) != "" {
				t.Errorf("request %d: on %s, %v, want the same engine, the proxy's header and no X-Usher-User",
					i, a.seen.Engine, a.seen.Header)
			}
		}
		if got := s.named(first.seen.Engine).door.Sessions(nil)[0].User; got != zoe {
			t.Errorf("the session's user is %q, want %q", got, zoe)
		}
		if a := b.get(s.nodes[0], "/", "X-Remote-User", "bad"); a.status != http.StatusUnauthorized || a.code != "bad_token" ||
			a.header.Get("WWW-Authenticate") == "" {
			t.Errorf("an invalid user value = %d %s %v, want 401 bad_token with a challenge", a.status, a.code, a.header)
		}
		if a, err := s.raw(s.nodes[0], "GET / HTTP/1.1\r\nHost: a\r\nX-Remote-User: a\r\nX-Remote-User: b\r\n\r\n"); err != nil ||
			a.status != http.StatusBadRequest {
			t.Errorf("a repeated user header = %d, %v; want 400", a.status, err)
		}
		s.change(func(c *Settings) { c.TrustedNetworks = nil })
		stranger := s.browser()
		defer stranger.closeConnections()
		if got := stranger.ok(s.nodes[0], "/", "X-Remote-User", "root").seen.Header["X-Remote-User"]; got != nil {
			t.Errorf("from an untrusted address, in a new session, the engine sees %q, want no user header", got)
		}
		for i := range 4 { // repeat to cover the fast path
			a := b.ok(s.nodes[i%2], "/", "X-Remote-User", "root")
			if got := a.seen.Header["X-Remote-User"]; got != nil || a.seen.Engine != first.seen.Engine {
				t.Errorf("from an untrusted address, on %s, the engine sees %q, want the same engine and no user header",
					a.seen.Engine, got)
			}
		}
	})
}

// TestAnotherUserGetsAnotherSession checks that a user's session cookie never lets another user join or take over that session, on
// any path or door.
func TestAnotherUserGetsAnotherSession(t *testing.T) {
	for _, c := range []struct {
		name string
		door int // the second user's door
	}{{"at the owner's door", 0}, {"at the other door", 1}} {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, 2, func(s *testCluster) {
				s.byHeader()
				ada := s.browser()
				defer ada.closeConnections()
				first := ada.ok(s.nodes[0], "/", "X-Remote-User", "ada")
				owner := s.named(first.seen.Engine)
				door := owner
				if c.door == 1 {
					door = s.others(owner)[0]
				}
				for range 3 { // repeat to cover the fast path
					if a := ada.ok(door, "/", "X-Remote-User", "ada"); a.seen.Engine != first.seen.Engine {
						t.Fatalf("ada went from %s to %s", first.seen.Engine, a.seen.Engine)
					}
				}
				session := ada.ok(door, "/", "X-Remote-User", "ada").seen.Header.Get(fieldSession)

				bob := s.browser()
				defer bob.closeConnections()
				bob.cookies[cookieName] = ada.cookies[cookieName]
				a := bob.ok(door, "/", "X-Remote-User", "bob")
				if got := a.seen.Header.Get(fieldSession); got == session {
					t.Fatal("bob is in ada's session")
				}
				if bob.cookies[cookieName] == ada.cookies[cookieName] {
					t.Error("bob has no cookie of his own")
				}
				// The same holds if the user changes on one connection.
				a = ada.ok(door, "/", "X-Remote-User", "eve")
				if got := a.seen.Header.Get(fieldSession); got == session {
					t.Fatal("eve is in ada's session")
				}
				ada.cookies[cookieName] = "" // reset the session cookie
				var users []string
				for _, n := range s.nodes {
					for _, info := range n.door.Sessions(nil) {
						users = append(users, info.User)
					}
				}
				if slices.Sort(users); !slices.Equal(users, []string{"ada", "bob", "eve"}) {
					t.Errorf("sessions of %q, want ada, bob and eve", users)
				}
			})
		})
	}
}

// TestIdentifiedUserKeepsTheirAnonymousSession checks that a user who becomes identified keeps their anonymous session, which no
// other user can then join.
func TestIdentifiedUserKeepsTheirAnonymousSession(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.byHeader()
		b := s.browser()
		defer b.closeConnections()
		first := b.ok(s.nodes[0], "/").seen.Header.Get(fieldSession)
		for i := range 3 {
			if got := b.ok(s.nodes[i%2], "/").seen.Header.Get(fieldSession); got != first {
				t.Fatal("the anonymous user lost the session")
			}
		}
		if got := b.ok(s.nodes[1], "/", "X-Remote-User", "ada").seen.Header.Get(fieldSession); got != first {
			t.Error("ada lost the session that she began")
		}
		if got := b.ok(s.nodes[0], "/", "X-Remote-User", "bob").seen.Header.Get(fieldSession); got == first {
			t.Error("bob got ada's session")
		}
	})
}

// TestTokenIsVerifiedOncePerConnection checks that a token is verified once per connection, until it expires or the settings change.
func TestTokenIsVerifiedOncePerConnection(t *testing.T) {
	for _, field := range []UserSettings{UserHeader("Authorization", false), UserCookie("id")} {
		bubble(t, 1, func(s *testCluster) {
			s.change(func(c *Settings) { c.User = field })
			asked := 0
			s.nodes[0].door.cfg.Identify = func(value string) (string, time.Time, error) {
				asked++
				return identifyByWord(value)
			}
			b := s.browser()
			defer b.closeConnections()
			show := func(value string) answer {
				if field.cookie != "" {
					b.cookies["id"] = strings.ReplaceAll(value, " ", "_")
					return b.get(s.nodes[0], "/")
				}
				return b.get(s.nodes[0], "/", "Authorization", value)
			}
			want := func(n int, when string) {
				t.Helper()
				if asked != n {
					t.Errorf("%+v: Identify was called %d times %s, want %d", field, asked, when, n)
				}
			}
			for range 5 {
				show("Bearer ada")
			}
			want(1, "for one token")
			synctest.Wait() // wait until the door has counted the request, which it does after the last byte
			if before := s.nodes[0].door.metrics.total.requests(); before != 5 {
				t.Errorf("%d requests, want 5", before)
			}
			show("Bearer bob")
			want(2, "for another")
			s.change(func(c *Settings) { c.ShowNode = true })
			show("Bearer bob")
			want(3, "after a change of the settings")
			if field.cookie == "" {
				for range 3 {
					show("short bob")
				}
				want(4, "for one that ends")
				time.Sleep(time.Minute)
				show("short bob")
				want(5, "after it was over")
			}
			if a := show("bad"); a.status != http.StatusUnauthorized {
				t.Errorf("an invalid token = %d, want 401", a.status)
			}
		})
	}
}

func TestPlacementRulesReceiveTheUserName(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.byHeader()
		var seen []string
		s.mu.Lock()
		s.narrow = func(r balancer.FilterRequest, cs []placement.Candidate) ([]placement.Candidate, string) {
			s.mu.Lock()
			defer s.mu.Unlock()
			seen = append(seen, r.User)
			return cs, ""
		}
		s.mu.Unlock()
		b := s.browser()
		defer b.closeConnections()
		b.ok(s.nodes[0], "/", "X-Remote-User", "ada")
		s.mu.Lock()
		defer s.mu.Unlock()
		if len(seen) == 0 || seen[0] != "ada" {
			t.Errorf("rules saw %q, want ada", seen)
		}
	})
}

const (
	exportToken = userTokenPrefix + "export"
	signedToken = "a.signed.token"
)

// letProgramsIn accepts two tokens for an hour, unless they are revoked.
func (s *signInCluster) letProgramsIn() {
	until := time.Now().Add(time.Hour)
	s.change(func(c *Settings) {
		with := *c.SignIn
		with.Programs = func(token string) (*signin.Program, error) {
			p := map[string]*signin.Program{
				exportToken: {ID: 7, User: "export", Until: until}, signedToken: {ID: 9, User: "signed", Until: until},
			}[token]
			if p == nil || s.outs.Load().Passes[p.ID] || !time.Now().Before(until) {
				return nil, errors.New("nobody knows it")
			}
			return p, nil
		}
		c.SignIn = &with
		c.Assertion = Assert([]string{"X-Who"}, func(user []byte, _ string) []byte { return user }, nil)
	})
}

// TestProgramTokenIdentifiesUserAndIsStripped checks which user a token identifies and which Authorization header the engine gets.
func TestProgramTokenIdentifiesUserAndIsStripped(t *testing.T) {
	signInBubble(t, 2, func(s *signInCluster) {
		s.letProgramsIn()
		for _, c := range []struct {
			name     string
			signedIn bool
			fields   []string
			who      string // the expected user; "" if the request is refused
			left     string // the Authorization header that the engine gets
		}{
			{"a user's token", false, []string{"Authorization", "Bearer " + exportToken}, "export", ""},
			{"in another case", false, []string{"Authorization", "bEARER  " + exportToken}, "export", ""},
			{"beside the engine's own", false, []string{"X-Usher-Token", exportToken, "Authorization", "Bearer own"}, "export", "Bearer own"},
			{"a signed token", false, []string{"Authorization", "Bearer " + signedToken}, "signed", ""},
			{"the engine's own alone", false, []string{"Authorization", "Bearer own"}, "", ""},
			{"a wrong one", false, []string{"Authorization", "Bearer " + exportToken + "x"}, "", ""},
			{"another scheme", false, []string{"Authorization", "Basic " + exportToken}, "", ""},
			{"as a cookie", false, []string{"Cookie", passCookie + "=" + exportToken}, "", ""},
			{"a browser with the engine's own", true, []string{"Authorization", "Bearer " + signedToken}, "ada", "Bearer " + signedToken},
			{"a browser with a user's token", true, []string{"Authorization", "Bearer " + exportToken}, "export", ""},
			{"a browser with a wrong one", true, []string{"X-Usher-Token", "wrong"}, "", ""},
		} {
			b := s.browser()
			if c.signedIn {
				s.signIn(b, "ada")
			}
			for i := range 6 { // repeat to cover the fast path
				switch a := b.get(s.nodes[i%2], "/data", c.fields...); {
				case c.who == "" && a.status == http.StatusUnauthorized:
				case c.who == "" || a.status != http.StatusOK:
					t.Errorf("%s: %d %s, want 200 for the user %q, or 401 if that is empty", c.name, a.status, a.body, c.who)
				case a.seen.Header.Get("X-Who") != c.who || a.seen.Header.Get("Authorization") != c.left ||
					strings.Contains(fmt.Sprint(a.seen.Header), userTokenPrefix):
					t.Errorf("%s: the engine gets %v, want the user %q and Authorization %q", c.name, a.seen.Header, c.who, c.left)
				}
			}
			b.closeConnections()
		}
	})
}

// TestTokensReachNoEngine checks that a token is also stripped for an application without sign-in, whose engine could use it at
// another application.
func TestTokensReachNoEngine(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b := s.browser()
		defer b.closeConnections()
		for i := range 4 { // repeat to cover the fast path
			if got := b.ok(s.nodes[i%2], "/", "Authorization", "Bearer "+exportToken).seen.Header.Get("Authorization"); got != "" {
				t.Errorf("the engine gets %q, want no token", got)
			}
		}
	})
}

// TestProgramTokenHasOneSessionWithoutCookies checks that a token has one session, and that a session cookie does not authenticate
// the next request on the connection.
func TestProgramTokenHasOneSessionWithoutCookies(t *testing.T) {
	signInBubble(t, 2, func(s *signInCluster) {
		s.letProgramsIn()
		b := s.browser()
		defer b.closeConnections()
		for i := range 6 {
			clear(b.cookies)
			b.ok(s.nodes[i%2], "/data", "X-Usher-Token", exportToken)
		}
		if got := s.users(); !slices.Equal(got, []string{"export"}) {
			t.Errorf("sessions of %q, want one of export", got)
		}
		s.signIn(b, "export")
		delete(b.cookies, passCookie)
		for _, nd := range s.nodes {
			for range 3 {
				b.ok(nd, "/data", "X-Usher-Token", exportToken)
			}
			if a := b.get(nd, "/data"); a.status != http.StatusUnauthorized {
				t.Errorf("without the token: %d, want 401", a.status)
			}
		}
	})
}

// TestTokenEndsWhenRevokedOrExpired checks that a token and its WebSockets end when it is revoked or expires, but not when its user
// signs out.
func TestTokenEndsWhenRevokedOrExpired(t *testing.T) {
	for name, end := range map[string]func(*signInCluster){
		"revoked": func(s *signInCluster) { s.signOut(func(o *pass.SignOuts) { o.Passes[7] = true }) },
		"expired": func(*signInCluster) { time.Sleep(time.Hour) },
	} {
		signInBubble(t, 2, func(s *signInCluster) {
			s.letProgramsIn()
			for _, nd := range s.nodes {
				nd.engine.on(echoAt("/ws"))
			}
			b := s.browser()
			defer b.closeConnections()
			w, _, err := b.dial(s.nodes[0], "/ws", "X-Usher-Token", exportToken)
			testkit.OK(t, err)
			s.signOut(func(o *pass.SignOuts) { o.All, o.Users["export"] = 100, 100 })
			time.Sleep(2 * time.Second)
			w.say(t, "hello")
			b.ok(s.nodes[1], "/data", "X-Usher-Token", exportToken)
			end(s)
			synctest.Sleep(2 * time.Second)
			if a := b.get(s.nodes[1], "/data", "X-Usher-Token", exportToken); a.status != http.StatusUnauthorized || len(w.code) == 0 {
				t.Errorf("%s: %d, and %d WebSockets have ended, want 401 and 1", name, a.status, len(w.code))
			}
		})
	}
}

// TestProgramTokenDoesNotJoinBrowserSession checks that a token sent with a browser's cookies does not take over that session. Otherwise
// signing out would not end the session, and the browser could lose it to another user's token.
func TestProgramTokenDoesNotJoinBrowserSession(t *testing.T) {
	for _, user := range []string{"export", "ada"} {
		signInBubble(t, 2, func(s *signInCluster) {
			s.letProgramsIn()
			for _, nd := range s.nodes {
				nd.engine.on(echoAt("/ws"))
			}
			b := s.browser()
			defer b.closeConnections()
			s.signIn(b, user)
			w, _, err := b.dial(s.nodes[0], "/ws")
			testkit.OK(t, err)
			cookies := maps.Clone(b.cookies)
			for i := range 6 {
				b.ok(s.nodes[i%2], "/data", "X-Usher-Token", exportToken)
			}
			if s.sessions() != 2 || !maps.Equal(b.cookies, cookies) {
				t.Errorf("%s: sessions of %q, and the cookies %v have become %v, want two sessions and unchanged cookies",
					user, s.users(), cookies, b.cookies)
			}
			s.signOut(func(o *pass.SignOuts) { o.Users[user] = 100 })
			synctest.Sleep(2 * time.Second)
			if len(w.code) == 0 {
				t.Errorf("%s is signed out, and the WebSocket is still open", user)
			}
		})
	}
}
