package door

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/forwardauth"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/portal"
)

// fakeService identifies users by the cookie "who", which holds the name and the groups separated by dots. It allows everyone to
// access /public/.
type fakeService struct {
	mu    sync.Mutex
	asked []http.Header
	fail  func(*http.Request) error // if set, it is called instead of sending the normal response
}

func (f *fakeService) RoundTrip(r *http.Request) (*http.Response, error) {
	f.mu.Lock()
	f.asked = append(f.asked, r.Header)
	fail := f.fail
	f.mu.Unlock()
	if fail != nil {
		return nil, fail(r)
	}
	w := httptest.NewRecorder()
	w.Header()["Set-Cookie"] = []string{"renewed=1; HttpOnly", cookie.Pass + "=planted"}
	who, err := r.Cookie("who")
	switch {
	case strings.HasPrefix(r.Header.Get("X-Forwarded-Uri"), "/public/"):
	case err != nil:
		w.Header().Set("Location", "https://auth.example.test/?rd="+r.Header.Get("X-Original-Url"))
		w.WriteHeader(http.StatusFound)
	case who.Value == "banned":
		w.Header().Set("Content-Type", "text/html")
		w.WriteHeader(http.StatusForbidden)
		_, _ = w.WriteString("<p>Not you")
	default:
		name, groups, _ := strings.Cut(who.Value, ".")
		w.Header().Set("Who", name)
		w.Header().Set("Who-Groups", groups)
		w.Header().Set("Who-Mail", name+"@example.test")
	}
	return w.Result(), nil
}

// questions returns the requests that the service has received since the last call.
func (f *fakeService) questions() []http.Header {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := f.asked
	f.asked = nil
	return out
}

func (f *fakeService) settings() UserSettings {
	return UserService(forwardauth.New(forwardauth.Config{
		URL: "https://auth.example.test/verify", User: "Who", Groups: "Who-Groups", Separator: ".",
		Copy: []string{"Who-Mail", "Who-Phone"}, Timeout: 5 * time.Second,
		Name: func(value string) (string, error) { return value, nil },
	}, f), []string{"app.example.test", "*.below.test"})
}

func (s *testCluster) byService() *fakeService {
	f := &fakeService{}
	s.change(func(c *Settings) { c.User = f.settings() })
	return f
}

// knownAs is a browser that has signed in at the service.
func (s *testCluster) knownAs(who string) *browser {
	b := s.browser()
	b.host, b.cookies["who"] = "app.example.test", who
	return b
}

func (s *testCluster) engineRequests() (n int) {
	for _, nd := range s.nodes {
		n += nd.engine.requests()
	}
	return n
}

// TestForwardAuthIsCalledForEveryRequest checks that the service is called exactly once per request, even in an open session, and
// that the user gets its refusal.
func TestForwardAuthIsCalledForEveryRequest(t *testing.T) {
	var rows records
	bubbleWith(t, 2, rows.at, func(s *testCluster) {
		f, b := s.byService(), s.knownAs("ada")
		for _, at := range slices.Concat(s.nodes, s.nodes) {
			delete(b.cookies, "renewed")
			a, err := b.do(at, http.MethodPost, "/a?b=c", "text")
			if err != nil || a.seen.Body != "text" || b.cookies["renewed"] != "1" || b.cookies[cookie.Pass] != "" ||
				a.header.Get("Cache-Control") != "private" {
				t.Errorf("POST at %s = %v, %d %v; want a private response with the service's cookie and no sign-in cookie",
					at.name, err, a.status, a.header)
			}
			if q := f.questions(); len(q) != 1 || q[0].Get("X-Forwarded-Method") != "POST" ||
				q[0].Get("X-Original-Url") != "http://app.example.test/a?b=c" {
				t.Errorf("at %s the service got %v, want one request with the original method and URL", at.name, q)
			}
		}
		before := s.engineRequests()
		for _, at := range s.nodes {
			delete(b.cookies, "who")
			delete(b.cookies, "renewed")
			if a := b.get(at, "/a"); a.status != http.StatusFound ||
				a.header.Get("Location") != "https://auth.example.test/?rd=http://app.example.test/a" || b.cookies["renewed"] == "" {
				t.Errorf("signed out: %d %v, want the service's redirect and cookie", a.status, a.header)
			}
		}
		b.cookies["who"] = "banned"
		a := b.get(s.nodes[0], "/doc/Finance")
		if a.status != http.StatusForbidden || a.body != "<p>Not you" || a.code != codeForwardAuth ||
			a.header.Get("Content-Type") != "text/html" ||
			a.header[page.HeaderCSP] != nil || a.header.Get("Cache-Control") != "no-store" {
			t.Errorf("refused: %d %v %q, want the service's own 403 page", a.status, a.header, a.body)
		}
		if s.engineRequests() != before || s.sessions() != 1 {
			t.Errorf("engines got %d refused requests and have %d sessions, want 0 and 1", s.engineRequests()-before, s.sessions())
		}
		if len(rows.rows) != 1 || !strings.Contains(rows.rows[0], codeForwardAuth) || !strings.Contains(rows.rows[0], "Finance") {
			t.Errorf("the audit log has %q, want one refusal of Finance", rows.rows)
		}
		f.questions()
		if b.get(s.nodes[0], "/usher/status"); len(f.questions()) > 0 {
			t.Error("the service is asked about the status page")
		}
	})
}

// TestForwardAuthOutageRefusesAllRequests checks that all requests are refused while the service is down, even in open sessions and
// for public paths.
func TestForwardAuthOutageRefusesAllRequests(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		f, b, at := s.byService(), s.knownAs("ada"), s.nodes[0]
		s.change(func(c *Settings) { c.Grants = grants("all /* anyone") })
		b.ok(at, "/")
		for takes, fail := range map[time.Duration]func(*http.Request) error{
			0:               func(*http.Request) error { return errors.New("refused at 10.1.2.3") },
			5 * time.Second: func(r *http.Request) error { <-r.Context().Done(); return r.Context().Err() },
		} {
			f.mu.Lock()
			f.fail = fail
			f.mu.Unlock()
			began := time.Now()
			a := b.get(at, "/public/", "Accept", "text/html")
			if a.status != http.StatusServiceUnavailable || a.code != "forward_auth_away" || retryAfter(a) == 0 ||
				time.Since(began) != takes ||
				!strings.Contains(a.body, "Sign-in is temporarily unavailable") || strings.Contains(a.body, "10.1.2.3") ||
				s.engineRequests() != 1 {
				t.Errorf("after %v: %d %s, want 503 forward_auth_away without details", time.Since(began), a.status, a.body)
			}
		}
	})
}

// TestOnlyForwardAuthServiceCanNameUsers checks that identity headers from clients reach neither the service nor engines, even through a
// trusted proxy.
func TestOnlyForwardAuthServiceCanNameUsers(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		f, b := s.byService(), s.knownAs("ada")
		s.change(func(c *Settings) {
			c.Assertion = Assert([]string{"X-Engine-User"}, func(user []byte, _ string) []byte { return user }, nil)
		})
		b.ok(s.nodes[0], "/")
		b.cookies[portal.MarksCookie], b.cookies[cookie.Pass] = "forged", "forged"
		var forged []string
		for _, name := range []string{
			"Who", "Who-Groups", "Who-Mail", "Who-Phone", "Who_Phone", "who.phone", "Remote-User", "X-Forwarded-User",
			"X-Engine-User", "X-Original-Url",
		} {
			forged = append(forged, name, "forged")
		}
		for _, trusted := range []bool{false, true} {
			fields := append(slices.Clone(forged), "X-Forwarded-Uri", "/public/forged", "X-Forwarded-Method", "forged",
				"X-Forwarded-Host", "forged", "X-Forwarded-For", "forged")
			if trusted {
				s.change(func(c *Settings) { c.TrustedNetworks = prefixes("10.9.0.0/16") })
				fields = append(slices.Clone(forged), "X-Forwarded-For", "198.51.100.1, 192.0.2.7")
			}
			for _, at := range s.nodes {
				for path, user := range map[string]string{"/": "ada", "/public/": ""} {
					f.questions()
					engine := b.ok(at, path, fields...).seen.Header
					service := f.questions()[0]
					for _, h := range []http.Header{engine, service} {
						for name, values := range h {
							if all := strings.Join(values, ","); strings.Contains(all, "forged") &&
								!strings.Contains(engine.Get(name), portal.MarksCookie) {
								t.Errorf("trusted %v, GET %s: the header %s has the forged value %s", trusted, path, name, all)
							}
						}
					}
					if strings.Contains(service.Get("Cookie"), "usher") ||
						service.Get("X-Forwarded-For") != map[bool]string{false: "10.9.0.1", true: "192.0.2.7"}[trusted] {
						t.Errorf("trusted %v: the service got %v, want the real address and none of the door's cookies", trusted, service)
					}
					if engine.Get("X-Engine-User") != user || strings.TrimSuffix(engine.Get("Who-Mail"), "@example.test") != user ||
						engine["Who"] != nil {
						t.Errorf("trusted %v, GET %s: the engine got %v, want only the user that the service named", trusted, path, engine)
					}
				}
			}
		}
	})
}

// TestForwardAuthRefusesForeignHostsAndAmbiguousPaths checks that foreign hosts and ambiguous paths are refused without calling the
// service.
func TestForwardAuthRefusesForeignHostsAndAmbiguousPaths(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		f := s.byService()
		s.change(func(c *Settings) { c.TrustedNetworks = prefixes("10.9.0.0/16") })
		for host, want := range map[string]string{
			"APP.example.test.:8443": "app.example.test:8443", "a.below.test": "a.below.test",
			"open.example.test": "", "open.example.test/.below.test": "", "app.example.test:1@open.example.test": "",
			"open.example.test:1#.below.test": "", "[::1]": "",
		} {
			a, q := s.knownAs("ada").get(s.nodes[0], "/", "X-Forwarded-Host", host), f.questions()
			if want == "" && (a.code != "forward_auth_host" || len(q) > 0) ||
				want != "" && (len(q) != 1 || q[0].Get("X-Forwarded-Host") != want) {
				t.Errorf("host %s: %d %s, and the service got %v; want the host %q, or a refusal if that is empty",
					host, a.status, a.code, q, want)
			}
		}
		for _, path := range []string{
			"/public/../admin", "/public/%2e%2e/admin", "/public/..;/admin", `/admin\a`, "/public/..%2fadmin", "//admin",
		} {
			if a, err := s.raw(s.nodes[0], "GET "+path+" HTTP/1.1\r\nHost: app.example.test\r\n\r\n"); err != nil ||
				a.code != "two_ways" || len(f.questions()) > 0 {
				t.Errorf("GET %s = %v, %d %s; want two_ways without a call to the service", path, err, a.status, a.code)
			}
		}
	})
}

// TestForwardAuthGroupsDecideGrantsAndPortal checks that grants, the portal, sessions and limits use the user and groups that the
// service currently returns.
func TestForwardAuthGroupsDecideGrantsAndPortal(t *testing.T) {
	withPortal(t, documentsNamed("/doc/{document}", "Finance", "Plans"), func(s *testCluster) {
		s.byService()
		s.change(func(c *Settings) {
			c.Grants = grants("finance Finance group:board", "plans Plans user:ben", "hook /public/hook anyone")
		})
		at, b := s.nodes[0], s.knownAs("")
		sessions := map[string]bool{}
		for _, c := range []struct{ who, may, mayNot string }{
			{"ada.x.Board", "Finance", "Plans"}, {"ben.sales", "Plans", "Finance"}, {"ada", "", "Finance"},
		} {
			b.cookies["who"] = c.who
			if c.may != "" {
				sessions[b.ok(at, "/doc/"+c.may).seen.Header.Get(fieldSession)] = true
			}
			delete(b.cookies, "renewed")
			if a := b.get(at, "/doc/"+c.mayNot); a.code != codeNotGranted || !strings.Contains(a.body, "as "+c.who[:3]) ||
				b.cookies["renewed"] == "" {
				t.Errorf("%s opens %s: %d %s, want not_granted with the user's name", c.who, c.mayNot, a.status, a.body)
			}
			if page := b.ok(at, "/usher/?all=1").body; !strings.Contains(page, c.may) || strings.Contains(page, c.mayNot) {
				t.Errorf("the portal of %s: %s, want only the granted document", c.who, page)
			}
		}
		if len(sessions) != 2 {
			t.Errorf("two users have had the sessions %v, want two", sessions)
		}
		nobody := s.browser()
		nobody.ok(at, "/public/hook")
		if a, page := nobody.get(at, "/public/other"), nobody.get(at, "/usher/"); a.code != codeNotGranted ||
			page.status != http.StatusFound {
			t.Errorf("an anonymous user gets %s, and %d at the portal; want not_granted and 302", a.code, page.status)
		}
		s.change(func(c *Settings) { c.Grants, c.Guard = nil, NewGuard(nil, 1, 1) })
		b.ok(at, "/")
		s.knownAs("ben").ok(at, "/")
		if a := b.get(at, "/"); a.code != codeRate {
			t.Errorf("one request too many: %d %s, want rate_limited", a.status, a.code)
		}
	})
}

// TestForwardAuthGroupsAreReportedOnlyWhenNeeded checks that Config.Member is called when groups change or a session opens, not for
// every request.
func TestForwardAuthGroupsAreReportedOnlyWhenNeeded(t *testing.T) {
	var told members
	bubbleWith(t, 1, told.at, func(s *testCluster) {
		s.byService()
		at, b := s.nodes[0], s.knownAs("ada.Finance.sales")
		b.ok(at, "/")
		told.are(t, "ada finance sales", "ada finance sales opens")
		b.cookies["who"] = "ada.sales.Finance"
		b.ok(at, "/")
		b.ok(at, "/public/")
		told.are(t)
		b.cookies["who"] = "ada"
		b.ok(at, "/")
		told.are(t, "ada")
		time.Sleep(reportGroupsEvery)
		b.ok(at, "/")
		told.are(t, "ada")
	})
}

// TestForwardAuthAuthorizesWebSocketHandshakes checks that the service authorizes the handshake, and that a grant to one of its
// groups keeps the WebSocket open.
func TestForwardAuthAuthorizesWebSocketHandshakes(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		f := s.byService()
		for _, at := range s.nodes {
			at.engine.on(echo)
		}
		for _, at := range s.nodes {
			s.change(func(c *Settings) { c.Grants = grants("all /* group:board") })
			time.Sleep(5 * time.Second) // let the door end the streams that were open before the first grant
			if _, resp, err := s.knownAs("banned").dial(at, "/ws"); err == nil || resp.StatusCode != http.StatusForbidden {
				t.Fatalf("WebSocket of a banned user = %v, %v; want 403", resp, err)
			}
			w, resp, err := s.knownAs("ada.board").dial(at, "/ws")
			if err != nil || !slices.Contains(resp.Header["Set-Cookie"], "renewed=1; HttpOnly") || len(f.questions()) != 2 {
				t.Fatalf("WebSocket of an allowed user = %v, %v; want success with the service's cookie", resp, err)
			}
			s.change(func(c *Settings) { c.Grants = grants("other /* group:board") })
			time.Sleep(5 * time.Second)
			w.say(t, "still here")
			s.change(func(c *Settings) { c.Grants = grants("all /* group:sales") })
			select {
			case <-w.code:
			case <-time.After(5 * time.Second):
				t.Error("the socket outlives its grant")
			}
			_ = w.CloseNow()
		}
	})
}
