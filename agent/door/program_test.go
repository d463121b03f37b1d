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
	"github.com/ushercluster/usher/agent/door/signin"
)

const (
	exportToken = userTokenPrefix + "export"
	signedToken = "a.signed.token"
)

// letProgramsIn accepts two tokens for an hour, unless they are revoked.
func (s *signInSite) letProgramsIn() {
	until := time.Now().Add(time.Hour)
	s.change(func(c *Settings) {
		with := *c.SignIn
		with.Programs = func(token string) (*signin.Program, error) {
			p := map[string]*signin.Program{exportToken: {ID: 7, User: "export", Until: until}, signedToken: {ID: 9, User: "signed", Until: until}}[token]
			if p == nil || s.outs.Load().Passes[p.ID] || !time.Now().Before(until) {
				return nil, errors.New("nobody knows it")
			}
			return p, nil
		}
		c.SignIn = &with
		c.Assertion = Assert([]string{"X-Who"}, func(user []byte, _ string) []byte { return user }, nil)
	})
}

// TestTokensOfPrograms checks which user a token identifies and which Authorization header the engine gets.
func TestTokensOfPrograms(t *testing.T) {
	signInBubble(t, 2, func(s *signInSite) {
		s.letProgramsIn()
		for _, c := range []struct {
			name     string
			signedIn bool
			fields   []string
			who      string // "": refused
			left     string // Authorization at the engine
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
					t.Errorf("%s: %d %s", c.name, a.status, a.body)
				case a.seen.Header.Get("X-Who") != c.who || a.seen.Header.Get("Authorization") != c.left || strings.Contains(fmt.Sprint(a.seen.Header), userTokenPrefix):
					t.Errorf("%s: the engine gets %v", c.name, a.seen.Header)
				}
			}
			b.leaveConnections()
		}
	})
}

// TestTokensReachNoEngine checks that a token is also stripped for an application without sign-in, whose engine could use it at
// another application.
func TestTokensReachNoEngine(t *testing.T) {
	bubble(t, 2, func(s *site) {
		b := s.browser()
		defer b.leaveConnections()
		for i := range 4 { // repeat to cover the fast path
			if got := b.ok(s.nodes[i%2], "/", "Authorization", "Bearer "+exportToken).seen.Header.Get("Authorization"); got != "" {
				t.Errorf("the engine gets %q", got)
			}
		}
	})
}

// TestProgramsKeepNoCookies checks that a token has one session, and that a session cookie does not authenticate the next request
// on the connection.
func TestProgramsKeepNoCookies(t *testing.T) {
	signInBubble(t, 2, func(s *signInSite) {
		s.letProgramsIn()
		b := s.browser()
		defer b.leaveConnections()
		for i := range 6 {
			clear(b.cookies)
			b.ok(s.nodes[i%2], "/data", "X-Usher-Token", exportToken)
		}
		if got := s.users(); !slices.Equal(got, []string{"export"}) {
			t.Errorf("sessions of %q", got)
		}
		s.signIn(b, "export")
		delete(b.cookies, passCookie)
		for _, nd := range s.nodes {
			for range 3 {
				b.ok(nd, "/data", "X-Usher-Token", exportToken)
			}
			if a := b.get(nd, "/data"); a.status != http.StatusUnauthorized {
				t.Errorf("without the token: %d", a.status)
			}
		}
	})
}

// TestTokensEnd checks that a token and its WebSockets end when it is revoked or expires, but not when its user signs out.
func TestTokensEnd(t *testing.T) {
	for name, end := range map[string]func(*signInSite){
		"revoked": func(s *signInSite) { s.signOut(func(o *pass.SignOuts) { o.Passes[7] = true }) },
		"expired": func(*signInSite) { time.Sleep(time.Hour) },
	} {
		signInBubble(t, 2, func(s *signInSite) {
			s.letProgramsIn()
			for _, nd := range s.nodes {
				nd.engine.on(echoAt("/ws"))
			}
			b := s.browser()
			defer b.leaveConnections()
			w, _, err := b.dial(s.nodes[0], "/ws", "X-Usher-Token", exportToken)
			if err != nil {
				t.Fatal(err)
			}
			s.signOut(func(o *pass.SignOuts) { o.All, o.Users["export"] = 100, 100 })
			time.Sleep(2 * time.Second)
			w.say(t, "hello")
			b.ok(s.nodes[1], "/data", "X-Usher-Token", exportToken)
			end(s)
			time.Sleep(2 * time.Second)
			synctest.Wait()
			if a := b.get(s.nodes[1], "/data", "X-Usher-Token", exportToken); a.status != http.StatusUnauthorized || len(w.code) == 0 {
				t.Errorf("%s: %d, and %d WebSockets have ended", name, a.status, len(w.code))
			}
		})
	}
}

// TestProgramsEnterNoSessionOfABrowser checks that a token sent with a browser's cookies does not take over that session. Otherwise
// signing out would not end the session, and the browser could lose it to another user's token.
func TestProgramsEnterNoSessionOfABrowser(t *testing.T) {
	for _, user := range []string{"export", "ada"} {
		signInBubble(t, 2, func(s *signInSite) {
			s.letProgramsIn()
			for _, nd := range s.nodes {
				nd.engine.on(echoAt("/ws"))
			}
			b := s.browser()
			defer b.leaveConnections()
			s.signIn(b, user)
			w, _, err := b.dial(s.nodes[0], "/ws")
			if err != nil {
				t.Fatal(err)
			}
			cookies := maps.Clone(b.cookies)
			for i := range 6 {
				b.ok(s.nodes[i%2], "/data", "X-Usher-Token", exportToken)
			}
			if s.sessions() != 2 || !maps.Equal(b.cookies, cookies) {
				t.Errorf("%s: sessions of %q, and the cookies %v have become %v", user, s.users(), cookies, b.cookies)
			}
			s.signOut(func(o *pass.SignOuts) { o.Users[user] = 100 })
			time.Sleep(2 * time.Second)
			synctest.Wait()
			if len(w.code) == 0 {
				t.Errorf("%s is signed out, and the WebSocket goes on", user)
			}
		})
	}
}
