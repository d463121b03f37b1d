package door

import (
	"context"
	"fmt"
	"html"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/portal"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm/peer"
)

// documentsNamed returns a portal list of documents whose URLs follow pattern.
func documentsNamed(pattern string, names ...string) *portal.List {
	to, err := portal.ParseAddress(pattern)
	if err != nil {
		panic(err)
	}
	spelling, all := grant.Names{Document: document.Names{}.Key}, []*portal.Document(nil)
	for _, name := range names {
		address, path := to.Of(name)
		all = append(all, &portal.Document{
			Key: name, Name: name, Title: "<" + name + ">", Address: address, GrantDocument: []byte(grant.Key(spelling, name)),
			GrantPath: []byte(grant.Key(spelling, path)),
		})
	}
	return portal.NewList(all)
}

// withPortal runs f with two doors that list these documents and identify users by a proxy's header.
func withPortal(t *testing.T, list *portal.List, f func(s *testCluster)) {
	t.Helper()
	var nodes []*node
	source := func(nd *node, c *Config) {
		nodes = append(nodes, nd)
		c.Portal = &PortalSource{
			Documents: func() *portal.List { return list },
			HasSeat:   func(session.ID) bool { return false },
			Reloads:   func(*portal.Document) portal.Reload { return portal.Reload{} },
			Sessions: func(_ context.Context, at peer.ID, q SessionQuery) ([]session.Info, error) {
				i := slices.IndexFunc(nodes, func(n *node) bool { return n.id == at })
				return nodes[i].door.sessionsAt(context.Background(), at, q)
			},
		}
	}
	bubbleWith(t, 2, source, func(s *testCluster) {
		s.byHeader()
		s.change(func(c *Settings) { c.Portal = &PortalSettings{} })
		f(s)
	})
}

// TestPortalListsExactlyTheDocumentsThatOpen: a document is on the page of a user if and only if the door lets its address through
// to an engine.
func TestPortalListsExactlyTheDocumentsThatOpen(t *testing.T) {
	names := []string{
		"Public", "Finance", "finance", "Public plan 2027", "Öffentlich", "Public/a", `Public\a`, "Public;a", "Public%20a",
		"Public+a&b=c?d#e", "..", ".", "Public/../Finance", "Public//a", "Public\x01", "Hook",
	}
	for _, pattern := range []string{"/doc/{document}", "/open.htm?a=b&document={document}"} {
		withPortal(t, documentsNamed(pattern, names...), func(s *testCluster) {
			s.change(fenced)
			s.change(func(c *Settings) {
				c.Grants = grants("public Public* anyone", "all * user:ada", "umlaut Ö* user:ben", "hook /doc/Hook user:ben",
					"open /open.htm user:ben user:ada", "finance Finance user:cleo")
			})
			for _, user := range []string{"", "ada", "ben", "cleo"} {
				b, shown := s.browser(), 0
				page := html.UnescapeString(b.ok(s.nodes[0], "/usher/?all=1", "X-Remote-User", user).body)
				for _, name := range names {
					on := strings.Contains(page, `name="document" value="`+name+`"`)
					opened := b.get(s.nodes[0], "/usher/open?document="+url.QueryEscape(name), "X-Remote-User", user)
					if leads := !strings.HasPrefix(opened.header.Get("Location"), "./"); leads != on {
						t.Errorf("%s, %q: listed for %q: %v, but its link leads to %s; want a link only if listed",
							pattern, name, user, on, opened.header.Get("Location"))
					}
					to, _ := portal.ParseAddress(pattern)
					address, _ := to.Of(name)
					a, err := s.raw(s.nodes[0], "GET "+address+" HTTP/1.1\r\nHost: app.example.test\r\nX-Remote-User: "+user+"\r\n\r\n")
					testkit.OK(t, err)
					if on != (a.status == http.StatusOK) {
						t.Errorf("%s, %q: listed for %q: %v, but GET %s = %d %s; want 200 only if listed",
							pattern, name, user, on, address, a.status, a.code)
					}
					if on {
						shown++
					}
				}
				if want := fmt.Sprintf("(%d)", shown); shown > 1 && !strings.Contains(page, want) {
					t.Errorf("the page of %q does not say %s", user, want)
				}
			}
		})
	}
}

// TestPortalIsServedAtItsConfiguredPaths checks that the portal is at the door's own path, optionally at /, and at other products'
// portal paths unless an engine serves those.
func TestPortalIsServedAtItsConfiguredPaths(t *testing.T) {
	withPortal(t, documentsNamed("/doc/{document}", "a", "b"), func(s *testCluster) {
		at := s.nodes[0]
		for _, nd := range s.nodes {
			nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
				if strings.HasPrefix(r.URL.Path, "/none") || r.URL.Path == "/hub" || strings.HasPrefix(r.URL.Path, "/QvAJAXZfc") {
					w.WriteHeader(http.StatusNotFound)
				}
			})
		}
		expect := func(when string, paths map[string]string) {
			t.Helper()
			for path, want := range paths {
				b := s.browser()
				a := b.get(at, path, "Accept", "text/html")
				if got := strings.TrimSpace(fmt.Sprint(a.status, " ", a.header.Get("Location"))); got != want {
					t.Errorf("%s, %s: %s, want %s", when, path, got, want)
				}
				if a.status == http.StatusSeeOther && len(b.cookies) > 0 {
					t.Errorf("%s, %s: the redirect to the portal set a session cookie, want none", when, path)
				}
			}
		}
		expect("on", map[string]string{
			"/usher/": "200", "/Usher/": "200", "/usher": "303 /usher/", "/usher/portal.css": "200", "/usher/nothing": "404",
			"/usher/status": "200",
			"/":             "200", "/hub": "303 /usher/", "/QvAJAXZfc/AccessPoint.aspx": "303 /usher/",
			"/qlikview/": "200", "/none": "404",
		})
		if a := s.browser().get(at, "/hub"); a.status != http.StatusNotFound { // a request from a script
			t.Errorf("GET /hub from a script = %d, want 404", a.status)
		}
		s.change(func(c *Settings) { c.Portal = &PortalSettings{AtRoot: true} })
		expect("at /", map[string]string{"/": "303 /usher/", "/?document=a": "200", "/x": "200"})
		s.change(func(c *Settings) { c.AllowNetworks = prefixes("192.0.2.0/24") })
		expect("from another network", map[string]string{"/": "403", "/usher/": "403", "/usher/open?document=a": "403"})
		s.change(func(c *Settings) { c.AllowNetworks = nil })
		s.change(func(c *Settings) { c.Portal = nil })
		expect("off", map[string]string{"/usher/": "404", "/usher": "200", "/": "200", "/hub": "404"})
	})
}

func TestPortalFormsAcceptOnlySameOriginPosts(t *testing.T) {
	withPortal(t, documentsNamed("/doc/{document}", "a", "b"), func(s *testCluster) {
		for _, c := range []struct {
			method, path, site, body string
			want                     int
		}{
			{"POST", "/usher/mark", "same-origin", "document=a", 303}, {"POST", "/usher/mark", "cross-site", "document=a", 403},
			{"POST", "/usher/end", "same-site", "session=x", 403},
			{"GET", "/usher/mark", "same-origin", "", 405}, {"POST", "/usher/", "same-origin", "", 405},
			{"PUT", "/usher/mark", "same-origin", "document=a", 405},
			{"POST", "/usher/mark", "same-origin", strings.Repeat("x", 1<<17), 413},
		} {
			b := s.browser()
			a, err := b.do(s.nodes[0], c.method, c.path, c.body, "Sec-Fetch-Site", c.site,
				"Content-Type", "application/x-www-form-urlencoded", "Accept", "text/html")
			testkit.OK(t, err)
			if marked := b.cookies[portal.MarksCookie] != ""; a.status != c.want || marked != (c.want == 303) {
				t.Errorf("%s %s from %s = %d %s, marked %v; want %d, marked only with 303",
					c.method, c.path, c.site, a.status, a.code, marked, c.want)
			}
			if set := a.header.Get("Set-Cookie"); c.want == 303 &&
				!strings.Contains(set, "Path=/usher/; Max-Age=31536000; HttpOnly; SameSite=Lax") {
				t.Errorf("the cookie: %s, want an HttpOnly cookie for /usher/ that lasts a year", set)
			}
		}
	})
}

func TestUsersSeeAndEndOnlyTheirOwnSessions(t *testing.T) {
	withPortal(t, documentsNamed("/doc/{document}", "a", "b"), func(s *testCluster) {
		open := func(user, path string) *browser {
			b := s.browser()
			b.ok(s.nodes[0], path, "X-Remote-User", user)
			return b
		}
		for range 4 { // open enough sessions that each node gets some
			open("ada", "/doc/a")
		}
		ada, eve, nobody := open("ada", "/doc/b"), open("eve", "/doc/a"), open("", "/doc/b")
		open("", "/doc/a")
		time.Sleep(time.Second)
		sessions := func(b *browser, user string) []string {
			page := b.ok(s.nodes[1], "/usher/sessions", "X-Remote-User", user).body
			var ids []string
			for _, part := range strings.Split(page, `name="session" value="`)[1:] {
				id, _, _ := strings.Cut(part, `"`)
				ids = append(ids, id)
			}
			if want := strings.Count(page, "In this browser"); want != 1 {
				t.Errorf("%q: %d sessions are in this browser, want 1", user, want)
			}
			return ids
		}
		end := func(b *browser, user, id string) {
			if a, err := b.do(s.nodes[0], http.MethodPost, "/usher/end", "session="+url.QueryEscape(id),
				"X-Remote-User", user); err != nil || a.status != http.StatusSeeOther {
				t.Errorf("%q ends a session: %d %s, %v, want 303", user, a.status, a.code, err)
			}
		}
		of := sessions(ada, "ada")
		if len(of) != 5 || len(sessions(eve, "eve")) != 1 || len(sessions(nobody, "")) != 1 {
			t.Fatalf("sessions of ada: %v, of eve: %v, of an anonymous user: %v; want 5, 1 and 1",
				of, sessions(eve, "eve"), sessions(nobody, ""))
		}
		end(eve, "eve", of[0])
		end(nobody, "", of[0])
		if left := sessions(ada, "ada"); len(left) != 5 {
			t.Errorf("after other users tried to end one, ada has the sessions %v, want all 5", left)
		}
		for _, id := range of[1:4] {
			end(ada, "ada", id)
		}
		if left := s.sessions(); left != 8-3 {
			t.Errorf("%d sessions are left, want 5", left)
		}
	})
}

func TestSignedOutPageIsTranslatedAndLinksToPortal(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		s.change(func(c *Settings) { c.Portal = &PortalSettings{} })
		b := s.browser()
		defer b.closeConnections()
		if a := b.get(s.nodes[0], "/usher/signed-out", "Accept-Language", "de"); !strings.Contains(a.body,
			`<a href="/usher/">Wieder anmelden`) {
			t.Errorf("the signed-out page = %d %s, want a German link to the portal", a.status, a.body)
		}
	})
}

// TestPortalListsThousandsOfDocuments checks that the page lists all documents for a user with hundreds of groups and grants.
func TestPortalListsThousandsOfDocuments(t *testing.T) { largePortal(t)() }

func BenchmarkPortal(b *testing.B) {
	page := largePortal(b)
	for b.Loop() {
		page()
	}
}

// largePortal returns a function that renders the portal for a user in 300 groups, with 900 grants for 5,000 documents.
func largePortal(tb testing.TB) func() {
	var names, rows []string
	for i := range 5_000 {
		names = append(names, fmt.Sprintf("Department-%d-Report-%d", i%450, i))
	}
	for i := range 450 {
		rows = append(rows, fmt.Sprintf("d%d Department-%d-* group:g%d", i, i, i%300),
			fmt.Sprintf("p%d /doc/Department-%d-* group:g%d", i, i, i%300))
	}
	list, set := documentsNamed("/doc/{document}", names...), DefaultSettings()
	set.Grants = grants(rows...)
	p, err := portal.New()
	testkit.OK(tb, err)
	v := &portal.Visit{User: "ada", Look: &set.Look, Reloads: func(*portal.Document) portal.Reload { return portal.Reload{} }}
	v.Locale = locale.InLanguageOf(&http.Request{}, time.Unix(0, 0))
	may := set.Grants.Holder("ada", func(string) bool { return true })
	return func() {
		r := &request{set: set, grants: may.ForMany()}
		v.May = func(d *portal.Document) bool { return r.mayOpen(r.grants, "", d) }
		if a, err := p.Answer(list, v); err != nil || !strings.Contains(string(a.Body), "(5,000)") {
			tb.Fatalf("the portal page = %s, %v; want 5,000 documents", a.Body, err)
		}
	}
}
