package door

import (
	"strings"
	"testing"
)

// The door itself responds to OPTIONS * and to Max-Forwards: 0, without opening a session. For other OPTIONS requests it decrements
// Max-Forwards.
func TestOptions(t *testing.T) {
	both(t, func(t *testing.T, s *site, b *browser, at, owner *node) {
		cookie := "Cookie: usher=" + b.cookies[cookieName] + "\r\n"
		for _, who := range []string{"", cookie} {
			for _, request := range []string{"OPTIONS * HTTP/1.1\r\nHost: a\r\n", "OPTIONS /a HTTP/1.1\r\nHost: a\r\nMax-Forwards: 0\r\n", "OPTIONS * HTTP/1.0\r\n"} {
				before := owner.engine.requests()
				a, err := s.raw(at, request+who+"Connection: close\r\n\r\n")
				if err != nil || a.status != 200 || !strings.Contains(a.header.Get("Allow"), "PATCH") || a.header.Get("Set-Cookie") != "" || owner.engine.requests() != before {
					t.Errorf("%q: %v, %d %v", request, err, a.status, a.header)
				}
			}
		}
		for request, want := range map[string]string{"OPTIONS /a": "6", "GET /a": "7"} {
			a, err := s.raw(at, request+" HTTP/1.1\r\nHost: a\r\nMax-Forwards: 7\r\n"+cookie+"Connection: close\r\n\r\n")
			if got := a.seen.Header.Get("Max-Forwards"); err != nil || got != want {
				t.Errorf("%s: %v, the engine saw %q, want %q", request, err, got, want)
			}
		}
		if a, err := s.raw(at, "GET * HTTP/1.1\r\nHost: a\r\n\r\n"); err != nil || a.status != 400 {
			t.Errorf("GET *: %v, %d", err, a.status)
		}
	})
}
