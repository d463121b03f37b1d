package clustertest

import (
	"encoding/json"
	"fmt"
	"html"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/presets"
)

// appsCluster has engines with 200 apps on n1 and n2. The first 40 apps are running. Tests use the door and API of n3, which has no engine.
type appsCluster struct {
	accessCluster
	broken  atomic.Bool // the new version of app-7 fails on n2
	reloads atomic.Int64
}

func withAppsCluster(t *testing.T, test func(*testing.T, *appsCluster)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := new(appsCluster)
		s.Cluster = New(t, 3, func(n *Node) {
			n.Config.API.Listen = n.Host.IP() + ":14748"
			if n.Config.Engines = []string{"none"}; n.Name != "n3" {
				n.Config.Engines = []string{"apps=http://" + n.Host.IP() + ":9000"}
				listen(t, n, n.Host.IP()+":9000", s.engine(n.Name))
			}
		})
		s.api = s.Node(3).API()
		s.succeeds(s.api.ImportSettings(t.Context(), api.Settings{
			Settings: accessSettings("session.idle_timeout", "1h", "portal.enabled", "true"),
		}))
		s.succeeds(s.api.PutApplication(t.Context(), "apps", api.ApplicationSpec{
			Hosts: []string{"apps.example", "bi.example/apps/"}, Engines: []string{"apps"}, Settings: presets.All()["apps"],
		}))
		s.Settle()
		s.Eventually(time.Minute, "both lists", func() bool {
			d, _ := s.api.Document(t.Context(), "apps:app-1")
			return d.Processes == 2
		})
		test(t, s)
	})
}

func (s *appsCluster) engine(node string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		report, list, log := engine.Report{Version: 1, LoadPermille: new(int)}, engine.DocumentList{}, engine.DocumentLog{}
		for i := range 200 {
			list.Documents = append(list.Documents, engine.ListedDocument{
				Key: fmt.Sprint("app-", i), Title: fmt.Sprint("<App> ", i), Version: "v1",
			})
		}
		for _, d := range list.Documents[:40] {
			report.Documents = append(report.Documents, engine.DocumentReport{Key: d.Key, Bytes: 100, Processes: 1, Users: 3})
		}
		if node == "n1" {
			// Gossip carries only an engine's largest documents. The extra byte puts app-9 into the gossip of n1, but not of n2.
			report.Documents[9].Bytes++
		} else if s.broken.Load() {
			list.Documents[7].Error = "no module polars"
		}
		report.ListTag = fmt.Sprint(list.Hash())
		for i := range int64(3) {
			if r.FormValue("document") == "app-7" {
				log.Lines = append(log.Lines, engine.LogLine{Time: time.Unix(i, 0), Text: fmt.Sprint("\x1b[31mline ", i)})
			}
		}
		w.Header().Set("Content-Type", "application/json")
		call := strings.TrimPrefix(r.URL.Path, engine.DefaultPrefix)
		switch call {
		case "reload":
			s.reloads.Add(1)
			w.WriteHeader(http.StatusNoContent)
		case "/app-7/starting":
			w.WriteHeader(http.StatusServiceUnavailable)
		case "/app-7/crash":
			panic(http.ErrAbortHandler)
		case "/app-7/hang":
			<-r.Context().Done()
		}
		_ = json.NewEncoder(w).Encode(map[string]any{"load": report, "documents": list, "log": log}[call])
	}
}

// visit requests a page in a new browser.
func (s *appsCluster) visit(address, user string) (status int, header http.Header, body string) {
	host, path, _ := strings.Cut(address, "/")
	r := s.namedUser(user).At(s.Node(3)).OnHost(host).Navigate("/" + path)
	testkit.OK(s.T, r.err)
	return r.status, r.header, r.text
}

// entries returns the titles in a portal and where they lead.
func (s *appsCluster) entries(portal, user string) string {
	var out []string
	_, _, page := s.visit(portal+"?all=1", user)
	for _, m := range regexp.MustCompile(`<h3><a href="([^"]+)"[^>]*>([^<]*)`).FindAllStringSubmatch(page, -1) {
		_, header, _ := s.visit(portal+m[1], user)
		out = append(out, html.UnescapeString(m[2])+" "+header.Get("Location"))
	}
	return strings.Join(out, ", ")
}

func TestPortalListsEveryApplicationOpenToTheUser(t *testing.T) {
	withAppsCluster(t, func(t *testing.T, s *appsCluster) {
		ctx := t.Context()
		for name, a := range map[string][]string{
			"shiny": {"shiny.example", "door.document_patterns", ""}, "wiki": {"bi.example/wiki/", "site.title", "Wiki"},
			"wildcard": {"*.dev.example"}, "hidden": {"a.example"}, "off": {"b.example", "portal.enabled", "false"},
			"inside": {"c.example", "door.allow_networks", "192.0.2.0/24"}, "others": {"d.example", "user.header", "X-Partner"},
		} {
			testkit.OK(t, editApplication(name, a[0], name, a[1:]...)(ctx, s.api))
		}
		for key, e := range map[string]api.CatalogueSpec{
			"shiny:main": {Title: "Forecast"}, "hidden:": {Hidden: true}, "wiki:help": {}, "wiki:pay": {}, "apps:app-199": {Category: "A"},
		} {
			s.succeeds(s.api.PutCatalogueEntry(ctx, key, api.CatalogueChange{CatalogueSpec: e}))
		}
		ada := []string{"user:ada"}
		for i, g := range []api.GrantSpec{
			{Application: "apps", Document: "app-199", To: ada}, {Application: "others", Document: "*", To: ada},
			{Application: "wiki", Document: "*", To: ada}, {Application: "wiki", Path: "/wiki/doc/pay", To: []string{"user:eve"}},
		} {
			s.succeeds(s.api.PutGrant(ctx, fmt.Sprint("g", i), g))
		}
		s.Settle()

		// Each portal lists what its user may open, with links that work from its host.
		const atBI = "Forecast //shiny.example/, Wiki /wiki/, <App> 199 /apps/app-199/, help /wiki/doc/help"
		for _, c := range [][3]string{
			{"apps.example:8443/usher/", "ada",
				"Forecast //shiny.example:8443/, Wiki //bi.example:8443/wiki/, <App> 199 /app-199/, help //bi.example:8443/wiki/doc/help"},
			{"bi.example/usher/", "ada", atBI}, {"bi.example/wiki/usher/", "ada", atBI}, {"bi.example/apps/usher/", "ada", atBI},
			{"apps.example/usher/", "ben", "Forecast //shiny.example/"}, {"apps.example/usher/", "", ""},
			{"x.dev.example/usher/", "ben", "Forecast //shiny.example/, wildcard /"},
		} {
			if got := s.entries(c[0], c[1]); got != c[2] {
				t.Errorf("%s for %q:\n got %s\nwant %s", c[0], c[1], got, c[2])
			}
		}
		for from, to := range map[string]string{
			"apps.example/": "/usher/", "bi.example/apps/": "/apps/usher/", "bi.example/wiki/": "",
			"apps.example/usher/": "//shiny.example/", "apps.example/usher/open?document=" + url.QueryEscape("apps:app-199"): "./",
		} {
			if _, header, _ := s.visit(from, "ben"); header.Get("Location") != to {
				t.Errorf("%s leads to %q, want %q", from, header.Get("Location"), to)
			}
		}

		// Sessions and refusals name their application.
		s.visit("apps.example/app-199/", "ada")
		_, _, page := s.visit("shiny.example/usher/sessions", "ada")
		if !strings.Contains(page, "; 199") || strings.Contains(page, "license") {
			t.Errorf("the list of sessions at another application: want app 199 and no license in\n%s", page)
		}
		for name, want := range map[string]int{"apps": 1, "wiki": 0} {
			if l, err := s.api.Sessions(ctx, api.SessionFilter{Application: name}); err != nil || len(l.Items) != want || l.Missing != nil {
				t.Errorf("sessions of %s: %+v, %v; want %d", name, l, err, want)
			}
		}
		if _, _, page := s.visit("bi.example/apps/app-1/", "ada"); !strings.Contains(page, "“apps”") ||
			!strings.Contains(page, "/apps/usher/") {
			t.Errorf("the denial: want the application's name and a link to its portal in\n%s", page)
		}
		if l, err := s.api.TurnedAway(ctx); err != nil || !slices.ContainsFunc(l.Items, func(a api.TurnedAway) bool {
			return a.Application == "apps" && strings.HasPrefix(a.Reason, "No grant")
		}) {
			t.Errorf("TurnedAway() = %+v, %v; want a user of apps without a grant", l, err)
		}
		want := api.ApplicationStatus{
			Name: "apps", URL: "http://apps.example:8080/", Access: "granted", Engines: 2, Healthy: 2, Sessions: 1,
		}
		s.Eventually(time.Minute, "the status", func() bool { l, _ := s.api.ApplicationStatus(ctx); return slices.Contains(l.Items, want) })
	})
}

func TestDocumentsListedByEnginesHaveStatusReloadsAndLogs(t *testing.T) {
	withAppsCluster(t, func(t *testing.T, s *appsCluster) {
		ctx := t.Context()

		// The engines' lists are merged.
		l, err := api.All(ctx, s.api.Documents)
		if err != nil || len(l.Items) != 200 {
			t.Fatalf("Documents() returned %d, %v; want 200", len(l.Items), err)
		}
		for key, want := range map[string]string{"apps:app-8": "2 2 6 200 [v1]", "apps:app-199": "0 0 0 0 [v1]"} {
			if d, err := s.api.Document(ctx, key); fmt.Sprint(len(d.Engines), d.Processes, d.Users, d.Bytes, d.Versions) != want {
				t.Errorf("Document() = %+v, %v; want %s", d, err, want)
			}
		}
		set(t, s.Node(1), "user.source", "none")
		s.Settle()
		if l, err := s.api.Warnings(ctx); err != nil || len(l.Items) > 0 {
			t.Errorf("the warnings of the preset without sign-in: %+v, %v; want none", l.Items, err)
		}

		// A document that fails on one node raises a warning while it lasts.
		for _, broken := range []bool{true, false} {
			s.broken.Store(broken)
			s.Eventually(10*time.Second, "the warning follows", func() bool {
				l, err := s.api.Warnings(ctx)
				return err == nil && broken == slices.ContainsFunc(l.Items, func(w api.Warning) bool {
					return w.ID == "document_failed/apps:app-7" && strings.HasSuffix(w.Text, "n2: no module polars")
				})
			})
		}

		// A task reloads a document on both engines.
		s.succeeds(s.api.PutTask(ctx, "fresh", api.TaskSpec{
			Document: "app-9", Engine: "apps", Spread: "in-turn", Every: api.Duration(time.Minute),
		}))
		s.Eventually(2*time.Minute, "a reload", func() bool { return s.reloads.Load() > 0 })
		s.Eventually(10*time.Second, "a reload on the other engine", func() bool { return s.reloads.Load() == 2 })

		// The engines' logs are merged, and an unreachable node is named.
		log := func(key, want string) {
			t.Helper()
			l, err := s.api.DocumentLog(ctx, key, api.Page(3, ""))
			got := problemCode(err)
			for _, line := range l.Items {
				got += line.Node.Name + " " + line.Text + ";"
			}
			for _, n := range l.Missing {
				got += "without " + n.Name
			}
			if got != want {
				t.Errorf("log of %s: %q, want %q", key, got, want)
			}
		}
		log("apps:app-7", "n2 line 1;n1 line 2;n2 line 2;")
		log("apps:app-199", "")
		log("app-7", string(api.CodeNotFound))
		s.checkScope(t)
		s.Node(2).Crash()
		log("apps:app-7", "n1 line 0;n1 line 1;n1 line 2;without n2")
	})
}

// checkScope checks that a token for one idle app sees only that app.
func (s *appsCluster) checkScope(t *testing.T) {
	t.Helper()
	token, err := s.api.CreateToken(t.Context(), api.TokenSpec{Name: "author", Role: "operator", Documents: []string{"apps:app-199"}})
	testkit.OK(t, err)
	s.Settle()
	author, err := api.NewClient(api.ClientConfig{
		Address: "http://" + s.Node(3).Config.API.Listen, Dial: s.User.DialContext, Token: token.Secret,
	})
	testkit.OK(t, err)
	defer author.Close()
	if l, err := author.Documents(t.Context()); len(l.Items) != 1 {
		t.Errorf("a scoped token sees %d documents (%v), want 1", len(l.Items), err)
	}
	s.succeeds(author.DocumentLog(t.Context(), "apps:app-199"))
	if l, err := author.DocumentLog(t.Context(), "apps:app-7"); err == nil {
		t.Errorf("a scoped token read the log %v of another app, want an error", l.Items)
	}
}

func TestBrokenAppAffectsOnlyItsOwnUsers(t *testing.T) {
	withAppsCluster(t, func(t *testing.T, s *appsCluster) {
		set(t, s.Node(1), "door.head_timeout", "20s")
		s.Settle()
		s.visit("apps.example/app-1/", "ada")
		for fault, want := range map[string]int{"starting": 503, "crash": 502, "hang": 504} {
			var users sync.WaitGroup
			for range 20 {
				users.Go(func() {
					if status, _, _ := s.visit("apps.example/app-7/"+fault, "eve"); status != want {
						t.Errorf("%s: status %d, want %d", fault, status, want)
					}
				})
			}
			users.Wait()
			if status, _, page := s.visit("apps.example/app-1/", "ben"); status != http.StatusOK {
				t.Errorf("GET of another app after %s: %s, want 200", fault, page)
			}
		}
		if l, err := s.api.Sessions(t.Context(), api.SessionFilter{User: "ada"}); len(l.Items) != 1 || l.Items[0].Moved != nil {
			t.Errorf("the session in another app: %+v, %v; want one that has not moved", l.Items, err)
		}
	})
}

func TestAppUsersShareOneEngineThenSpread(t *testing.T) {
	withAppsCluster(t, func(t *testing.T, s *appsCluster) {
		users := map[string]int{}
		for i := 1; i <= 30; i++ {
			_, header, _ := s.visit("apps.example/app-199/", fmt.Sprint("user", i))
			if users[header.Get("X-Usher-Node")]++; i == 5 && len(users) != 1 || i == 30 && min(users["n1"], users["n2"]) < 10 {
				t.Errorf("%d users by node: %v, want the first 5 on one node, and of 30 at least 10 on each", i, users)
			}
		}
	})
}
