package door

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/fsm/peer"
)

// splitCookies returns the door's cookies and the rest of the Cookie headers.
func splitCookies(tb testing.TB, lines ...string) (mine []sessionCookie, rest []string) {
	tb.Helper()
	r := newHeadReader("10.1.1.1").read(tb, "GET / HTTP/1.1\r\nHost: a\r\n"+fieldLines(http.Header{"Cookie": lines})+"\r\n")
	return r.cookies, r.otherCookies()
}

func TestDoorCookiesAreSeparatedFromOthers(t *testing.T) {
	cases := []struct {
		name  string
		lines []string
		mine  []string
		rest  []string
	}{
		{"none of ours", []string{"a=b; c=d"}, nil, []string{"a=b; c=d"}},
		{"only ours", []string{"usher=x"}, []string{"usher=x"}, nil},
		{"first", []string{"usher=x; a=b;  c=d"}, []string{"usher=x"}, []string{"a=b;  c=d"}},
		{"middle", []string{"a=b; usher=x; c=\"d e\""}, []string{"usher=x"}, []string{"a=b; c=\"d e\""}},
		{"last", []string{"a=b;usher=x"}, []string{"usher=x"}, []string{"a=b"}},
		{"twice", []string{"usher=x; a=b; usher=y"}, []string{"usher=x", "usher=y"}, []string{"a=b"}},
		{"documents", []string{"usher-0123abcd=x; a=b"}, []string{"usher-0123abcd=x"}, []string{"a=b"}},
		{"under TLS", []string{"__Host-usher=x; __Host-usher-0123abcd=y"}, []string{"usher=x", "usher-0123abcd=y"}, nil},
		{"for other sites", []string{"__Host-usher-cross=x; a=b; __Host-usher-0123abcd-cross=y"}, []string{"usher=x", "usher-0123abcd=y"}, []string{"a=b"}},
		{"names that only look like ours", []string{"ushers=1; usher-1=2; usher-0123ABCD=3; xusher=4; Usher=5; __Secure-usher=6; usher-cross=7"}, nil,
			[]string{"ushers=1; usher-1=2; usher-0123ABCD=3; xusher=4; Usher=5; __Secure-usher=6; usher-cross=7"}},
		{"our name in a value", []string{"a=usher=x; b=usher"}, nil, []string{"a=usher=x; b=usher"}},
		{"no value", []string{"usher; a=b"}, []string{"usher="}, []string{"a=b"}},
		{"several lines", []string{"a=b", "usher=x", "c=d; usher=y"}, []string{"usher=x", "usher=y"}, []string{"a=b", "c=d"}},
		{"odd spacing kept", []string{"a=b ;\tc=d;; usher=x ; e"}, []string{"usher=x"}, []string{"a=b ;\tc=d;; e"}},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			mine, rest := splitCookies(t, c.lines...)
			var got []string
			for _, m := range mine {
				got = append(got, string(m.name)+"="+string(m.value))
			}
			if diff := cmp.Diff(c.mine, got); diff != "" {
				t.Errorf("ours (-want +got):\n%s", diff)
			}
			if diff := cmp.Diff(c.rest, rest); diff != "" {
				t.Errorf("rest (-want +got):\n%s", diff)
			}
		})
	}
}

func TestSessionCookieAttributesFollowKindAndSameSite(t *testing.T) {
	cases := []struct {
		name     string
		kind     cookieKind
		sameSite http.SameSite
		want     string
	}{
		{"cleartext", plainCookie, http.SameSiteLaxMode, "usher=v; Path=/; HttpOnly; SameSite=Lax"},
		{"TLS", hostCookie, http.SameSiteStrictMode, "__Host-usher=v; Path=/; HttpOnly; Secure; SameSite=Strict"},
		{"none under TLS", hostCookie, http.SameSiteNoneMode, "__Host-usher=v; Path=/; HttpOnly; Secure; SameSite=None"},
		{"none in cleartext is not possible", plainCookie, http.SameSiteNoneMode, "usher=v; Path=/; HttpOnly; SameSite=Lax"},
		{"for other sites", crossCookie, http.SameSiteLaxMode, "__Host-usher-cross=v; Path=/; HttpOnly; Secure; SameSite=None; Partitioned"},
	}
	for _, c := range cases {
		if got := setCookieField(c.kind, c.sameSite, cookieName, "v", 0); got != c.want {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
	if got := setCookieField(hostCookie, http.SameSiteLaxMode, cookieName, "", -1); !strings.Contains(got, "__Host-usher=; ") ||
		!strings.Contains(got, "Max-Age=0") {
		t.Errorf("the deleting cookie is %q, want an empty value and Max-Age=0", got)
	}
}

// An invalid cookie opens a new session and never reaches the engine.
func TestInvalidCookieOpensNewSession(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, _ := s.bound()
		defer b.closeConnections()
		good := b.cookies[cookieName]
		for name, value := range map[string]string{
			"tampered":  good[:30] + "A" + good[31:],
			"foreign":   strings.Repeat("B", len(good)),
			"oversized": strings.Repeat("C", 5000),
			"empty":     "",
		} {
			b.cookies = map[string]string{cookieName: value, "theirs": "kept"}
			n := s.sessions()
			a := b.ok(s.nodes[0], "/")
			if s.sessions() != n+1 || b.cookies[cookieName] == value {
				t.Errorf("%s: no new session", name)
			}
			if got := a.seen.Header["Cookie"]; !slices.Equal(got, []string{"theirs=kept"}) {
				t.Errorf("%s: the engine saw %q, want only theirs=kept", name, got)
			}
		}
		// If a trusted proxy reports TLS, the cleartext cookie is ignored.
		s.change(func(c *Settings) { c.TrustedNetworks = prefixes("10.9.0.0/16") })
		b.cookies = map[string]string{cookieName: good}
		a := b.ok(s.nodes[0], "/", "X-Forwarded-Proto", "https")
		set := a.header.Get("Set-Cookie")
		if !strings.HasPrefix(set, "__Host-usher=") || !strings.Contains(set, "; Secure") {
			t.Errorf("set over TLS: %q, want a Secure __Host-usher cookie", set)
		}
		if a.seen.Header["Cookie"] != nil {
			t.Errorf("the engine saw %q, want no cookies", a.seen.Header["Cookie"])
		}
	})
}

// secureBrowser returns a browser behind a trusted TLS proxy, with a session on a node other than the first.
func (s *testCluster) secureBrowser() (*browser, *node) {
	s.t.Helper()
	s.change(func(c *Settings) { c.TrustedNetworks = prefixes("10.9.0.0/16") })
	for range 50 {
		b := s.browser()
		if nd := s.named(b.ok(s.nodes[0], "/", "X-Forwarded-Proto", "https").seen.Engine); nd != s.nodes[0] {
			return b, nd
		}
		b.closeConnections()
	}
	s.t.Fatal("no session was placed on another node")
	return nil, nil
}

// TestSessionSurvivesAnyForwardedProtoValue checks that the session does not depend on what a TLS proxy reports, and that a cookie
// planted in cleartext is never used.
func TestSessionSurvivesAnyForwardedProtoValue(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.secureBrowser()
		defer b.closeConnections()
		owner.engine.on(nil)
		session := b.ok(s.nodes[0], "/", "X-Forwarded-Proto", "https").seen.Header.Get(fieldSession)
		for _, directives := range []string{"wss", "on", "443", `"https"`, "https, http", "http", "gopher", ""} {
			a := b.ok(s.nodes[0], "/", "X-Forwarded-Proto", directives)
			if got := a.seen.Header.Get(fieldSession); got != session || a.header["Set-Cookie"] != nil {
				t.Errorf("X-Forwarded-Proto %q: session %s, want %s; set %q, want nothing",
					directives, got, session, a.header["Set-Cookie"])
			}
		}
		owner.engine.on(echo)
		ws, _, err := b.dial(s.nodes[0], "/ws") // without X-Forwarded-Proto
		testkit.OK(t, err)
		ws.say(t, "hello")
		if info := owner.door.Sessions(nil); len(info) != 1 || info[0].WebSockets != 1 {
			t.Errorf("the WebSocket is not in the session: %+v", info)
		}
		_ = ws.CloseNow()
		owner.engine.on(nil)

		// New cookies must be secure too. Otherwise the page and the WebSocket would reach different engines after a move.
		s.kill(owner)
		moved := b.ok(s.nodes[0], "/")
		for _, c := range moved.header["Set-Cookie"] {
			if !strings.HasPrefix(c, hostPrefix) {
				t.Errorf("a TLS browser got the cookie %q, want the prefix __Host-", c)
			}
		}
		if a := b.ok(s.nodes[0], "/", "X-Forwarded-Proto", "https"); a.seen.Engine != moved.seen.Engine {
			t.Errorf("after the move, requests reached %s and %s, want one engine", moved.seen.Engine, a.seen.Engine)
		}

		planted := s.browser()
		defer planted.closeConnections()
		planted.cookies[cookieName] = b.cookies[hostPrefix+cookieName]
		if got := planted.ok(s.nodes[0], "/",
			"X-Forwarded-Proto", "https").seen.Header.Get(fieldSession); got == moved.seen.Header.Get(fieldSession) {
			t.Error("a cleartext cookie was accepted over TLS")
		}
	})
}

// TestCrossSiteCookieKeepsTheSession checks that cross-site POSTs and frames find the session through the cross-site cookie, because
// browsers omit the main one.
func TestCrossSiteCookieKeepsTheSession(t *testing.T) {
	for _, c := range []struct {
		sameSite http.SameSite
		document string
		want     bool
	}{
		{http.SameSiteLaxMode, "", true}, {http.SameSiteNoneMode, "", true}, {http.SameSiteStrictMode, "", false},
		{http.SameSiteLaxMode, "/doc/sales", true},
	} {
		bubble(t, 3, func(s *testCluster) {
			s.change(func(set *Settings) {
				if set.Session.SameSite = c.sameSite; c.document != "" {
					set.Session.Scope = ScopeDocument
				}
			})
			b, _ := s.secureBrowser()
			defer b.closeConnections()
			session := b.ok(s.nodes[0], c.document+"/", "X-Forwarded-Proto", "https").seen.Header.Get(fieldSession)
			for name := range b.cookies { // keep only the cross-site cookie, as a browser does for a request from another site
				if !strings.HasSuffix(name, crossSuffix) {
					delete(b.cookies, name)
				}
			}
			a, err := b.do(s.nodes[1], http.MethodPost, c.document+"/saml/acs", "SAMLResponse=x", "X-Forwarded-Proto", "https",
				"Sec-Fetch-Site", "cross-site")
			testkit.OK(t, err)
			if got := a.seen.Header.Get(fieldSession) == session; got != c.want {
				t.Errorf("%+v: the POST is in the session: %v, want %v; set %q", c, got, c.want, a.header["Set-Cookie"])
			}
			if got := a.seen.Header["Cookie"]; got != nil {
				t.Errorf("the engine saw %q, want no cookies", got)
			}
		})
	}
}

func FuzzSplitCookies(f *testing.F) {
	for _, s := range []string{"a=b; usher=x; c=d", "usher", ";;usher=;", "__Host-usher-0123abcd=1;x", " a=b", "usher =x; \tusher=y"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, line string) {
		if line = strings.Trim(line, " \t"); parse("GET / HTTP/1.1\r\nHost: a\r\nCookie: "+line+"\r\n\r\n") == nil {
			return
		}
		mine, rest := splitCookies(t, line)
		if len(rest) > 1 {
			t.Fatalf("one Cookie header became %d", len(rest))
		}
		if len(mine) == 0 && (len(rest) != 1 || rest[0] != line) {
			t.Fatalf("%q became %q though nothing was taken", line, rest)
		}
		// All other cookies are preserved, byte for byte and in order.
		var want []string
		for p := range strings.SplitSeq(line, ";") {
			if _, ok := readSessionCookie([]byte(p)); !ok {
				want = append(want, p)
			}
		}
		if len(mine) > 0 && len(want) > 0 {
			want[0] = strings.TrimLeft(want[0], " \t")
		}
		joined := strings.Join(want, ";")
		got := ""
		if len(rest) == 1 {
			got = rest[0]
		}
		if got != joined {
			t.Fatalf("%q became %q, want %q", line, got, joined)
		}
		if again, _ := splitCookies(t, rest...); len(again) != 0 {
			t.Fatalf("after splitting %q, the door's cookies are left in %q", line, rest)
		}
	})
}

// TestRequestsAreReadTheSameWithAndWithoutCookieCache checks that the connection's cookie cache never changes a result, for any
// cookies and any change of settings, grants or sign-outs.
func TestRequestsAreReadTheSameWithAndWithoutCookieCache(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	sets := []*Settings{DefaultSettings(), DefaultSettings(), DefaultSettings(), DefaultSettings()}
	for i, to := range []string{"user:ada", "user:ben"} {
		sets[i].SignIn = &signin.Settings{Name: "corp", URL: "https://app", Life: time.Hour, Recheck: time.Hour, Hosts: []string{"other"}}
		sets[i].Grants = grants("sales sales " + to)
	}
	sets[2].User = UserCookie("who")
	sets[3].SignIn, sets[3].Grants = sets[0].SignIn, sets[1].Grants
	for _, s := range sets {
		s.TrustedNetworks = prefixes("192.0.2.1/32")
	}
	outs := []*pass.SignOuts{{}, {Passes: map[uint64]bool{1: true}}}
	keys := []*[]Key{&keyRing, {{ID: 8, Key: [32]byte{8}}}}
	var set atomic.Pointer[Settings]
	var out atomic.Pointer[pass.SignOuts]
	var ring atomic.Pointer[[]Key]
	set.Store(sets[0])
	out.Store(outs[0])
	ring.Store(keys[0])
	d := newPairWith(t, func(c *Config) {
		c.Settings, c.SignOuts, c.PassKeys = set.Load, out.Load, func() []Key { return *ring.Load() }
		c.Identify = func(value string) (string, time.Time, error) { return value, time.Time{}, nil }
	}).doors[1]

	pairs := []string{"a=b", "who=ada", "who=ben", "usher=x", cookieName + `="x"`, " ", "usher-0123abcd=x"}
	for i, name := range []string{"ada", "ben"} {
		id := uint64(i) + 1
		value, err := d.sealPass(&pass.Pass{ID: id, Host: "app", Provider: "corp", Subject: name, Name: name, At: time.Now()})
		testkit.OK(t, err)
		session, err := d.sealer.Seal(cookieName, cookie.Token{
			Session: session.ID{byte(id)}, Engine: peer.MakeEngineID(d.cfg.Self, "app"), Issued: time.Now(),
			User: cookie.UserOf([]byte(name)),
		})
		testkit.OK(t, err)
		pairs = append(pairs, passCookie+"="+value, cookieName+"="+session, hostPrefix+cookieName+"="+session,
			hostPrefix+cookieName+crossSuffix+"="+session)
	}
	random := rand.New(rand.NewPCG(1, 2))
	one := func(of ...string) string { return of[random.IntN(len(of))] }
	lines := make([]string, 20)
	for i := range lines {
		var line []string
		for range 1 + random.IntN(5) {
			line = append(line, one(pairs...))
		}
		if i%2 == 0 { // the typical combination of cookies
			line = []string{pairs[7+4*(i/2%2)], pairs[8+4*(i/2%2)+i/4%2]}
		}
		lines[i] = strings.Join(line, one(";", "; "))
	}
	newHead := func(line string) string {
		return "GET /doc/" + one("sales", "sales", "other") + " HTTP/1.1\r\nHost: " + one("app", "app", "app", "other") + "\r\n" + one("",
			"X-Forwarded-Proto: https\r\n") +
			"Cookie: " + line + "\r\n" + one("", "", "", "Cookie: "+one(pairs[7:]...)+"\r\n",
			"Origin: http://evil\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n") + "\r\n"
	}
	addr := hostAddr("192.0.2.1")
	connect := func() *clientConn {
		return &clientConn{remote: session.ClientAddr{Text: []byte(addr.String()), IP: addr}}
	}
	kept, recalled := connect(), 0
	read := func(c *clientConn, head string) string {
		r := d.readUser(c, parse(head))
		defer r.free()
		b, bound := d.bound(r)
		session, _ := d.sessionOf(r, r.set.sessionCookie())
		text := fmt.Sprintf("user %q of pass %d, refused %v, bound %v, session %x at %s, other cookies %q, ours",
			r.user, r.sessionSignIn().ID, r.refused, bound, session.Session, session.Engine, r.otherCookies())
		for _, k := range r.cookies {
			text += fmt.Sprintf(" %s=%s %d %d", k.name, k.value, k.kind, k.as)
		}
		if r.cookieLine != nil && bound && r.signedIn != nil {
			recalled++
		}
		if bound {
			r.rememberCookies(cookie.Token{Session: b.Session, Engine: b.Engine, Issued: b.Issued, Moves: b.Moves, User: session.User})
		}
		return text
	}
	line := lines[0]
	head := newHead(line)
	for i := range 10_000 {
		switch random.IntN(40) {
		case 0:
			set.Store(sets[random.IntN(len(sets))])
		case 1:
			out.Store(outs[random.IntN(len(outs))])
		case 2:
			ring.Store(keys[min(random.IntN(6), 1)^1])
		case 3:
			kept = connect()
		case 4:
			line = one(lines...)
			head = newHead(line)
		case 5, 6, 7, 8, 9, 10:
			head = newHead(line)
		}
		if want, got := read(connect(), head), read(kept, head); got != want {
			t.Fatalf("request %d, settings %d: %q\nis %s\non a kept connection, and %s\non a new one",
				i, slices.Index(sets, set.Load()), head, got, want)
		}
	}
	if recalled < 50 {
		t.Errorf("the cache served a signed-in user %d times, want at least 50", recalled)
	}
}
