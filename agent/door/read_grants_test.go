package door

import (
	"bytes"
	"crypto/tls"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/fsm"
)

// grants builds grants for the default application. Each line has a name, a pattern and the grantees.
func grants(lines ...string) *grant.Set {
	var rows []*fsm.Grant
	for _, line := range lines {
		f := strings.Fields(line)
		row := &fsm.Grant{Name: f[0], Application: fsm.DefaultApplication, Document: f[1], To: f[2:]}
		if f[1][0] == '/' {
			row.Document, row.Path = "", f[1]
		}
		rows = append(rows, row)
	}
	return grant.New(rows, fsm.DefaultApplication, grant.Names{Document: document.Names{}.Key, User: strings.ToLower})
}

// spelling is a request by a user who may open documents that begin with Public, but neither Finance nor anything under /reports.
type spelling struct {
	target string
	field  string // an additional header line
	want   int
}

func spellings() []spelling {
	return []spelling{
		{"/doc/Public", "", 200}, {"/doc/Public/x?y=1", "", 200}, {"/style.css", "", 200}, {"/doc/", "", 200},
		{"/", "", 200}, {"/a%20b;", "", 400},
		{"/doc/Finance", "", 403}, {"/doc/Finance/", "", 403}, {"/doc/Finance/x", "", 403}, {"/DOC/Finance", "", 403},
		{"/doc/F%69nance", "", 403}, {"/d%6Fc/Finance", "", 403},
		{`/doc\Finance`, "", 403}, {`/doc/Finance\x`, "", 403}, {`\doc\Finance`, "", 400}, {`/\doc/Finance`, "", 400},
		{`/doc/Public\..\Finance`, "", 400},
		{"//doc/Finance", "", 400}, {"/doc//Finance", "", 400}, {"/doc/./Finance", "", 400},
		{"/doc/Public/../Finance", "", 400}, {"/doc/..", "", 400},
		{"/doc/Public/%2e%2E/Finance", "", 400}, {"/%2e/doc/Finance", "", 400}, {"/doc%2FFinance", "", 400}, {"/doc%5cFinance", "", 400},
		{"/doc/Public%2f..%2fFinance", "", 400},
		{"/doc;x/Finance", "", 400}, {"/doc/Finance;x", "", 400}, {"/doc/Public%3bx", "", 400}, {"/doc/F%2569nance", "", 400},
		{"/%2564oc/Finance", "", 400},
		{"/doc/Public%00", "", 400}, {"/doc/Public%0A", "", 400}, {"/doc/Public%7f", "", 400}, {"/doc/Public%C2%85", "", 400},
		{"/doc/Public%ff", "", 400}, {"/doc/Public%C0%AE", "", 400},
		{"/doc/Public?document=Finance", "", 403}, {"/doc/Finance?document=Public", "", 403}, {"/?document=Finance", "", 403},
		{"/?document=Public", "", 200},
		{"/?document=Public&document=Finance", "", 403}, {"/?document=Finance&document=Public", "", 403},
		{"/?a=b&Document=Finance", "", 403}, {"/?document=&document=Finance", "", 403},
		{"/?d%6Fcument=Finance", "", 403}, {"/?d%256Fcument=Finance", "", 403}, {"/?document[]=Finance", "", 403},
		{"/?document%5B0%5D=Finance", "", 403}, {"/?+document=Finance", "", 403},
		{"/?document=F%69nance", "", 403}, {"/?document=F%2569nance", "", 400}, {"/?document=Public%2F..%2FFinance", "", 400},
		{"/?document=Public/x", "", 200}, {"/?document=Public%5Cx", "", 200},
		{"/?document=Public%2F%2Fx", "", 400}, {"/?a=b;document=Finance", "", 400}, {"/?document=Public;a", "", 400}, {"/?a=b;c", "", 200},
		{"/?document=Public%00", "", 400}, {"/?document=%ff", "", 400},
		{"/", "X-Doc: Finance", 403}, {"/", "x-doc: Public", 200}, {"/", "X-Doc: Public\r\nX-Doc: Finance", 403},
		{"/", "X-Doc: F%69nance", 400}, {"/doc/Public", "X-Doc: Finance", 403},
		{"/reports/1", "", 403}, {"/reports", "", 403}, {"/reports/", "", 403}, {"/Reports/1", "", 403}, {"/r%65ports/1", "", 403},
		{`/reports\1`, "", 403}, {"/reports/1?document=Public", "", 403},
		{"/reports/1", "X-Original-URL: /", 403}, {"/x/reports", "", 200},
		{"/?d%u006fcument=Finance", "", 400}, {"/?d%25u006Fcument=Finance", "", 400}, {"/?document=%25u0046inance", "", 400},
		{"/doc/Public%25u0046", "", 400}, {"/doc/Public%25used", "", 200}, {"/?100%=a", "", 200},
		{"/?document=Public/", "", 200}, {"/?document=/Finance", "", 403}, {"/?doc_id=Finance", "", 403}, {"/?doc.id=Finance", "", 403},
		{"/?doc+id=Finance", "", 403}, {"/?doc%5Bid=Finance", "", 403},
	}
}

func fenced(c *Settings) {
	c.Grants = grants("public Public* anyone", "finance Finance group:board", "reports /reports/* group:board")
	for _, text := range []string{"?document={document}", "?doc_id={document}", "X-Doc: {document}"} {
		p, err := ParsePattern(text)
		if err != nil {
			panic(err)
		}
		c.Session.Documents = append(c.Session.Documents[:len(c.Session.Documents):len(c.Session.Documents)], p)
	}
}

func TestNoURLSpellingBypassesGrants(t *testing.T) {
	localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, _ *node) {
		s.change(fenced)
		b.ok(at, "/")
		asked := func() int { return s.nodes[0].engine.requests() + s.nodes[1].engine.requests() }
		bound := ""
		for name, value := range b.cookies {
			bound += "Cookie: " + name + "=" + value + "\r\n"
		}
		for way, fields := range map[string]string{
			"a newcomer": "", "a session": bound,
			"a WebSocket": bound + "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n",
		} {
			for _, slow := range []bool{false, true} {
				s.slowPathOnly.Store(slow)
				for _, c := range spellings() {
					field := fields
					if c.field != "" {
						field += c.field + "\r\n"
					}
					before := asked()
					a, err := s.raw(at, "GET "+c.target+" HTTP/1.1\r\nHost: app.example.test\r\n"+field+"\r\n")
					testkit.OK(t, err)
					if seen := asked() > before; a.status != c.want || seen != (c.want == 200) {
						t.Errorf("%s, slow path %v, %s %q: %d %s, want %d; the engine has seen it: %v",
							way, slow, c.target, c.field, a.status, a.code, c.want, seen)
					}
				}
			}
		}
	})
}

// TestNoURLSpellingBypassesGrantsOverHTTP2 repeats TestNoURLSpellingBypassesGrants over HTTP/2, with a local and a remote engine.
func TestNoURLSpellingBypassesGrantsOverHTTP2(t *testing.T) {
	cert, pool := certificate(t)
	p := newPairWith(t, func(c *Config) {
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
		set := *c.Settings()
		fenced(&set)
		c.Settings = func() *Settings { return &set }
	})
	for at := range p.users {
		client := secureClient(p, at, pool, true)
		for _, c := range spellings() {
			host := p.users[at].Addr().String()
			path, query, _ := strings.Cut(c.target, "?")
			r := &http.Request{
				Method: http.MethodGet, URL: &url.URL{Scheme: "https", Host: host, Opaque: path, RawQuery: query}, Header: http.Header{},
			}
			for line := range strings.SplitSeq(c.field, "\r\n") {
				if name, value, ok := strings.Cut(line, ": "); ok {
					r.Header.Add(name, value)
				}
			}
			resp, err := client.Do(r)
			if err != nil {
				if !strings.HasPrefix(path, "/") || strings.HasPrefix(path, "//") { // this client cannot send such targets
					continue
				}
				t.Fatalf("GET %s: %v", c.target, err)
			}
			_, _ = io.Copy(io.Discard, resp.Body)
			resp.Body.Close()
			if resp.StatusCode != c.want || resp.ProtoMajor != 2 {
				t.Errorf("door %d, %s %q: %s %s %s, want %d",
					at, c.target, c.field, resp.Proto, resp.Status, resp.Header.Get(page.HeaderError), c.want)
			}
		}
		client.CloseIdleConnections()
	}
}

// TestGroupGrantsApplyAtEveryDoor checks that group grants apply at every door, and that a denial names the user and what to do.
func TestGroupGrantsApplyAtEveryDoor(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	signInBubble(t, 2, func(s *signInCluster) {
		b := s.browser()
		defer b.closeConnections()
		s.change(func(c *Settings) { c.Grants = grants("finance Finance* group:/Finance", "wiki Wiki user:Eve") })
		s.signIn(b, "ada")
		for i := range 6 {
			b.ok(s.nodes[i%2], "/doc/Finance")
			a := b.get(s.nodes[i%2], "/doc/Wiki", "Accept", "text/html")
			if a.status != http.StatusForbidden || a.code != codeNotGranted {
				t.Fatalf("GET of a document without a grant = %d %s, want 403 not_granted", a.status, a.code)
			}
			for _, part := range []string{
				"signed in as ada", "the document “Wiki”", "Contact your administrator", `href="/usher/sign-out"`,
			} {
				if !strings.Contains(a.body, part) {
					t.Errorf("the page lacks %q:\n%s", part, a.body)
				}
			}
		}
		eve := s.browser()
		defer eve.closeConnections()
		if a := eve.get(s.nodes[0], "/doc/Wiki"); a.status != http.StatusUnauthorized {
			t.Errorf("an anonymous request gets %d, want 401", a.status)
		}
		if a := eve.get(s.nodes[0], "/doc/Wiki", "Accept", "text/html"); a.status != http.StatusSeeOther {
			t.Errorf("an anonymous page load gets %d, want 303", a.status)
		}
		time.Sleep(time.Hour) // sign_in.recheck
		s.down.Store(true)
		if a := b.get(s.nodes[0], "/doc/Wiki", "Accept", "text/html"); a.status != http.StatusForbidden {
			t.Errorf("a denied document during a provider outage: %d, want 403", a.status)
		}
		if a := b.get(s.nodes[0], "/doc/Finance", "Accept", "text/html"); a.status != http.StatusOK {
			t.Errorf("a granted document during a provider outage: %d, want 200", a.status)
		}
	})
}

// TestGroupChangesReachSecondaryHosts checks that a secondary host's cookie has the user's groups, and that leaving a group takes
// effect with the first page after sign_in.recheck.
func TestGroupChangesReachSecondaryHosts(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	hostsBubble(t, func(s *signInCluster) {
		s.change(func(c *Settings) {
			c.Grants = grants("finance Finance* group:/Finance", "wiki Wiki signed-in")
			s.addWiki(c, s.settings(signInURL, oidc.Everybody))
		})
		groups := func(names ...string) {
			s.provider.Lock()
			defer s.provider.Unlock()
			s.provider.User = map[string]any{"sub": "a", "preferred_username": "ada", "groups": names}
		}
		groups("Finance")
		v := s.multiHostBrowser()
		defer v.leave()
		for _, host := range []string{wikiURL, signInURL, "https://further.example.test"} {
			v.lands(host + "/doc/Finance")
		}
		groups("other")
		time.Sleep(time.Hour)
		for _, host := range []string{wikiURL, signInURL, "https://further.example.test"} {
			if a, at := v.open(host + "/doc/Finance"); a.code != codeNotGranted || at != host+"/doc/Finance" {
				t.Errorf("without the group: %d %s at %s, want not_granted at the document", a.status, a.code, at)
			}
			if a := v.at(host).get(s.nodes[0], "/doc/Finance"); a.code != codeNotGranted {
				t.Errorf("data at %s: %d %s, want not_granted", host, a.status, a.code)
			}
			v.lands(host + "/doc/Wiki")
		}
	})
}

// TestGrantsAffectOnlyTheirOwnApplication checks that an application without grants stays open and gives no access to the engines
// of one with grants.
func TestGrantsAffectOnlyTheirOwnApplication(t *testing.T) {
	for _, slow := range []bool{false, true} {
		twoApplications(t, func(*Settings) {}, func(s *testCluster) {
			s.slowPathOnly.Store(slow)
			s.change(func(c *Settings) {
				addGrafana(c, func(*Settings) {})
				c.Grants = grants("public Public anyone")
			})
			b := s.browser()
			defer b.closeConnections()
			for _, host := range []string{"app.example", "grafana.example", "app.example", "grafana.example"} { // with the cookies of both
				b.host = host
				for _, at := range s.nodes {
					b.ok(at, "/doc/Public")
					a := b.get(at, "/doc/Finance")
					if open := host == "grafana.example"; (a.status == http.StatusOK) != open || open && a.seen.Engine < "n2" {
						t.Errorf("%s at %s: %d %s from %s, want 200 only from grafana's engines",
							host, at.name, a.status, a.code, a.seen.Engine)
					}
				}
			}
		})
	}
}

func TestDeniedFaviconIsNotRecordedAsRefusal(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		p, err := ParsePattern("/{document}")
		if err != nil {
			panic(err)
		}
		s.change(func(c *Settings) { c.Grants, c.Session.Documents = grants("sales sales anyone"), []Pattern{p} })
		b := s.browser()
		defer b.closeConnections()
		for _, c := range []struct {
			path string
			rows int
		}{{"/favicon.ico", 0}, {"/apple-touch-icon.png", 0}, {"/finance/favicon.ico", 1}, {"/favicon.ico?document=finance", 2}} {
			a := b.get(s.nodes[0], c.path)
			if turned := s.nodes[0].door.TurnedAway(); a.status != http.StatusForbidden || len(turned) != c.rows {
				t.Errorf("GET %s = %d with the recorded denials %v, want 403 and %d denials", c.path, a.status, turned, c.rows)
			}
		}
	})
}

func TestUsersNamedByHeaderHaveNoGroups(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.change(func(c *Settings) {
			c.TrustedNetworks, c.User = prefixes("10.9.0.0/16"), UserHeader("X-Who", true)
			c.Grants = grants("own Own user:ada", "all All signed-in", "group Group group:ada")
		})
		b := s.browser()
		defer b.closeConnections()
		for i := range 4 {
			for _, c := range []struct {
				user, document string
				want           int
			}{{"ada", "Own", 200}, {"eve", "Own", 403}, {"eve", "All", 200}, {"", "All", 403}, {"ada", "Group", 403}} {
				if a := b.get(s.nodes[i%2], "/doc/"+c.document, "X-Who", c.user); a.status != c.want {
					t.Errorf("GET of %s as %q = %d %s, want %d", c.document, c.user, a.status, a.code, c.want)
				}
			}
		}
	})
}

func TestGrantsAllocateNothing(t *testing.T) {
	testtier.SkipUnderRace(t, "the race detector allocates memory")
	settings := DefaultSettings()
	fenced(settings)
	settings.Grants = grants("sales ?ales* anyone", "reports /reports/* anyone")
	p := newPairWith(t, func(c *Config) { c.Settings = func() *Settings { return settings } })
	for at, where := range []string{"remote", "local"} {
		v := p.visitorWith(t, at, "", "X-Doc: Sales 2\r\n")
		v.request = bytes.Replace(v.request, []byte("/doc/sales/x"), []byte("/doc/Sales%20%C3%84/x?a=b&document=Sales"), 1)
		v.visit()
		if n := v.allocations(); n > 0 {
			t.Errorf("%s: %v allocations for a request, want none", where, n)
		}
	}
}

// FuzzGrants: no spelling of a document that was not granted is admitted if the built-in engine reads it as that one.
func FuzzGrants(f *testing.F) {
	dir := f.TempDir()
	for name, column := range map[string]string{"Public": "open", "Café": "topsecret"} {
		testkit.OK(f, os.WriteFile(filepath.Join(dir, name+".csv"), []byte(column+"\n1\n"), 0o600))
	}
	engine, err := builtin.New(builtin.Options{Dir: dir})
	testkit.OK(f, err)
	f.Cleanup(func() { _ = engine.Close() })
	w := httptest.NewRecorder()
	if engine.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/doc/Cafe%CC%81", nil)); !strings.Contains(w.Body.String(), "topsecret") {
		f.Fatalf("the engine does not show the document: %d %s", w.Code, w.Body)
	}
	for _, c := range spellings() {
		f.Add(strings.ReplaceAll(c.target, "Finance", "Caf%C3%A9"))
	}
	f.Add("/doc/Cafe%CC%81")
	set := DefaultSettings()
	set.Grants = grants("public Public* anyone", "five ????? anyone")
	f.Fuzz(func(t *testing.T, target string) {
		head := "GET " + target + " HTTP/1.1\r\nHost: a\r\n\r\n"
		q := new(http1.Request)
		if _, err := q.Parse([]byte(head), http1.Limits{Head: maxHeadBytes, Fields: maxHeadFields, Target: maxTargetLen}); err != nil {
			return
		}
		r := &request{Request: q, set: set, plainPath: isPlain(q.Path)}
		if !r.readAccess() || set.Grants.Nobody().Judge(&r.access).By == "" {
			return
		}
		w, got := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil)
		if got.URL, err = url.ParseRequestURI(target); err != nil {
			return
		}
		if engine.ServeHTTP(w, got); strings.Contains(w.Body.String(), "topsecret") {
			t.Errorf("%q is admitted for %q, and is the secret document", target, r.access.Documents)
		}
	})
}

// FuzzPlainPaths checks that a path that satisfies isPlain would also pass the full checks, with the same meaning.
func FuzzPlainPaths(f *testing.F) {
	for _, s := range []string{
		"/doc/sales", "/a//b", "/a/../b", "/a./b", "/a.", "/.a", "/a%2fb", "/ä", "/a;b", `/a\b`, "/a b", "/..", "a", "",
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, path []byte) {
		if !isPlain(path) {
			return
		}
		r := &request{set: &Settings{}}
		r.set.Session.Names = document.Names{IgnoreCase: true}
		if !readsOneWay(path) || hasEncodedSlash(path) || !r.isUnambiguous(path) || !norm.NFC.IsNormal(path) ||
			!bytes.Equal(appendUnescaped(nil, path, false), path) || bytes.IndexByte(path, '\\') >= 0 {
			t.Errorf("isPlain(%q) = true, but the full checks read the path differently", path)
		}
	})
}

func TestPlainPathHasNoEscapesOrDotSegments(t *testing.T) {
	for path, want := range map[string]bool{
		"/QvAJAXZfc/QvsViewClient.aspx": true, "/": true, "/app/lib-1.2_min.js": true, "/a/../b": false, "/a%20b": false, "/ä": false,
	} {
		if got := isPlain([]byte(path)); got != want {
			t.Errorf("isPlain(%s) = %v, want %v", path, got, want)
		}
	}
}

func TestGrantForTheWholeApplicationRefusesOnlyDotSegments(t *testing.T) {
	localAndRemote(t, func(t *testing.T, s *testCluster, _ *browser, at, _ *node) {
		s.change(func(c *Settings) {
			fenced(c)
			c.Grants = grants("all * anyone")
		})
		for want, targets := range map[int][]string{
			http.StatusOK: {
				"/login;jsessionid=1", "/api/team%2Frepo", "/static//app.js", "/doc/Q1;%20final.pdf", "/a%2520b", "/100%25;", "/.a;/b..",
				"/?document=a;b", "/?document=a//b",
			},
			http.StatusBadRequest: {
				"/a/../b", "/a/./b", "/a/..;/b", "/a/..;x=1/b", "/a/..%3b/b", "/a%2f..%2fb", "/a/%2e%2e/b", "/a/%252e%252e/b", `/a\..\b`,
				"/a/%25252525252e./b", "/a/%25u002e./b", "/a;/..%20/b", "/a/..%00/b", "/a/%C0%AE%C0%AE/b", "/?document=../a",
			},
		} {
			for _, target := range targets {
				a, err := s.raw(at, "GET "+target+" HTTP/1.1\r\nHost: app.example.test\r\n\r\n")
				if err != nil || a.status != want {
					t.Errorf("GET %s = %d %s, %v; want %d", target, a.status, a.code, err, want)
				}
			}
		}
	})
}

func TestDocumentsOwnHostRefusesAmbiguousAddresses(t *testing.T) {
	set := DefaultSettings()
	set.Grants = grants("all * anyone")
	r := set.requestFor("/sales//a")
	r.hostPath = "/sales"

	if r.authorize(nil); r.refused == nil {
		t.Error("authorize admits //a at a document's own host, want a refusal")
	}
}

func TestStreamAtAnAmbiguousAddressEndsWithAGrantForAPart(t *testing.T) {
	set := DefaultSettings()
	set.Grants = grants("all * anyone")
	r := set.requestFor("//reports/live")
	r.conn = new(clientConn)
	r.authorize(nil)
	stream := r.admit(new(session.Party))

	set.Grants = grants("all * anyone", "staff * group:staff")
	if !stream.stillAllowed(set, nil) {
		t.Error("another grant for the whole application ends the stream, want it to continue")
	}
	set.Grants = grants("all * anyone", "reports /reports/* group:board")
	if stream.stillAllowed(set, nil) {
		t.Error("the stream continues after /reports/* was reserved, want it to end")
	}
}
