package door

import (
	"bytes"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/page"
)

// divideHost gives /desk/ of the host app to an application of that name. Both have the settings c, with their changes.
func divideHost(c *Settings, changeRoot, changeDesk func(*Settings)) {
	desk := *c
	desk.Application = ApplicationSettings{Name: "desk", Hosts: []string{"app/desk/"}}
	changeRoot(c)
	changeDesk(&desk)
	c.AddApplications([]*Settings{&desk}, ownerByName)
}

func TestPathIsRefusedOnlyIfAMeaningBelongsToAProtectedNeighbor(t *testing.T) {
	toDesk := []string{
		"/%64esk/a", "/%2564esk/a", "/DESK/a", "/Desk", "//desk/a", "//host/desk/a", "/x/../desk/a", "/x//../desk/", "/x/%2e%2e/desk/",
		"/x%2fy/%2e%2e/desk/", "/x/..;/desk/", "/desk;a/b", `/desk\a`, "/desk%2fa", "/desk./a", "/desk%20/a", "/desk::$DATA", "/desk%3fa",
		"/desk%00", "/des%e2%84%aa/a", "/de%c5%bfk/a", "/x/..%20/desk/", "/%" + strings.Repeat("25", 100) + "64esk/",
	}
	toRoot := []string{"/desk/..", "/desk/../a", "/desk/%2e%2e/a", "/desk/..%2fa", `/desk/..\a`, "/desk/a/..;/../b"}
	staying := []string{
		"/", "/desks/a", "/a/desk/", "/a%20b;c", "/a//b", "/a/../b", "/Desk:Talk", "/a%2Fb", "/desk/", "/desk/a/../b", "/desk/a%2Fb;c",
		"/desk/index.html", "/desk//a", "/get/https%3A%2F%2Fexample.com%2Fa%2520b%3Fc;d",
	}

	open := func(*Settings) {}
	protections := map[string]func(*Settings){
		"nothing":     open,
		"a network":   func(s *Settings) { s.AllowNetworks = prefixes("192.0.2.0/24") },
		"a user":      func(s *Settings) { s.User.Required = true },
		"its methods": func(s *Settings) { s.Guard = NewGuard([]string{"PUT"}, 0, 0) },
	}

	for name, protect := range protections {
		for _, c := range []struct {
			root, desk func(*Settings)
			refused    []string
		}{{open, protect, toDesk}, {protect, open, toRoot}} {
			set := DefaultSettings()
			divideHost(set, c.root, c.desk)

			for _, path := range slices.Concat(toDesk, toRoot, staying) {
				r := set.requestFor(path)
				r.conn, r.client.host, r.plainPath = new(clientConn), []byte("app"), isPlain(r.Path)
				r.chooseApplication()

				want := name != "nothing" && slices.Contains(c.refused, path)
				if got := r.mayReachNeighbor(r.Path, nil); got != want {
					t.Errorf("with %s as the protection, %.40s is refused: %t, want %t", name, path, got, want)
				}
			}
		}
	}
}

func TestDoorKeepsOtherSpellingsAndPathHeadersFromTheEngine(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		for _, networks := range [][]string{nil, {"192.0.2.0/24"}} {
			s.change(func(c *Settings) {
				divideHost(c, func(*Settings) {}, func(desk *Settings) { desk.AllowNetworks = prefixes(networks...) })
			})

			b, isProtected := s.browser(), networks != nil
			b.host = "app"
			for range 2 { // The second time, the request has a session.
				if a := b.ok(s.nodes[0], "/", "X-Original-URL", "/desk/"); (a.seen.Header["X-Original-Url"] == nil) != isProtected {
					t.Errorf("with the networks %v, the engine got %v", networks, a.seen.Header)
				}
				if a := b.get(s.nodes[0], "/%64esk/a"); (a.code == page.AmbiguousURL.Code) != isProtected {
					t.Errorf("with the networks %v, another spelling gives %d %s", networks, a.status, a.code)
				}
			}
			b.closeConnections()
		}
	})
}

func TestForwardedHostOfTheSameApplicationDoesNotAvoidItsNeighbors(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		s.change(func(c *Settings) {
			behindProxy(c)
			open, desk := *c, *c
			open.Application = ApplicationSettings{Name: "open", Hosts: []string{"app", "other"}}
			desk.Application, desk.AllowNetworks = ApplicationSettings{Name: "desk", Hosts: []string{"app/desk/"}}, prefixes("192.0.2.0/24")
			c.AddApplications([]*Settings{&open, &desk}, func(string) string { return "open" })
		})

		b := s.browser()
		defer b.closeConnections()
		b.host = "app"
		if a := b.get(s.nodes[0], "/%64esk/a", "X-Forwarded-Host", "other"); a.code != page.AmbiguousURL.Code {
			t.Errorf("another spelling gives %d %s, want a refusal", a.status, a.code)
		}
		if a := b.ok(s.nodes[0], "/", "X-Forwarded-Host", "other", "X-Original-URL", "/desk/"); a.seen.Header["X-Original-Url"] != nil {
			t.Errorf("the engine got %v", a.seen.Header)
		}
	})
}

func TestPrefixesThatDifferOnlyInCaseKeepTheirRequests(t *testing.T) {
	set, closed := DefaultSettings(), prefixes("192.0.2.0/24")
	set.AddApplications([]*Settings{
		{Application: ApplicationSettings{Name: "lower", Hosts: []string{"app/docs/"}}, AllowNetworks: closed},
		{Application: ApplicationSettings{Name: "upper", Hosts: []string{"app/Docs/"}}, AllowNetworks: closed},
	}, ownerByName)

	for path, want := range map[string]bool{"/docs/a": false, "/Docs/a": false, "/DOCS/a": true, "/Docs/../docs/a": true} {
		r := set.requestFor(path)
		r.conn, r.client.host = new(clientConn), []byte("app")
		r.chooseApplication()
		if got := r.mayReachNeighbor(r.Path, nil); got != want {
			t.Errorf("%s is refused: %t, want %t", path, got, want)
		}
	}
}

func TestGrantProtectsEveryMeaningOfItsPathAndOpensOnlyItsOwn(t *testing.T) {
	const all = "all * anyone"
	for _, c := range []struct {
		grants        []string
		open, refused string
	}{
		{[]string{all, "pay /pay/index.html user:ada"}, "/ /pay/a /other/", "/pay/ /PAY/ /pay/index.html"},
		{[]string{all, "pay /pay/index.htm user:ada"}, "/pay/index.html", "/pay/"},
		{[]string{all, "hr /hr user:ada"}, "/hr/a /index.html", "/hr/index.html /hr/INDEX.HTM /hr/index.html/"},
		{[]string{all, "csv /a.csv user:ada"}, "/b.csv. /a.csv2", "/a.csv. /a.csv%20 /a.csv::$DATA /a.csv%3Fx /a.c%C5%BFv"},
		{[]string{all, "pages /*.html user:ada"}, "/a.csv /api/items", "/a/"},
		{[]string{"start / anyone", "rest /* user:ada"}, "/", "/index.html"},
		{[]string{"styles /*.css anyone", "pub /pub/* anyone"}, "/a.css /pub/ /pub/Why%3F.pdf", "/a%3F.css /a%23.css /a::$.css /pub/..%20/a"},
		{[]string{"styles /*.css anyone", "rest /* user:ada"}, "/a.css", "/a%3F.css"},
		{[]string{"sharp /C#/* anyone", "firm /Inc./* anyone", "light /ışık/* anyone"}, "/C%23/a /Inc./a /%C4%B1%C5%9F%C4%B1k/a", "/C /Inc/a"},
		{[]string{"page /a/index.html anyone"}, "/a/index.html", "/a/"},
		{[]string{"page /a/index.html anyone", "folder /a anyone"}, "/a/index.html /a/", "/a/b"},
	} {
		set := DefaultSettings()
		set.Grants = grants(c.grants...)
		for path := range strings.FieldsSeq(c.open + " " + c.refused) {
			want := slices.Contains(strings.Fields(c.open), path)
			if got := set.Decide(path, "", "", nil).Refused == nil; got != want {
				t.Errorf("with %q, %s is open: %t, want %t", c.grants, path, got, want)
			}
		}
	}
}

func TestMeaningsOfOrdinaryPathsNeedNoAllocation(t *testing.T) {
	testtier.SkipUnderRace(t, "the race detector allocates memory")
	set := DefaultSettings()
	divideHost(set, func(*Settings) {}, func(desk *Settings) { desk.User.Required = true })

	for _, path := range []string{"/a/b.js", "/", "/a/index.html", "/K%C3%A4se%20a/", "/@vite/+page.js", "/.well-known/a", "/a%2Fb"} {
		r := set.requestFor(path)
		r.conn, r.client.host, r.plainPath = new(clientConn), []byte("app"), isPlain(r.Path)
		r.chooseApplication()

		allocations := testing.AllocsPerRun(100, func() {
			r.scratch = r.scratch[:0]
			r.mayReachNeighbor(r.Path, nil)
		})
		if allocations > 0 {
			t.Errorf("%s takes %v allocations, want none", path, allocations)
		}
	}
}

func FuzzShortcutsMissNoMeaning(f *testing.F) {
	for _, s := range spellings() {
		f.Add(s.target[1:])
	}
	f.Fuzz(func(t *testing.T, text string) {
		path := []byte("/" + text)
		full, short := request{meanings: [][]byte{path}}, request{meanings: [][]byte{path}}
		full.addRewritings()

		hasShortcut := isPlain(path) || short.addOnlyDecoding()
		if hasShortcut && !slices.EqualFunc(full.meanings, short.meanings, bytes.Equal) {
			t.Errorf("%q has the meanings %q, but the shortcut finds %q", path, full.meanings, short.meanings)
		}
	})
}

func TestForwardedHostCannotLeaveAnApplicationThatHostNames(t *testing.T) {
	var log bytes.Buffer
	bubbleWith(t, 1, func(_ *node, c *Config) { c.Log = zerolog.New(zerolog.SyncWriter(&log)).Level(zerolog.WarnLevel) }, func(s *testCluster) {
		s.change(func(c *Settings) {
			c.TrustedNetworks = prefixes("10.9.0.0/16")
			var all []*Settings
			for name, hosts := range map[string]string{"wiki": "wiki w2 *.wiki", "hr": "hr", "docs": "bi/docs/"} {
				own := *c
				own.Application = ApplicationSettings{Name: name, Hosts: strings.Fields(hosts)}
				all = append(all, &own)
			}
			c.AddApplications(all, ownerByName)
		})

		for _, c := range []struct {
			host, forwarded, path string
			isRefused             bool
		}{
			{"wiki", "hr", "/", true}, {"WIKI:80", "other", "/", true}, {"wiki", "hr", "/usher/status", true}, {"bi", "hr", "/", true},
			{"wiki", "bi", "/docs/", true}, {"bi", "other", "/docs/", true},
			{"wiki", "wiki:443", "/", false}, {"wiki", "w2", "/", false}, {"wiki", "a.wiki", "/", false}, {"bi", "bi:443", "/docs/", false},
			{"doors", "hr", "/", false}, {"a.wiki", "hr", "/", false},
		} {
			b := s.browser()
			b.host = c.host
			a := b.get(s.nodes[0], c.path, "X-Forwarded-Host", c.forwarded)
			b.closeConnections()

			if got := a.status == http.StatusBadRequest && a.code == page.ConflictingHosts.Code; got != c.isRefused {
				t.Errorf("%s%s for %s gives %d %s, want a refusal: %t", c.host, c.path, c.forwarded, a.status, a.code, c.isRefused)
			}
		}
	})

	if !strings.Contains(log.String(), `"host":"wiki","forwarded_host":"hr"`) {
		t.Errorf("the log lacks both hosts: %s", &log)
	}
}
