package door

import (
	"bytes"
	"fmt"
	"net/http"
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/page"
)

// combinedForm strictly matches a line in the combined format: no field may contain its own delimiter.
var combinedForm = regexp.MustCompile(`^(\S+) - ([!-~]+) \[(\d\d/[A-Z][a-z][a-z]/\d{4}:\d\d:\d\d:\d\d [+-]\d{4})\] "((?:[ !#-\[\]-~]|\\["\\]|\\x[0-9a-f]{2})*)" (\d{1,3}) (\d+) "((?:[ !#-\[\]-~]|\\["\\]|\\x[0-9a-f]{2})*)" "((?:[ !#-\[\]-~]|\\["\\]|\\x[0-9a-f]{2})*)" ([!-~]+) ([!-~]+)\n$`)

func TestSignInParametersAreAlwaysRedacted(t *testing.T) {
	s := &Settings{OwnPath: "/usher/"}
	for in, want := range map[string]string{
		"/usher/sign-in?ask=s":                               "/usher/sign-in?ask=REDACTED",
		"/usher/sign-in/callback?code=s&state=t":             "/usher/sign-in/callback?code=REDACTED&state=REDACTED",
		"/usher/%73ign-in/finish?answer=s":                   "/usher/%73ign-in/finish?answer=REDACTED",
		"https://wiki.example/usher/sign-in/finish?answer=s": "https://wiki.example/usher/sign-in/finish?answer=REDACTED",
		"/doc/survey?answer=42":                              "/doc/survey?answer=42",
	} {
		if got := string(s.appendRedacted(nil, []byte(in))); got != want {
			t.Errorf("redacted(%q) = %q, want %q", in, got, want)
		}
	}
}

func redacted(text string, names []string) []byte {
	return (&Settings{OwnPath: ownPath, Redact: names}).appendRedacted(nil, []byte(text))
}

func TestRedactionHidesNamedParametersInAnySpelling(t *testing.T) {
	names := []string{"token", "password"}
	for in, want := range map[string]string{
		"/a":                           "/a",
		"/a?":                          "/a?",
		"/a?token":                     "/a?token",
		"/a?token=":                    "/a?token=REDACTED",
		"/a?x=1&token=s&y=2":           "/a?x=1&token=REDACTED&y=2",
		"/a?TOKEN=s&Password=t":        "/a?TOKEN=REDACTED&Password=REDACTED",
		"/a?to%6ben=s":                 "/a?to%6ben=REDACTED",
		"/a?to%256ben=s":               "/a?to%256ben=REDACTED",
		"/a?+token=s":                  "/a?+token=REDACTED",
		"/a?x=1;token=s;y":             "/a?x=1;token=REDACTED;y",
		"/a?token=s=t&token=u":         "/a?token=REDACTED&token=REDACTED",
		"/a?mytoken=s":                 "/a?mytoken=s",
		"/a?x=token=s":                 "/a?x=token=s",
		"https://h/p?q=1&password=a?b": "https://h/p?q=1&password=REDACTED",
		"/a?%zz=1&token=s":             "/a?%zz=1&token=REDACTED",
		"/token=s?x":                   "/token=s?x",
	} {
		if got := string(redacted(in, names)); got != want {
			t.Errorf("redacted(%q) = %q, want %q", in, got, want)
		}
	}
}

func TestCombinedLogLineEscapesUntrustedText(t *testing.T) {
	began := time.Date(2026, 3, 1, 13, 5, 9, 0, time.FixedZone("", 3600))
	a := accessLine{
		method: []byte("GET"), host: []byte("a.test"), request: []byte("id-1"), user: []byte(`a b"c`), client: netip.MustParseAddr("2001:db8::1"),
		target: []byte(`/x?q="\`), proto: "HTTP/1.1", agent: []byte("Mozilla/5.0 (é)\n"),
	}
	want := `2001:db8::1 - a\x20b\"c [01/Mar/2026:13:05:09 +0100] "GET /x?q=\"\\ HTTP/1.1" 200 12 "-" "Mozilla/5.0 (\xc3\xa9)\x0a" id-1 a.test` + "\n"
	if got := string(a.appendCombined(nil, began, 200, 12)); got != want {
		t.Errorf("format returned\n%swant\n%s", got, want)
	}
	if got := string(new(accessLine).appendCombined(nil, began, 0, 0)); !combinedForm.MatchString(got) {
		t.Errorf("format of an empty entry = %s, want a valid combined line", got)
	}
}

// FuzzCombinedLine checks that no input can forge a line or a field, or leak a redacted value.
func FuzzCombinedLine(f *testing.F) {
	f.Add("GET", "/a?token=s3cr3tvalue&x=1", "ada", "http://h/?token=s3cr3tvalue", "curl/8", "id")
	f.Add("G\"ET", "/a\n127.0.0.1 - - [", "a\" b", "\\", "\xff", "i d")
	f.Fuzz(func(t *testing.T, method, target, user, referer, agent, id string) {
		const secret = "s3cr3tvalue"
		if strings.Contains(method+user+agent+id+target+referer, secret) && !strings.Contains(target, "token="+secret) {
			return
		}
		names := []string{"token"}
		a := accessLine{
			method: []byte(method), user: []byte(user), request: []byte(id), host: []byte(user),
			target: redacted(target+"?token="+secret, names), proto: "HTTP/1.1",
			referer: redacted(referer+"?ToKeN="+secret+"&b", names), agent: []byte(agent),
		}
		line := a.appendCombined(nil, time.Unix(0, 0), 200, 1)
		if !combinedForm.Match(line) {
			t.Fatalf("format = %q, want a valid combined line", line)
		}
		if !strings.Contains(method+user+agent+id+target+referer, secret) && !strings.ContainsAny(target+referer, "?") &&
			bytes.Contains(line, []byte(secret)) {
			t.Fatalf("format = %q, want the token redacted", line)
		}
	})
}

func TestFastAndSlowPathsWriteRedactedCombinedLogLines(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		s.change(func(c *Settings) {
			c.AccessLog, c.AccessFormat, c.Redact = AccessErrors, AccessCombined, []string{"ticket"}
		})
		owner.engine.on(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusTeapot)
			fmt.Fprint(w, "short")
		})
		for _, short := range []bool{true, false} {
			s.slowPathOnly.Store(!short)
			s.out.Reset()
			b.get(s.nodes[0], "/doc/sales?Ticket=s3cret&x=%20", "Referer", "http://a/?ticket=s3cret",
				"User-Agent", `a "b" http://a/?ticket=s3cret`, "Authorization", "Bearer s3cret")
			synctest.Wait()
			line := s.out.String()
			m := combinedForm.FindStringSubmatch(line)
			if m == nil {
				t.Fatalf("fast path %v: the access log has %q, want one combined line", short, line)
			}
			if m[4] != "GET /doc/sales?Ticket=REDACTED&x=%20 HTTP/1.1" || m[5] != "418" || m[6] != "5" || m[10] != "app.example.test" ||
				m[7] != "http://a/?ticket=REDACTED" || m[8] != `a \"b\" http://a/?ticket=REDACTED` ||
				m[1] != "10.9.0.1" || m[2] != "-" || strings.Contains(line, "s3cret") || strings.Contains(line, b.cookies[cookieName]) {
				t.Errorf("fast path %v: logged %s, want the request's fields with the ticket redacted and no credentials", short, line)
			}
		}
		if s.access.Len() > 0 {
			t.Errorf("the JSON access log has %s, want nothing", s.access.String())
		}
	})
}

func TestWebSocketIsLoggedInCombinedFormat(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		s.change(func(c *Settings) {
			c.AccessLog, c.AccessFormat, c.Redact = AccessAll, AccessCombined, []string{"ticket"}
		})
		b := s.browser()
		defer b.closeConnections()
		s.nodes[0].engine.on(echo)
		ws, _, err := b.dial(s.nodes[0], "/socket?ticket=s3cret")
		testkit.OK(t, err)
		_ = ws.Close(websocket.StatusNormalClosure, "") // the engine may have closed the WebSocket first
		<-ws.code
		time.Sleep(time.Second)
		synctest.Wait() // wait until the door has written the log line
		if m := combinedForm.FindStringSubmatch(s.out.String()); m == nil || m[5] != "101" ||
			m[4] != "GET /socket?ticket=REDACTED HTTP/1.1" {
			t.Errorf("the access log has %q, want a line with status 101 and the ticket redacted", s.out.String())
		}
	})
}

func TestRequestIDIsAcceptedOnlyFromTrustedProxies(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		seen := map[string]bool{}
		for range 4 { // the first request takes the slow path, and later ones the fast path
			id := b.ok(s.nodes[0], "/", page.HeaderRequestID, "mine").seen.Header.Get(page.HeaderRequestID)
			if !validRequestID([]byte(id)) || id == "mine" || seen[id] {
				t.Errorf("the engine got the ID %q, want a new one from the door", id)
			}
			seen[id] = true
		}
		s.change(func(c *Settings) { c.TrustedNetworks = prefixes("10.9.0.0/16") })
		if id := b.ok(s.nodes[0], "/", page.HeaderRequestID, "a-proxy's").seen.Header.Get(page.HeaderRequestID); id == "a-proxy's" {
			t.Errorf("the engine got the invalid ID %q, want a new one", id)
		}
		if id := b.ok(s.nodes[0], "/", page.HeaderRequestID, "of-a-proxy/1").seen.Header.Get(page.HeaderRequestID); id != "of-a-proxy/1" {
			t.Errorf("a trusted proxy's ID became %q, want it unchanged", id)
		}
		// An error page shows the same ID as the log, even if the owner generates it.
		s.change(func(c *Settings) { c.AccessLog = AccessAll })
		owner.engine.on(func(w http.ResponseWriter, _ *http.Request) { panic(http.ErrAbortHandler) })
		a := b.get(s.nodes[0], "/", "Accept", "text/html", page.HeaderRequestID, "of-a-proxy/2")
		if a.header.Get(page.HeaderRequestID) != "of-a-proxy/2" || !strings.Contains(a.body, "of-a-proxy/2") ||
			!strings.Contains(s.access.String(), "of-a-proxy/2") {
			t.Errorf("failed request = %d %v, want the proxy's ID in the header, the page and the log\n%s\n%s",
				a.status, a.header, a.body, &s.access)
		}
	})
}

func TestErrorPageFormatFollowsAcceptHeader(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		for accept, want := range map[string][2]string{
			"text/html,application/json;q=0.9": {"text/html; charset=utf-8", "<h1>"},
			"application/json":                 {"application/problem+json", `"request_id":"`},
			"*/*":                              {"text/plain; charset=utf-8", "This page does not exist.\n"},
			"":                                 {"text/plain; charset=utf-8", "This page does not exist.\n"},
		} {
			a := s.browser().get(s.nodes[0], "/.well-known/usher/load", "Accept", accept)
			id := a.header.Get(page.HeaderRequestID)
			if a.status != 404 || a.header.Get("Content-Type") != want[0] || !strings.Contains(a.body, want[1]) ||
				!strings.Contains(a.body, id) || id == "" {
				t.Errorf("GET with Accept %q = %d %v, want 404 in that format with the request ID\n%s", accept, a.status, a.header, a.body)
			}
			if strings.Contains(a.body, s.nodes[0].ip) || strings.Contains(a.body, s.nodes[0].name+" ") {
				t.Errorf("Accept %q: the page reveals the node's name or address:\n%s", accept, a.body)
			}
		}
	})
}

func TestRequestIDMustBeShortAndSafeToLog(t *testing.T) {
	for id, want := range map[string]bool{
		"": false, "a": true, strings.Repeat("a", maxRequestID): true, strings.Repeat("a", maxRequestID+1): false,
		"a b": false, "<b>": false, "a\"": false, "a\x7f": false, "é": false, "A-1/2:3=+.": true, "a&b": false, `a\b`: false,
	} {
		if validRequestID([]byte(id)) != want {
			t.Errorf("validRequestID(%q) = %v, want %v", id, !want, want)
		}
	}
}
