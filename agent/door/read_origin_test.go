package door

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/signin"
)

// opens has a page of that origin open a WebSocket with the browser's cookies.
func (b *browser) opens(nd *node, origin, host string, fields ...string) (*http.Response, error) {
	h := http.Header{}
	if origin != "" {
		h.Set("Origin", origin)
	}
	for i := 0; i+1 < len(fields); i += 2 {
		h.Set(fields[i], fields[i+1])
	}
	for name, value := range b.cookies {
		h.Add("Cookie", name+"="+value)
	}
	c, resp, err := websocket.Dial(context.Background(), "ws://"+nd.ip+"/ws",
		&websocket.DialOptions{HTTPClient: b.client, HTTPHeader: h, Host: host})
	if err == nil {
		_ = c.CloseNow()
	}
	return resp, err
}

// TestInitiatorIsClassifiedFromBrowserHeaders classifies the headers that browsers send over TLS and in cleartext, and requests
// from programs.
func TestInitiatorIsClassifiedFromBrowserHeaders(t *testing.T) {
	const handshake = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
	for _, c := range []struct {
		name, fields string
		want         initiator
		host         string
	}{
		{"a program", "", unnamedInitiator, ""},
		{"the user's own hand", "Sec-Fetch-Site: none\r\n", sameOriginInitiator, ""},
		{"the own page", "Sec-Fetch-Site: same-origin\r\nOrigin: https://app.example:8080\r\n", sameOriginInitiator, "app.example"},
		{"in cleartext", "Origin: http://App.example:8080\r\n", sameOriginInitiator, "App.example"},
		{"a link in cleartext", "Referer: http://app.example:8080/page\r\n", sameOriginInitiator, "app.example"},
		{"another port", "Origin: http://app.example\r\n", sameSiteInitiator, "app.example"},
		{"the same site", "Sec-Fetch-Site: same-site\r\nOrigin: https://www.example\r\n", sameSiteInitiator, "www.example"},
		{"another site", "Sec-Fetch-Site: cross-site\r\nReferer: https://evil.example/\r\n", crossSiteInitiator, "evil.example"},
		{"another site, in cleartext", "Origin: http://evil.example\r\nReferer: http://app.example:8080/\r\n", crossSiteInitiator, "evil.example"},
		{"a page that hides where it is from", "Origin: null\r\n", crossSiteInitiator, ""},
		{"a program's WebSocket", handshake + "Referer: http://evil.example/\r\n", unnamedInitiator, ""},
	} {
		r := newHeadReader("192.0.2.1").read(t, "GET / HTTP/1.1\r\nHost: app.example:8080\r\n"+c.fields+"\r\n")
		if got, host := r.initiator(); got != c.want || host != c.host {
			t.Errorf("%s: %d from %q, want %d from %q", c.name, got, host, c.want, c.host)
		}
	}
}

// TestCrossSitePagesCannotOpenWebSockets checks that cross-site pages cannot open a WebSocket as the user, while all legitimate
// clients can.
func TestCrossSitePagesCannotOpenWebSockets(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		own, err := ParseOrigins([]string{"https://Portal.example:8443", "*.partner.example"})
		testkit.OK(t, err)
		user, _ := s.secureBrowser()
		defer user.closeConnections()
		for _, nd := range s.nodes {
			nd.engine.on(echo)
		}
		lax, cross := user.cookies[hostPrefix+cookieName], user.cookies[hostPrefix+cookieName+crossSuffix]
		if lax == "" || cross == "" {
			t.Fatalf("cookies %v, want the main and the cross-site cookie", user.cookies)
		}
		for _, c := range []struct {
			name         string
			origins      OriginSettings
			cookie       string
			origin, host string
			fields       []string
			want         bool
		}{
			{"the own page", OriginSettings{}, "", "https://app.example", "app.example", nil, true},
			{"the own page, on another port", OriginSettings{}, "", "https://App.example:8443", "app.example", nil, true},
			{"a program", OriginSettings{}, "", "", "app.example", nil, true},
			{"another site", OriginSettings{}, "", "https://evil.example", "app.example", nil, false},
			{"another site, with what goes along from there", OriginSettings{}, hostPrefix + cookieName + crossSuffix, "https://evil.example", "app.example", nil, false},
			{"a page that hides where it is from", OriginSettings{}, "", "null", "app.example", nil, false},
			{"another site, as the browser says", OriginSettings{}, "", "https://app.example", "app.example", []string{"Sec-Fetch-Site", "cross-site"}, false},
			{"behind a proxy that rewrites Host and says so", OriginSettings{}, "", "https://app.example", "10.0.0.1:8080", []string{"X-Forwarded-Host", "app.example"}, true},
			{"behind one that does not", OriginSettings{}, hostPrefix + cookieName, "https://app.example", "10.0.0.1:8080", nil, true},
			{"a site that the settings name", own, "", "https://portal.example", "app.example", nil, true},
			{"the same, as the browser says", own, "", "https://portal.example", "app.example", []string{"Sec-Fetch-Site", "cross-site"}, true},
			{"one below a name", own, "", "https://bi.partner.example", "app.example", nil, true},
			{"one that only ends like it", own, "", "https://evilpartner.example", "app.example", nil, false},
			{"any, in a cluster from before", OriginSettings{any: true}, "", "https://evil.example", "app.example", nil, true},
		} {
			s.change(func(set *Settings) { set.WebSocketOrigins = c.origins })
			b := s.browser()
			if c.cookie != "" {
				b.cookies[c.cookie] = lax
			}
			resp, err := b.opens(s.nodes[0], c.origin, c.host, c.fields...)
			if got := err == nil; got != c.want || !got && resp.Header.Get(page.HeaderError) != "cross_site" {
				t.Errorf("%s: opened %v (%v), want %v, or else cross_site", c.name, got, err, c.want)
			}
			b.closeConnections()
		}
	})
	for _, bad := range []string{"https://", "a b", "app.*.example", "/path"} {
		if s, err := ParseOrigins([]string{bad}); err == nil || !strings.Contains(err.Error(), bad) {
			t.Errorf("ParseOrigins(%q) = %+v, %v; want an error that names it", bad, s, err)
		}
	}
}

// TestCrossSiteWebSocketGetsItsOwnSession checks that if any origin may open WebSockets, a cross-site page gets its own session
// instead of using the cross-site cookie.
func TestCrossSiteWebSocketGetsItsOwnSession(t *testing.T) {
	for _, c := range []struct {
		origin string
		want   int
	}{{"http://app.example.test", 1}, {"https://evil.example", 2}, {"https://portal.example", 1}} {
		bubble(t, 2, func(s *testCluster) {
			s.change(func(set *Settings) { set.WebSocketOrigins.hosts = []string{"portal.example"} })
			b, _ := s.secureBrowser()
			defer b.closeConnections()
			before := s.sessions()
			for _, nd := range s.nodes {
				nd.engine.on(echo)
			}
			delete(b.cookies, hostPrefix+cookieName)
			_, err := b.opens(s.nodes[0], c.origin, "app.example.test")
			testkit.OK(t, err)
			if got := s.sessions() - before + 1; got != c.want {
				t.Errorf("from %s: %d sessions, want %d", c.origin, got, c.want)
			}
		})
	}
}

// sibling is an origin of the application's own site. Browsers send the ordinary sign-in cookie with the requests of its pages.
const sibling = "https://intranet.example.test"

// loadBySibling is the request by which a page of sibling loads a frame.
func (s *signInCluster) loadBySibling(b *browser) answer {
	s.t.Helper()
	return b.get(s.nodes[0], "/", "Accept", "text/html", "Sec-Fetch-Dest", "iframe", "Sec-Fetch-Site", "same-site", "Referer", sibling+"/")
}

// TestRequestsFromOtherHostsOfSameSiteAreNotSignedIn checks that the rules for frames compare origins, so that they also apply to
// other hosts of the same site, from which the browser sends the ordinary sign-in cookie.
func TestRequestsFromOtherHostsOfSameSiteAreNotSignedIn(t *testing.T) {
	signInBubble(t, 2, func(s *signInCluster) {
		s.changeSignIn(func(c *signin.Settings) { c.Frames = framesOf(t, sibling) })
		b := s.browser()
		defer b.closeConnections()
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
				for range 3 { // repeat, so that the door caches these cookies for the connection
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
		for origin, want := range map[string]int{
			signInURL: http.StatusTeapot, sibling: 401, signInURL + ":444": 401, "https://allowed.example.test": http.StatusTeapot,
		} {
			h := b.request(s.nodes[0], "/").Header
			h.Set("Origin", origin)
			_, resp, _ := websocket.Dial(s.t.Context(), "ws://"+s.nodes[0].ip+"/ws", &websocket.DialOptions{
				HTTPClient: b.client, HTTPHeader: h, Host: "app.example.test",
			}) //nolint:bodyclose // websocket.Dial takes care of the body
			if resp == nil || resp.StatusCode != want {
				t.Errorf("WebSocket from %q = %v, want status %d", origin, resp, want)
			}
		}
	})
}

// TestSameSiteFrameIsRechecked: a frame that uses the ordinary cookie is rechecked like a page, unless the provider is unreachable.
func TestSameSiteFrameIsRechecked(t *testing.T) {
	for _, named := range []bool{true, false} {
		signInBubble(t, 1, func(s *signInCluster) {
			s.changeSignIn(func(c *signin.Settings) {
				if c.Recheck = time.Minute; named {
					c.Frames = framesOf(t, sibling)
				}
			})
			b := s.browser()
			defer b.closeConnections()
			s.signIn(b, "ada")
			time.Sleep(61 * time.Second)
			if a := s.loadBySibling(b); a.status != http.StatusUnauthorized || strings.Contains(a.body, "Confirm your sign-in") != named {
				t.Errorf("allowed site %v, after sign_in.recheck: %d %s; want 401, with a confirmation only for an allowed site",
					named, a.status, a.body)
			}
			if a := b.get(s.nodes[0], "/", "Sec-Fetch-Dest", "iframe",
				"Sec-Fetch-Site", "same-origin"); (a.status == http.StatusOK) == named {
				t.Errorf("allowed site %v: a frame that the application loads itself gets %d, want 200 only without allowed sites",
					named, a.status)
			}
			s.open(b, "/", s.nodes...)
			if a := s.loadBySibling(b); a.status != http.StatusOK || s.provider.Logins != 2 {
				t.Errorf("allowed site %v, after %d sign-ins: %d, want 200 after 2", named, s.provider.Logins, a.status)
			}
			time.Sleep(2 * time.Minute)
			s.down.Store(true)
			if a := s.loadBySibling(b); a.status != http.StatusOK {
				t.Errorf("allowed site %v, while the provider is unreachable: %d, want 200", named, a.status)
			}
		})
	}
}

func TestPasswordUserInFrameIsRecheckedWithoutAClick(t *testing.T) {
	passwordBubble(t, func(s *signInCluster, people *fakeAccounts) {
		s.changeSignIn(func(c *signin.Settings) { c.Recheck, c.Frames = time.Minute, framesOf(t, sibling) })
		b := s.browser()
		defer b.closeConnections()
		b.send(s.nodes[0], s.formAt(b, s.nodes[0], "/"), "ada", "ada's secret")
		time.Sleep(61 * time.Second)
		if first, second := s.loadBySibling(b), s.loadBySibling(b); first.status != http.StatusSeeOther || second.status != http.StatusOK {
			t.Errorf("loading the frame = %d, then %d; want 303, then 200", first.status, second.status)
		}
		people.change("ada", func(p *person) { p.closed = true })
		time.Sleep(61 * time.Second)
		if a := s.loadBySibling(b); a.status != http.StatusForbidden {
			t.Errorf("a disabled account: %d, want 403", a.status)
		}
	})
}

// TestImageRequestFromEmbeddingPageDoesNotReplaceUsersSession: in an open application, the anonymous requests of the page around a
// frame do not replace the session of the frame's user.
func TestImageRequestFromEmbeddingPageDoesNotReplaceUsersSession(t *testing.T) {
	signInBubble(t, 2, func(s *signInCluster) {
		b := s.browser()
		defer b.closeConnections()
		session := s.signIn(b, "ada").seen.Header.Get(fieldSession)
		s.changeSignIn(func(c *signin.Settings) { c.Open, c.Frames = true, framesOf(t, sibling) })
		for _, nd := range s.nodes {
			if a := b.ok(nd, "/logo.png", "Sec-Fetch-Dest", "image",
				"Sec-Fetch-Site", "same-site"); a.seen.Header.Get(fieldSession) == session {
				t.Error("the image was requested in the user's session")
			}
		}
		if got := s.loadBySibling(b).seen.Header.Get(fieldSession); got != session || !slices.Equal(s.users(), []string{"ada"}) {
			t.Errorf("session %s, want %s; users %q", got, session, s.users())
		}
	})
}
