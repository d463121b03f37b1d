package clustertest

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// layout describes the addresses of the application wiki. The test's model of them shares no code with the door.
type layout struct {
	prefix    string // such as /sub
	strip     bool
	documents string // door.document_patterns
	ownHost   bool   // the document sales is also at sales.example
	apps      bool   // the documents are deployed apps
}

func randomLayout(r *rand.Rand, seed int) layout {
	l := layout{documents: []string{"/doc/{document}", "/{document}", "?doc={document}", ""}[seed%4]}
	if seed/4%3 > 0 {
		l.prefix = "/sub"
		l.strip = seed/4%3 == 2
	}
	if l.documents == "/{document}" {
		l.apps = l.prefix == "" || l.strip
		l.ownHost = l.apps && r.IntN(4) > 0
	}
	return l
}

// mount returns the prefix that the engine sees.
func (l layout) mount() string {
	if l.strip {
		return ""
	}
	return l.prefix
}

// wikiPage is an address as a browser requests it, with the path and the document that it has for the engine.
type wikiPage struct{ url, path, document string }

func (l layout) pages() (all []wikiPage) {
	add := func(path, query, document string) {
		all = append(all, wikiPage{"https://wiki.example" + l.prefix + path + query, l.mount() + path, document})
		if rest, is := strings.CutPrefix(path, "/sales/"); is && l.ownHost {
			all = append(all, wikiPage{"https://sales.example/" + rest, path, document})
		}
	}
	documents := []string{"sales", "stock", "plan"}

	if l.documents != "/{document}" {
		paths := []string{"/style.css", "/doc", "/index.php", "/partners/a", "/partners/old/a", "/partners/x/old/a", "/x/old/a", "/hook"}
		for _, path := range paths {
			add(path, "", "")
			for _, document := range documents {
				if l.documents == "?doc={document}" {
					add(path, "?doc="+document, document)
				}
			}
		}
		add("/index.php", "?title=Salaries", "")
	}
	if !l.apps { // The start page of the apps is the door's portal.
		add("/", "", "")
	}

	for _, document := range documents {
		for _, page := range []string{"/", "/a", "/admin/a", "/old/a", "/admin/old/a"} {
			switch {
			case l.documents == "/{document}":
				add("/"+document+page, "", document)
			case l.documents == "/doc/{document}":
				add("/doc/"+document+page, "", document)
			}
		}
	}
	return all
}

// paths returns the patterns that an operator might write, including those from an address bar.
func (l layout) paths() []string {
	paths := []string{"/partners/*", "/partners/old/*", "/hook", "/*/old/*", "/*"}
	switch l.documents {
	case "/{document}":
		paths = []string{"/sales/*", "/sales/admin/*", "/plan/admin/*", "/*/old/*", "/*"}
	case "/doc/{document}":
		paths = append(paths, "/doc/*", "/doc/sales/admin/*")
	}

	var all []string
	for _, path := range paths {
		all = append(all, l.mount()+path, l.mount()+path)
	}
	all = append(all, l.prefix+paths[0], l.prefix+paths[1], paths[0], l.prefix+"/index.php?title=Salaries", l.prefix+"/#/payroll/*")
	all = append(all, l.mount()+"/index.php?*")
	if l.ownHost {
		all = append(all, "/admin/*", "/admin/*")
	}
	return all
}

func (c *teamCluster) setLayout(l layout, access string) {
	settings := []string{
		"door.https", "true", "door.document_patterns", l.documents, "door.strip_prefix", fmt.Sprint(l.strip), "sign_in.access", access,
	}
	if l.apps {
		settings = append(settings, "engine.health_probe", fsm.AppsProbe, "portal.enabled", "true", "portal.at_root", "true")
	}
	if l.ownHost {
		settings = append(settings, "door.document_hosts", "sales.example=sales")
	}

	host := "wiki.example"
	if l.prefix != "" {
		host += l.prefix + "/"
	}
	c.putSite("wiki", host, settings...)
}

// deployApps stores the files of some apps, without starting them.
func (c *teamCluster) deployApps(names ...string) {
	client, ctx := c.Node(1).API(), c.T.Context()
	c.withLibrary(api.AppsLibrary)
	for _, name := range names {
		up, err := client.Upload(ctx, api.AppsLibrary, strings.NewReader("x"), 1)
		testkit.OK(c.T, err)
		c.succeeds(client.DeployApp(ctx, name, []api.FileChange{{Path: "index.html", Content: up.Content, Size: up.Size}}, nil))
	}
}

type wikiRequest struct {
	user string
	wikiPage
}

// admissions requests every page as every user, and returns which requests the door admits.
func (c *teamCluster) admissions(l layout) map[wikiRequest]bool {
	c.Settle()
	out := map[wikiRequest]bool{}
	for user, v := range c.users {
		for _, page := range l.pages() {
			status, _, _ := strings.Cut(v.visit(page.url, nil, "User-Agent", "uptime"), " ")
			isRefusal := status == "403" || user == "" && status[0] == '3'
			if status != "200" && !isRefusal {
				c.T.Fatalf("%+v: %q gets %s at %s, want the page or a refusal", l, user, status, page.url)
			}
			out[wikiRequest{user, page}] = !isRefusal
		}
	}
	return out
}

// claim is one statement of a summary.
type claim struct {
	document, path, entry, also string
	admits                      bool
}

func claimsOf(summary []api.AccessChange) (all []claim) {
	for _, change := range summary {
		for _, entry := range change.Admits {
			all = append(all, claim{change.Document, change.Path, entry, change.Also, true})
		}
		for _, entry := range change.Refuses {
			all = append(all, claim{change.Document, change.Path, entry, change.Also, false})
		}
	}
	return all
}

// isAbout reports whether a claim includes the user and the page of a request.
func (c *teamCluster) isAbout(k claim, r wikiRequest) bool {
	inDocuments := k.document == "*" || r.document != "" && glob.Matches(k.document, r.document)
	inPaths := glob.Matches(k.path, r.path) || k.path == r.path+"/*"
	isUnnamed := k.document+k.path == "" && r.document == ""

	isUser := c.includes(api.Audience{To: []string{k.entry}, Also: [][]string{{cmp.Or(k.also, "anyone")}}}, r.user)
	if k.entry == "anyone" { // Accounts have their own entry.
		isUser = r.user == ""
	}
	if k.document != "" && k.path != "" {
		return isUser && inDocuments && inPaths
	}
	return isUser && (inDocuments || inPaths || isUnnamed)
}

// changeGrant adds, changes or removes one of the wiki's grants, and returns what it has done and the summary that commands print.
func (c *teamCluster) changeGrant(r *rand.Rand, l layout) (string, []api.AccessChange) {
	client, ctx, widen := c.Node(1).API(), c.T.Context(), api.Widen(api.WidenAllow)
	pick := func(all ...string) string { return all[r.IntN(len(all))] }
	name := pick("a", "b", "c", "d", "e")
	old, err := client.Grant(ctx, name)
	if err == nil && r.IntN(3) == 0 {
		testkit.OK(c.T, client.RemoveGrant(ctx, name, widen))
		return fmt.Sprintf("removing %+v", old.GrantSpec), old.IfRemoved
	}

	spec := api.GrantSpec{Application: "wiki", Document: pick("*", "sales", "s*", "", "", "", "")}
	if spec.Document == "" {
		spec.Path = pick(l.paths()...)
		spec.Reach = pick("", "path", "application")
	}
	for range 1 + r.IntN(2) {
		spec.To = append(spec.To, pick("anyone", "signed-in", "user:ada", "user:cy", "group:staff", "group:staff", "group:partners"))
	}
	g, err := client.PutGrant(ctx, name, spec, widen)
	testkit.OK(c.T, err)
	return fmt.Sprintf("changing %+v to %+v", old.GrantSpec, g.GrantSpec), g.Changes
}

// checkSummary compares a summary with the door's decisions in both directions, and counts the requests that have changed.
func (c *teamCluster) checkSummary(what string, summary []api.AccessChange, before, after map[wikiRequest]bool, counts map[bool]int) {
	claims, proven := claimsOf(summary), map[claim]bool{}
	for request, admitted := range after {
		if admitted == before[request] {
			continue
		}
		counts[admitted]++

		named := slices.DeleteFunc(slices.Clone(claims), func(k claim) bool { return k.admits != admitted || !c.isAbout(k, request) })
		if len(named) == 0 {
			c.T.Errorf("%s, %+v is admitted: %v; want that in the summary %+v", what, request, admitted, summary)
		}
		for _, k := range named {
			proven[k] = true
		}
	}

	for _, k := range claims {
		isForLaterApp := k.admits && k.path == "/admin/*" // No app admin is deployed yet.
		if !proven[k] && !isForLaterApp {
			c.T.Errorf("%s, the summary claims %+v; want a request for which that is true", what, k)
		}
	}
}

func TestSummaryOfAGrantNamesEveryoneAffectedAndClaimsNothingElse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ada", "ben", "cy", "dan", "eve", "fay")
		c.setGroups("ada", "staff")
		c.setGroups("ben", "partners")
		c.setGroups("dan", "staff")
		c.setGroups("eve", "staff", "partners")
		c.deployApps("sales", "stock", "plan")

		c.setLayout(layout{documents: "/{document}", ownHost: true}, "signed-in")
		transport := c.users[""].Transport.(*http.Transport) // All users share it.
		transport.DisableKeepAlives = false
		defer transport.CloseIdleConnections()
		for _, v := range c.users {
			v.follow("https://sales.example/", nil)
		}

		counts := map[bool]int{}
		for seed := range testtier.Size(12, 120) {
			r := rand.New(rand.NewPCG(uint64(seed), 1))
			l := randomLayout(r, seed)
			for _, g := range c.Node(1).Agent.View().Grants() {
				testkit.OK(t, c.Node(1).API().RemoveGrant(t.Context(), g.Name, api.Widen(api.WidenAllow)))
			}
			c.setLayout(l, []string{"open", "signed-in"}[r.IntN(2)])

			before := c.admissions(l)
			for range 10 {
				what, summary := c.changeGrant(r, l)
				after := c.admissions(l)
				c.checkSummary(fmt.Sprintf("seed %d, %+v: after %s", seed, l, what), summary, before, after, counts)
				before = after
			}
		}
		if min(counts[true], counts[false]) < 500 {
			t.Errorf("%d requests were newly admitted and %d newly refused, want at least 500 of each", counts[true], counts[false])
		}
	})
}
