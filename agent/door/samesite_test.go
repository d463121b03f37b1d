package door

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/door/signin"
)

// sibling is an origin of the application's own site. Browsers send the ordinary sign-in cookie with the requests of its pages.
const sibling = "https://intranet.example.test"

// loadBySibling is the request by which a page of sibling loads a frame.
func (s *signInSite) loadBySibling(b *browser) answer {
	s.t.Helper()
	return b.get(s.nodes[0], "/", "Accept", "text/html", "Sec-Fetch-Dest", "iframe", "Sec-Fetch-Site", "same-site", "Referer", sibling+"/")
}

// TestSameSitePagesAreNotSignedIn: the frame rules go by origin, so they also apply where the browser sends the ordinary cookie.
func TestSameSitePagesAreNotSignedIn(t *testing.T) {
	signInBubble(t, 2, func(s *signInSite) {
		s.changeSignIn(func(c *signin.Settings) { c.Frames = framesOf(t, sibling) })
		b := s.browser()
		defer b.leaveConnections()
		s.signIn(b, "ada")
		for _, c := range []struct {
			name, method, dest, site, referer string
			want                              int
		}{
			{"its own script", "POST", "empty", "same-origin", "", 200},
			{"its own form in a window", "POST", "document", "same-origin", "", 200},
			{"a typed address", "GET", "document", "none", "", 200},
			{"a program with the cookie", "POST", "", "", "", 200},
			{"a link of the named site", "GET", "document", "same-site", sibling + "/", 200},
			{"the named site loads it", "GET", "iframe", "same-site", sibling + "/", 200},
			{"the named site's form in a frame", "POST", "iframe", "same-site", sibling + "/", 401},
			{"the named site's form in a window", "POST", "document", "same-site", sibling + "/", 401},
			{"the named site's script", "GET", "empty", "same-site", sibling + "/", 401},
			{"the named site's image", "GET", "image", "same-site", sibling + "/", 401},
			{"another host's script", "POST", "empty", "same-site", "https://blog.example.test/", 401},
			{"another host loads it", "GET", "iframe", "same-site", "https://blog.example.test/", 401},
			{"a browser without Fetch Metadata", "POST", "", "", sibling + "/", 401},
		} {
			for _, nd := range s.nodes {
				for range 3 { // the connection remembers these cookies
					b.ok(nd, "/data", "Sec-Fetch-Site", "same-origin")
				}
				fields := []string{"Sec-Fetch-Dest", c.dest, "Sec-Fetch-Site", c.site}
				if c.referer != "" {
					fields = append(fields, "Referer", c.referer)
				}
				if a, err := b.do(nd, c.method, "/data", "", fields...); err != nil || a.status != c.want {
					t.Errorf("%s: %d, %v, want %d", c.name, a.status, err, c.want)
				}
			}
		}
		if a := b.get(s.nodes[0], "/", "Sec-Fetch-Dest", "iframe", "Sec-Fetch-Site", "same-site"); scriptData(a)["again"] == "" {
			t.Errorf("a frame without a referrer is not loaded again from its own origin: %d", a.status)
		}

		for _, nd := range s.nodes {
			nd.engine.on(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTeapot) })
		}
		s.change(func(c *Settings) { c.WebSocketOrigins, _ = ParseOrigins([]string{"*", "allowed.example.test"}) })
		for origin, want := range map[string]int{signInURL: http.StatusTeapot, sibling: 401, signInURL + ":444": 401, "https://allowed.example.test": http.StatusTeapot} {
			h := b.request(s.nodes[0], "/").Header
			h.Set("Origin", origin)
			_, resp, _ := websocket.Dial(s.t.Context(), "ws://"+s.nodes[0].ip+"/ws", &websocket.DialOptions{HTTPClient: b.client, HTTPHeader: h, Host: "app.example.test"}) //nolint:bodyclose // it need not be
			if resp == nil || resp.StatusCode != want {
				t.Errorf("a WebSocket of %q: %v", origin, resp)
			}
		}
	})
}

// TestSameSiteFrameIsRechecked: a frame that uses the ordinary cookie is rechecked like a page, unless the provider is unreachable.
func TestSameSiteFrameIsRechecked(t *testing.T) {
	for _, named := range []bool{true, false} {
		signInBubble(t, 1, func(s *signInSite) {
			s.changeSignIn(func(c *signin.Settings) {
				if c.Recheck = time.Minute; named {
					c.Frames = framesOf(t, sibling)
				}
			})
			b := s.browser()
			defer b.leaveConnections()
			s.signIn(b, "ada")
			time.Sleep(61 * time.Second)
			if a := s.loadBySibling(b); a.status != http.StatusUnauthorized || strings.Contains(a.body, "Confirm your sign-in") != named {
				t.Errorf("named %v, after sign_in.recheck: %d %s", named, a.status, a.body)
			}
			if a := b.get(s.nodes[0], "/", "Sec-Fetch-Dest", "iframe", "Sec-Fetch-Site", "same-origin"); (a.status == http.StatusOK) == named {
				t.Errorf("named %v, a frame that the application loads itself: %d", named, a.status)
			}
			s.open(b, "/", s.nodes...)
			if a := s.loadBySibling(b); a.status != http.StatusOK || s.provider.Logins != 2 {
				t.Errorf("named %v, after %d sign-ins: %d", named, s.provider.Logins, a.status)
			}
			time.Sleep(2 * time.Minute)
			s.down.Store(true)
			if a := s.loadBySibling(b); a.status != http.StatusOK {
				t.Errorf("named %v, while the provider is unreachable: %d", named, a.status)
			}
		})
	}
}

// TestSameSiteFrameWithADirectory: the door asks a directory itself, so the recheck of a frame needs no click.
func TestSameSiteFrameWithADirectory(t *testing.T) {
	passwordBubble(t, func(s *signInSite, people *fakeAccounts) {
		s.changeSignIn(func(c *signin.Settings) { c.Recheck, c.Frames = time.Minute, framesOf(t, sibling) })
		b := s.browser()
		defer b.leaveConnections()
		b.send(s.nodes[0], s.formAt(b, s.nodes[0], "/"), "ada", "ada's secret")
		time.Sleep(61 * time.Second)
		if first, second := s.loadBySibling(b), s.loadBySibling(b); first.status != http.StatusSeeOther || second.status != http.StatusOK {
			t.Errorf("%d, then %d", first.status, second.status)
		}
		people.change("ada", func(p *person) { p.closed = true })
		time.Sleep(61 * time.Second)
		if a := s.loadBySibling(b); a.status != http.StatusForbidden {
			t.Errorf("a disabled account: %d", a.status)
		}
	})
}
