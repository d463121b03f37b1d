package clustertest

import (
	"encoding/pem"
	"fmt"
	"html"
	"net/http"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine/static"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// newLibrarySite returns nodes without other engines, whose application wiki serves the folder www of the library site. The first two have
// its tag.
func newLibrarySite(t *testing.T, host string) *sharedCluster {
	c := newSharedCluster(t, 3, 0)
	for _, name := range []string{"n1", "n2"} {
		c.succeeds(c.Node(1).API().UpdateNode(t.Context(), name, api.NodeUpdate{Tags: &[]string{"files"}}))
	}
	c.succeeds(c.Node(1).API().PutLibrary(t.Context(), "site", api.LibrarySpec{Tags: []string{"files"}}))

	c.spec.Hosts, c.spec.EngineURLs = []string{host}, []string{"library:site/www"}
	putWiki(c.Cluster, c.spec)
	awaitEngines(c.Cluster, "n1/wiki cluster library:site/www healthy", "n2/wiki cluster library:site/www healthy")

	for _, path := range []string{
		"www/index.html", "www/a b.txt", "www/Guide/index.html", "www/bare/file", "www/.env", "www/.git/config", "secret.txt", "www2/file",
	} {
		c.succeeds(c.Node(1).putFile(t.Context(), "site", path, "text of "+path))
	}
	time.Sleep(5 * time.Second)
	return c
}

func TestLibraryServesOnlyItsPublishedFilesByExactName(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newLibrarySite(t, "wiki.example/docs/")
		for _, n := range []*Node{c.Node(1), c.Node(2)} {
			for _, name := range []string{"stray.txt", "a b.txt"} {
				testkit.OK(t, os.WriteFile(filepath.Join(n.Config.Library.Dir, "site/www", name+".new"), []byte("unpublished"), 0o600))
			}
		}

		for _, strips := range []string{"false", "true"} {
			c.spec.Settings = map[string]string{"door.strip_prefix": strips}
			putWiki(c.Cluster, c.spec)
			c.Settle()

			for path, want := range map[string]string{
				"/": "200 text of www/index.html", "/a%20b.txt": "200 text of www/a b.txt", "/Guide/": "200 text of www/Guide/index.html",
				"/Guide?a": "307 /docs/Guide/?a", "/guide/": "404", "/A%20B.txt": "404", "/bare/": "404", "/bare": "404", "/.env": "404",
				"/%2eenv": "404", "/.git/config": "404", "/../secret.txt": "404", "/..%2fsecret.txt": "404", "/../www2/file": "404",
				"//index.html": "404", "/index.html/": "404", "/stray.txt.new": "404",
			} {
				for _, n := range c.Up() {
					got := c.user(n).Get("/docs" + path)
					if said := fmt.Sprint(got.status, " ", got.location(), got.text); !strings.HasPrefix(said, want) {
						t.Errorf("with door.strip_prefix %s, %s at %s gives %.80q, want %s", strips, path, n.Name, said, want)
					}
				}
			}
			if got := c.user(c.Node(3)).Get("/docs"); got.location() != "/docs/" {
				t.Errorf("with door.strip_prefix %s, the bare prefix gives %v, want a redirect", strips, got)
			}
		}
	})
}

func TestServedFileFollowsItsVersionsAndGrants(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newLibrarySite(t, "wiki.example")
		b, client := c.user(c.Node(3)), c.Node(1).API()
		want := func(when string, got response, status int, text string) {
			t.Helper()
			if got.status != status || !strings.HasPrefix(got.text, text) {
				t.Errorf("%s: %v, want %d %s", when, got, status, text)
			}
		}

		etag := b.Get("/").header.Get("Etag")
		want("unchanged", b.Get("/", "If-None-Match", etag), http.StatusNotModified, "")
		want("a range", b.Get("/", "Range", "bytes=5-6"), http.StatusPartialContent, "of")
		for _, size := range []int{1, 60 << 10, 200 << 10} {
			want("a POST", b.Post("/", strings.Repeat("x", size)), http.StatusMethodNotAllowed, "")
		}

		c.succeeds(c.Node(1).putFile(t.Context(), "site", "www/index.html", "new"))
		c.succeeds(client.ChangeFiles(t.Context(), "site", []api.FileChange{{Path: "www/bare/file", Delete: true}}, nil))
		c.Settle()
		want("changed", b.Get("/", "If-None-Match", etag), http.StatusOK, "new")
		want("deleted", b.Get("/bare/file"), http.StatusNotFound, "")

		grant := api.GrantSpec{Application: "wiki", Path: "/Guide/*", To: []string{"anyone"}}
		c.succeeds(client.PutGrant(t.Context(), "guide", grant, api.Widen(api.WidenAllow)))
		c.Settle()
		want("granted", b.Get("/Guide/"), http.StatusOK, "text of")
		want("not granted", b.Get("/a%20b.txt"), http.StatusForbidden, "")

		time.Sleep(2 * time.Minute) // Some checks of engines warn only if they fail twice.
		if got := c.Node(1).statusWarnings(); strings.Contains(got, "engine") {
			t.Errorf("the status warns: %s", got)
		}
		if c.Node(1).Agent.View().TakesSeats("wiki") {
			t.Error("the files take seats")
		}
	})
}

func TestLibraryIsServedWhereverItsReplicasAre(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newLibrarySite(t, "wiki.example")
		users := []browser{c.user(c.Node(3)), c.user(c.Node(3)), c.user(c.Node(3)), c.user(c.Node(3))}
		wantServed := func(when string) {
			t.Helper()
			for _, b := range users {
				if got := b.Get("/"); got.status != http.StatusOK {
					t.Errorf("%s, a user got %v", when, got)
				}
			}
		}

		wantServed("at first")
		for _, n := range []*Node{c.Node(1), c.Node(2)} {
			n.Stop()
			wantServed("without " + n.Name)
			n.Start()
			wantServed("while " + n.Name + " starts")
			n.WaitReady()
			time.Sleep(5 * time.Second)
		}

		c.succeeds(c.Node(1).API().PutLibrary(t.Context(), "site", api.LibrarySpec{}))
		awaitEngines(c.Cluster, "n1/wiki cluster library:site/www healthy", "n2/wiki cluster library:site/www healthy",
			"n3/wiki cluster library:site/www healthy")
	})
}

// siteSafeguards returns the cases for any host, for a library as an engine, and for door.engine_prefix.
func siteSafeguards() map[string]safeguardCase {
	files := func(name, host, url, more string) string {
		return fmt.Sprintf(`PUT /v1/applications/%s {"hosts": [%q], "engine_urls": [%q], "settings": {%s}%s}`, name, host, url, byProxy, more)
	}
	docs := func(url string) string { return files("docs", "docs.internal", url, "") }
	below := func(name, prefix string) string {
		return serverAs(name, loopbackServer, byProxy+`, "door.engine_prefix": "`+prefix+`"`)
	}
	other := func(host string) string {
		return fmt.Sprintf(`PUT /v1/applications/a {"hosts": [%q], "engines": ["a"]}`, host)
	}
	at := func(name, hosts, more string) string {
		return fmt.Sprintf(`PUT /v1/applications/%s?accept=engine_unreachable {"hosts": [%s], "engine_urls": [%q], "settings": {%s%s}}`,
			name, hosts, loopbackServer, byProxy, more)
	}
	const strips = `, "door.strip_prefix": "true"`
	const freeEngine = `PUT /v1/applications/wiki {"hosts": ["wiki.internal"], "engines": ["other"]}`

	library := []string{"PUT /v1/libraries/site {}"}
	served := append(slices.Clip(library), docs("library:site"))
	reserved := append(slices.Clip(library), files("pay", "pay.internal", "library:site/pay", ""), givenReserved[1])
	confined := []string{below("pay", "/pay/"), givenReserved[1]}
	desk := []string{at("pay", `"bi.internal/pay/"`, ""), givenReserved[1]}
	authors := []string{
		`PUT /v1/libraries/site {"mode": "folder"}`, `PUT /v1/settings/sign_in.roles {"value": "group:web=author,group:ops=operator"}`,
		`POST /v1/tokens {"name": "ci", "role": "author", "documents": ["site/www/*"]}`,
		`POST /v1/tokens {"name": "other", "role": "author", "documents": ["site/pay/*"]}`,
	}

	return map[string]safeguardCase{
		"* would hide the default":    {[]string{freeEngine}, other("*"), conflicts, "engines builtin"},
		"* has only a path beside it": {[]string{freeEngine}, other("*/a/"), passesSilently, ""},
		"* has nothing to hide":       {nil, other("*"), passesSilently, ""},

		"a library is served":       {library, docs("library:site"), asksAlways, "write there: administrators; it shares its host with nothing"},
		"it has authors":            {authors, docs("library:site/www"), asksAlways, "folder on a node, group:web, token ci;"},
		"it shares a host":          {library, files("docs", "wiki.internal/d/", "library:site", ""), asksAlways, ": application wiki"},
		"it gets a neighbor":        {served, other("docs.internal/a/"), asksAlways, "application a"},
		"it gets another folder":    {served, docs("library:site/www"), asksAlways, "every file in site/www/"},
		"it stays the same":         {served, files("docs", "docs.internal", "library:site", `, "maintenance": "Soon"`), passesSilently, ""},
		"it is missing":             {nil, docs("library:site"), refuses, "there is no library site"},
		"it has the apps":           {givenAppData, docs("library:apps/guests"), refuses, "usher manages library apps"},
		"it has their data":         {givenAppData, docs("library:app-data"), refuses, "usher manages library app-data"},
		"it has the logs":           {nil, docs("library:usher-logs"), refuses, "usher manages library usher-logs"},
		"its folder is hidden":      {library, docs("library:site/.usher"), refuses, "is hidden"},
		"its folder climbs":         {library, docs("library:site/../apps"), refuses, "write library:NAME"},
		"it takes seats":            {library, files("docs", "docs.internal", "library:site", `, "seats": true`), refuses, "no license seats"},
		"it is removed":             {served, "DELETE /v1/libraries/site", conflicts, "application docs serves its files"},
		"it has a protected folder": {reserved, docs("library:site"), needsWiden, "to users whom application pay refuses"},
		"that folder is beside it":  {reserved, docs("library:site/www"), asksAlways, "every file in site/www/"},

		"a host has separate prefixes":  {desk, at("docs", `"bi.internal/docs/"`, ""), passesSilently, ""},
		"the other has the host's root": {desk, at("docs", `"bi.internal"`, ""), passesSilently, ""},
		"the other strips its prefix":   {desk, at("docs", `"bi.internal/docs/"`, strips), needsWiden, "whom application pay refuses"},
		"the other has a second host":   {desk, at("docs", `"bi.internal", "b2.internal"`, ""), needsWiden, "whom application pay refuses"},
		"the prefixes differ in case":   {desk, at("docs", `"bi.internal/Pay/"`, ""), needsWiden, "whom application pay refuses"},
		"a prefix opens part of a host": {givenReserved, at("docs", `"pay.internal/docs/"`, ""), needsWiden, ""},

		"a server has separate prefixes": {confined, below("docs", "/docs"), passesSilently, ""},
		"one prefix is within another":   {confined, below("docs", "/Pay/2026"), needsWiden, "to users whom application pay refuses"},
	}
}

func TestConsoleSetsUpWhatOtherProxiesHave(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ada")
		n := c.Node(1)
		c.succeeds(n.API().PutLibrary(t.Context(), "site", api.LibrarySpec{}))

		// submit sends a form, and again with what the response asks to confirm.
		shownCautions := regexp.MustCompile(`name="shown" value="([^"]*)"`)
		submit := func(path string, form url.Values) (question string) {
			question = c.consolePage(path, form)
			if shown := shownCautions.FindStringSubmatch(question); shown != nil {
				form.Set("shown", shown[1])
				form.Set(string(api.CodeNeedsConsent), "on")
				c.consolePage(path, form)
			}
			return question
		}

		question := submit("new-application", url.Values{"name": {"docs"}, "hosts": {"*/docs/"}, "urls": {"library:site"}, "https": {"on"}})
		docs := n.Agent.View().Application("docs")
		if name, _ := docs.Library(); name != "site" || !docs.HasAnyHost() || !strings.Contains(question, "can write there: administrators") {
			t.Errorf("the application is %+v, after the page %s", docs, question)
		}

		cert, _ := testkit.Certificate(t, time.Now().Add(time.Hour), "server")
		text := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Certificate[0]}))
		etag := func() []string {
			a, err := n.API().Application(t.Context(), "wiki")
			testkit.OK(t, err)
			return []string{a.Etag}
		}
		submit("applications/wiki/settings", url.Values{"etag": etag(), "door.engine_prefix": {"/w/"}})
		submit("applications/wiki/edit", url.Values{
			"etag": etag(), "hosts": {"wiki.example"}, "engines": {"wiki"}, "https": {"on"}, "trusted": {text},
		})

		v := n.Agent.View()
		shown := html.UnescapeString(c.consolePage("applications/wiki/edit", nil))
		if got := v.EnginePrefix(v.Application("wiki")); got != "/w" || !strings.Contains(shown, text) {
			t.Errorf("the engine's prefix is %q, and the form is %s; want /w and the certificate", got, shown)
		}
	})
}

func TestGrantsProtectAServedFileUnderEachOfItsAddresses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newLibrarySite(t, "wiki.example")
		ctx, client, widen := t.Context(), c.Node(1).API(), api.Widen(api.WidenAllow)
		protect := func(application string) {
			c.succeeds(client.PutGrant(ctx, application, api.GrantSpec{Application: application, Document: "*", To: []string{"anyone"}}, widen))
			index := api.GrantSpec{Application: application, Path: "/Guide/index.html", To: []string{"user:ada"}}
			c.succeeds(client.PutGrant(ctx, application+"-index", index, widen))
			c.Settle()
		}

		protect("wiki")
		for path, want := range map[string]int{"/": http.StatusOK, "/Guide/": http.StatusForbidden, "/Guide/index.html": http.StatusForbidden} {
			if got := c.user(c.Node(3)).Get(path); got.status != want {
				t.Errorf("%s gives %v, want %d", path, got, want)
			}
		}

		serve := func(url string) string {
			spec := c.spec
			spec.Hosts, spec.EngineURLs = []string{"other.example"}, []string{url}
			return said(must(client.PutApplication(ctx, "other", spec, widen)).Meta)
		}
		expectText(t, "a misspelled folder", serve("library:site/WWW"), "there is no file in site/WWW/")
		expectText(t, "the right one", serve("library:site/www2"), "!there is no file")

		serve("library:site")
		protect("other")
		expectText(t, "the same grants one folder higher", warningTexts(c.Cluster, api.WarnGrantsBypassed), "application other opens")
	})
}

func TestServedFileHasOnlyTheNameThatItsWriterChose(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newLibrarySite(t, "wiki.example")
		get := func(name string) response { return c.user(c.Node(3)).Get((&url.URL{Path: "/" + name}).EscapedPath()) }

		uploaded := []string{"10:30.csv", "Why?.pdf", "aux.html", "Acme Inc./index.html", "con/pay.txt", "cafe\u0301/a:b", "app/.env:prod"}
		for _, name := range uploaded {
			c.succeeds(c.Node(1).putFile(t.Context(), "site", "www/"+name, "text of "+name))
		}

		// A writable folder keeps decomposed accents, which it stores escaped.
		const decomposed = "re\u0301sume\u0301.txt"
		c.succeeds(c.Node(1).putFile(t.Context(), "site", folder.EscapeIn("www", decomposed), "text of "+decomposed))
		time.Sleep(5 * time.Second)

		for _, name := range append(uploaded, decomposed, "caf\u00e9/a:b") {
			got, want := get(name), "text of "+norm.NFC.String(name)
			if isServed := norm.NFC.String(got.text) == want; isServed == static.IsHidden(name) {
				t.Errorf("%q gives %v", name, got)
			}
		}

		for _, name := range uploaded {
			stored := strings.TrimPrefix(library.PathOf("site", "www/"+name), "www/")
			if got := get(stored); got.status != http.StatusNotFound {
				t.Errorf("the stored name %s gives %v, want 404", stored, got)
			}
		}
	})
}

func TestPageForMissingFilesGoesToThoseWhoMayReadIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newLibrarySite(t, "wiki.example/docs/")
		ctx, client, widen := t.Context(), c.Node(1).API(), api.Widen(api.WidenAllow)
		c.succeeds(c.Node(1).putFile(ctx, "site", "www/404.html", "our own page"))
		time.Sleep(5 * time.Second)

		want := func(when string, wantsPage bool) {
			t.Helper()
			c.Settle()
			for _, n := range c.Up() {
				b := c.user(n)
				b.Get("/docs/Guide/") // With a session, a request may take the fast path.

				for _, got := range []response{b.Get("/docs/Guide/x"), c.user(n).Get("/docs/Guide/x", fsm.HeaderMayRead404, "1")} {
					if got.status != http.StatusNotFound || (got.text == "our own page") != wantsPage {
						t.Errorf("%s, a missing file at %s gives %v", when, n.Name, got)
					}
				}
			}
		}
		open := func(name, path string) {
			c.succeeds(client.PutGrant(ctx, name, api.GrantSpec{Application: "wiki", Path: path, To: []string{"anyone"}}, widen))
		}

		want("without grants", true)
		open("guide", "/docs/Guide/*")
		want("with a grant for another folder", false)
		open("page", "/docs/404.html")
		want("with a grant for the page", true)
	})
}

func TestConsoleShowsFilesUnderTheirChosenNames(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ada")
		n := c.Node(1)
		c.succeeds(n.API().PutLibrary(t.Context(), "site", api.LibrarySpec{}))
		time.Sleep(5 * time.Second)
		c.succeeds(n.putFile(t.Context(), "site", "aux/Minutes 10:30.txt", "text"))

		stored := library.PathOf("site", "aux/Minutes 10:30.txt")
		for page, want := range map[string]string{
			"libraries/site": ">aux/<",
			"libraries/site?folder=" + url.QueryEscape(path.Dir(stored)): ">Minutes 10:30.txt<",
			"libraries/site?search=10:30":                                ">aux/Minutes 10:30.txt<",
			"libraries/site/files/" + url.PathEscape(stored):             ">Minutes 10:30.txt<",
			"libraries/site/files/" + url.PathEscape(stored) + "/delete": "Delete aux/Minutes 10:30.txt?",
		} {
			if got := c.consolePage(page, nil); !strings.Contains(got, want) {
				t.Errorf("%s lacks %s: %s", page, want, got)
			}
		}
	})
}

func TestLibraryCanHaveTheWellKnownPrefix(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newLibrarySite(t, "wiki.example/.well-known/")
		if got := c.user(c.Node(3)).Get("/.well-known/a%20b.txt"); got.text != "text of www/a b.txt" {
			t.Errorf("a file gives %v", got)
		}
	})
}
