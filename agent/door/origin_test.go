package door

import (
	"context"
	"net/http"
	"strings"
	"testing"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/door/page"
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
	c, resp, err := websocket.Dial(context.Background(), "ws://"+nd.ip+"/ws", &websocket.DialOptions{HTTPClient: b.client, HTTPHeader: h, Host: host})
	if err == nil {
		_ = c.CloseNow()
	}
	return resp, err
}

// TestInitiator classifies the headers that browsers send over TLS and in cleartext, and requests from programs.
func TestInitiator(t *testing.T) {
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

// TestWebSocketOrigins checks that cross-site pages cannot open a WebSocket as the user, while all legitimate clients can.
func TestWebSocketOrigins(t *testing.T) {
	bubble(t, 2, func(s *site) {
		own, err := ParseOrigins([]string{"https://Portal.example:8443", "*.partner.example"})
		if err != nil {
			t.Fatal(err)
		}
		user, _ := s.secureBrowser()
		defer user.leaveConnections()
		for _, nd := range s.nodes {
			nd.engine.on(echo)
		}
		lax, cross := user.cookies[hostPrefix+cookieName], user.cookies[hostPrefix+cookieName+crossSuffix]
		if lax == "" || cross == "" {
			t.Fatalf("cookies %v", user.cookies)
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
				t.Errorf("%s: opened %v, %v", c.name, got, err)
			}
			b.leaveConnections()
		}
	})
	for _, bad := range []string{"https://", "a b", "app.*.example", "/path"} {
		if s, err := ParseOrigins([]string{bad}); err == nil || !strings.Contains(err.Error(), bad) {
			t.Errorf("%q: %+v, %v", bad, s, err)
		}
	}
}

// TestSessionOfAForeignPage checks that if any origin may open WebSockets, a cross-site page gets its own session instead of using
// the cross-site cookie.
func TestSessionOfAForeignPage(t *testing.T) {
	for _, c := range []struct {
		origin string
		want   int
	}{{"http://app.example.test", 1}, {"https://evil.example", 2}, {"https://portal.example", 1}} {
		bubble(t, 2, func(s *site) {
			s.change(func(set *Settings) { set.WebSocketOrigins.hosts = []string{"portal.example"} })
			b, _ := s.secureBrowser()
			defer b.leaveConnections()
			before := s.sessions()
			for _, nd := range s.nodes {
				nd.engine.on(echo)
			}
			delete(b.cookies, hostPrefix+cookieName)
			if _, err := b.opens(s.nodes[0], c.origin, "app.example.test"); err != nil {
				t.Fatal(err)
			}
			if got := s.sessions() - before + 1; got != c.want {
				t.Errorf("from %s: %d sessions, want %d", c.origin, got, c.want)
			}
		})
	}
}
