package door

import (
	"cmp"
	"math/rand/v2"
	"net/http"
	"path"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/wire/http1"
)

func TestEngineGetsItsPrefixOnceAndUsersNeverSeeIt(t *testing.T) {
	onEveryPath(t, func(s *testCluster, at, owner *node) {
		s.change(func(set *Settings) { set.EnginePrefix = "/srv/app" })
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("X-Got", r.RequestURI+r.Header.Get("X-Original-Url"))
			w.Header().Set("Location", "/srv/app/srv/app/next")
			w.Header().Set("Link", "</srv/app/a.css>; rel=preload")
			w.Header().Set("Set-Cookie", "a=1; Path=/srv/app")
		})
		s.only(owner)
		b := s.browser()
		defer b.closeConnections()

		for range 3 {
			h := b.ok(at, "/a%20b/c?d=../e", "X-Original-Url", "/admin").header
			got := strings.Join([]string{h.Get("X-Got"), h.Get("Location"), h.Get("Link"), h.Get("Set-Cookie")}, " | ")
			if want := "/srv/app/a%20b/c?d=../e | /srv/app/next | </a.css>; rel=preload | a=1; Path=/"; got != want {
				s.t.Errorf("got:  %s\nwant: %s", got, want)
			}
		}
		if hasFast := s.fast() > 0; hasFast == s.slowPathOnly.Load() {
			s.t.Errorf("%v requests took the fast path", s.fast())
		}

		for _, climbs := range []string{"/../x", "/a/../../x", "/%2e%2e/x", "/..%2fx", "/..;/x", "/..%5cx", "/%252e%252e/x", "/.."} {
			if a := b.get(at, climbs); a.status != http.StatusBadRequest {
				s.t.Errorf("GET %s = %d, and the engine got %q; want 400", climbs, a.status, a.header.Get("X-Got"))
			}
		}
	})
}

func TestNoAcceptedPathLeavesTheEnginePrefix(t *testing.T) {
	pieces := []string{"/", "/", ".", "..", "%2e", "%2E", "%252e", "%2f", "%5c", `\`, ";", "%3b", "a", "%20", "%00", "%25"}
	random, accepted := rand.New(rand.NewPCG(1, 2)), 0
	for range 20_000 {
		sent := "/"
		for range 1 + random.IntN(6) {
			sent += pieces[random.IntN(len(pieces))]
		}
		r := &request{Request: &http1.Request{Path: []byte(sent)}, set: &Settings{EnginePrefix: "/app"}, plainPath: isPlain([]byte(sent))}
		if r.mayLeaveEnginePrefix() {
			continue
		}
		accepted++

		// A server may decode up to twice, and may or may not know backslashes and parameters.
		read := []byte("/app" + sent)
		for range 3 {
			if !below(foldPath(string(read)), "/app") || !below(path.Clean(string(read)), "/app") {
				t.Fatalf("%s is accepted, although a server may read it as %s", sent, read)
			}
			read = unescapeLeniently(read)
		}
	}
	if accepted < 2000 {
		t.Errorf("only %d paths were accepted", accepted)
	}
}

func TestEnginePrefixIsRemovedOnlyFromOwnPathsBelowIt(t *testing.T) {
	for _, c := range []struct{ stripped, name, value, want string }{
		{"", "Location", "/v1/app/a?b", "/a?b"},
		{"", "Location", "/v1/app", "/"},
		{"", "Location", "/v1/app?a", "/?a"},
		{"", "Location", "https://bi.example/v1/app/a", "https://bi.example/a"},
		{"", "Location", "https://other.example/v1/app/a", ""},
		{"", "Location", "/v1/apple", ""},
		{"", "Location", "/login", ""},
		{"", "Location", "v1/app/a", ""},
		{"", "Location", "/v1/app//evil.example/", "/.//evil.example/"},
		{"", "Location", `/v1/app/\evil.example/`, `/./\evil.example/`},
		{"", "Location", "/v1/app/\t/evil.example/", "/./\t/evil.example/"},
		{"", "Refresh", "1; url='/v1/app'", "1; url='/'"},
		{"", "Set-Cookie", "a=b; Path=/v1/app/x; Secure", "a=b; Secure; Path=/x"},
		{"", "Set-Cookie", "a=b; Path=/v1", "a=b; Path=/"},
		{"", "Set-Cookie", "a=b; Path=/", ""},
		{"", "Set-Cookie", "a=b; Path=/v", ""},

		{"/wiki", "Location", "/v1/app/a", "/wiki/a"},
		{"/wiki", "Location", "/v1/app/wiki/a", "/wiki/wiki/a"},
		{"/wiki", "Location", "/wiki/v1/app/a", "/wiki/a"},
		{"/wiki", "Location", "/wiki/a", ""},
		{"/wiki", "Set-Cookie", "a=b; Path=/v1/app/", "a=b; Path=/wiki/"},
		{"/wiki", "Set-Cookie", "a=b; Path=/", "a=b; Path=/wiki/"},
		{"/v1", "Location", "/v1/app/a", "/v1/a"},
	} {
		r := &request{Request: &http1.Request{}, set: &Settings{EnginePrefix: "/v1/app"}}
		r.client = client{host: []byte("bi.example"), secure: true}
		if c.stripped != "" {
			r.prefix = []byte(c.stripped)
		}

		got, changed := r.addPrefix(nil, []byte(c.name), []byte(c.value), false)
		if string(got) != c.want || changed != (c.want != "") {
			t.Errorf("below %q, %s: %s becomes %q, want %q", c.stripped, c.name, c.value, got, cmp.Or(c.want, "no change"))
		}
	}
}
