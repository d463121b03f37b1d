package clustertest

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// teamCluster has the applications wiki and other, an unused default, and local users who sign in at the console's host.
type teamCluster struct {
	*Cluster
	users  map[string]*visitor // "" is anonymous at the applications, and has signed in to the console with a token
	groups map[string][]string
}

func newTeamCluster(t *testing.T, users ...string) *teamCluster {
	listens := func(n *Node) { n.Config.API.Listen = n.Host.IP() + ":14748" }
	c := &teamCluster{Cluster: New(t, 1, twoEngines(t), listens), users: map[string]*visitor{}, groups: map[string][]string{}}
	n, ctx := c.Node(1), t.Context()
	for _, name := range append(users, "") {
		c.users[name] = c.newVisitor(n)
	}
	set(t, n, "api.host", "admin.example")
	c.putSite("wiki", "wiki.example", "door.https", "true")
	c.putSite("other", "other.example", "door.https", "true")
	c.succeeds(n.API().PutProvider(ctx, "own", api.ProviderChange{ProviderSpec: api.ProviderSpec{Kind: "local"}}))
	for _, name := range users {
		c.succeeds(n.API().PutUser(ctx, name, api.UserChange{Password: "a password"}))
	}
	c.succeeds(n.API().UseProvider(ctx, "own", api.ProviderUse{}))
	c.Settle()
	for _, name := range users {
		c.users[name].Transport = c.users[""].Transport // It trusts the latest certificate.
		c.enterPassword(name, "https://wiki.example/")
		c.users[name].follow("https://other.example/", nil)
	}
	c.users[""].visit(atConsole+"/console/enter", url.Values{"token": {strings.TrimPrefix(c.bearer("admin"), "Bearer ")}})
	return c
}

// enterPassword expects that an address asks for the password, and opens after that.
func (c *teamCluster) enterPassword(user, address string) {
	c.T.Helper()
	form, _ := c.users[user].follow(address, nil)
	if !strings.Contains(form, "/sign-in/password") {
		c.T.Fatalf("%s leads %s to %s, want the password form", address, user, form)
	}
	if last, status := c.users[user].follow(form, url.Values{"username": {user}, "password": {"a password"}}); last != address || status != "200" {
		c.T.Fatalf("the password leads to %s with %s, want %s with 200", last, status, address)
	}
}

func (c *teamCluster) setGroups(user string, groups ...string) {
	c.groups[user] = groups
	c.succeeds(c.Node(1).API().PutUser(c.T.Context(), user, api.UserChange{Groups: groups}))
	c.Settle()
}

// consolePage returns a page as an administrator sees it. With a form, it sends a POST.
func (c *teamCluster) consolePage(path string, form url.Values) string {
	req, err := http.NewRequestWithContext(c.T.Context(), http.MethodGet, atConsole+"/console/"+path, strings.NewReader(form.Encode()))
	testkit.OK(c.T, err)
	if form != nil {
		req.Method = http.MethodPost
	}
	req.Header = http.Header{"Content-Type": {"application/x-www-form-urlencoded"}}
	res, err := c.users[""].Do(req)
	testkit.OK(c.T, err)
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	testkit.OK(c.T, err)
	return string(text)
}

// applyGrant stores a grant with a cluster file, which may name a default application that has no engine.
func (c *teamCluster) applyGrant(name string, g api.GrantSpec) {
	file, err := json.Marshal(map[string]any{"grants": map[string]api.GrantSpec{name: g}})
	testkit.OK(c.T, err)
	c.succeeds(c.Node(1).API().ApplyCluster(c.T.Context(), api.ClusterApply{File: file}, api.Widen(api.WidenAllow)))
}

// shuffle replaces the applications' settings, the grants, a rule and the groups. It returns each application's address.
func (c *teamCluster) shuffle(r *rand.Rand) map[string]string {
	client, ctx, widen := c.Node(1).API(), c.T.Context(), api.Widen(api.WidenAllow)
	pick := func(all ...string) string { return all[r.IntN(len(all))] }
	for _, g := range c.Node(1).Agent.View().Grants() {
		testkit.OK(c.T, client.RemoveGrant(ctx, g.Name, widen))
	}
	for i := range r.IntN(12) {
		g := api.GrantSpec{Application: pick("default", "wiki", "wiki", "other", "other"), Document: pick("*", "sales", "s*", "Plan 1", "", "")}
		if g.Document == "" {
			g.Path = pick("/doc/sales", "/doc/*", "/sub/doc/s*", "/doc/Plan 1/*", "/hook")
			g.Reach = pick("path", "application")
		}
		for range 1 + r.IntN(2) {
			g.To = append(g.To, pick("anyone", "signed-in", "user:ada", "user:ben", "group:staff", "group:staff", "group:board", "group:Board"))
		}
		c.applyGrant(fmt.Sprint("g", i), g)
	}
	c.succeeds(client.SetSetting(ctx, "sign_in.access", pick("open", "signed-in", "granted"), widen))
	c.succeeds(client.PutRule(ctx, "r", api.RuleSpec{Resource: pick("wiki:sales", "sales", "sales"), Condition: "user.name == 'ada'"}, widen))
	addresses := map[string]string{}
	for _, name := range []string{"wiki", "other"} {
		addresses[name] = name + ".example" + pick("", "/sub/")
		settings := []string{
			"door.https", "true", "user.source", pick("sign-in", "sign-in", "sign-in", "header", "none"),
			"door.document_patterns", pick("/doc/{document}", "/doc/{document}", ""), "door.strip_prefix", pick("true", "false"),
			"portal.document_address", "/doc/{document}",
		}
		if access := pick("", "open", "signed-in", "granted", "granted", "granted", "granted"); access != "" {
			settings = append(settings, "sign_in.access", access)
		}
		c.putSite(name, addresses[name], settings...)
	}
	for _, user := range []string{"ada", "ben"} {
		c.setGroups(user, strings.Fields(pick("", "staff", "Board", "staff board"))...)
	}
	return addresses
}

// compare requests a document at the door, checks that every report agrees, and returns whether the door has admitted the user.
func (c *teamCluster) compare(seed int, application, address, document, user string) bool {
	client, ctx := c.Node(1).API(), c.T.Context()
	host, _, _ := strings.Cut(address, "/")
	path := strings.TrimSuffix(address[len(host):], "/") + "/doc/" + url.PathEscape(document)
	// A monitor gets no lasting session, which would be exempt from rules.
	response := c.users[user].visit("https://"+host+path, nil, "X-Forwarded-User", user, "User-Agent", "uptime")
	admitted := response == "200"
	check := func(what string, says bool) {
		if says != admitted {
			c.T.Errorf("seed %d: %q at %s%s gets %.3s, but %s says admitted: %v", seed, user, host, path, response, what, says)
		}
	}
	explain := func(host string, q api.RouteQuery) bool {
		r, err := client.ExplainRoute(ctx, q, "", api.AtHost(host))
		testkit.OK(c.T, err)
		return r.Refused == ""
	}
	checkAccess := func(q url.Values) bool {
		q.Set("user", user)
		return strings.Contains(c.consolePage("people/may?"+q.Encode(), nil), " may open ")
	}
	key := application + ":" + document
	check("route explain --document", explain("", api.RouteQuery{Document: key, User: user}))
	check("route explain --path", explain(host, api.RouteQuery{Path: path, User: user}))
	check("Check access", checkAccess(url.Values{"application": {application}, "document": {document}}))
	check("Check access of a key", checkAccess(url.Values{"application": {"wiki"}, "document": {key}}))
	check("Check access of a path", checkAccess(url.Values{"application": {application}, "path": {path}}))
	summary, err := client.Audience(ctx, application, document, "")
	testkit.OK(c.T, err)
	if admitted || !summary.Limited {
		check(fmt.Sprintf("the summary %v", summary), c.includes(summary, user))
	}
	return admitted
}

func (c *teamCluster) includes(a api.Audience, user string) bool {
	own := []string{"anyone"}
	if user != "" {
		own = append(own, "signed-in", "user:"+user)
	}
	for _, group := range c.groups[user] {
		own = append(own, "group:"+strings.ToLower(group))
	}
	return !slices.ContainsFunc(append(a.Also, a.To), func(list []string) bool {
		return !slices.ContainsFunc(list, func(to string) bool { return slices.Contains(own, to) })
	})
}

// compareStartPages checks the list of applications against a request for each start page.
func (c *teamCluster) compareStartPages(seed int) {
	all, err := c.Node(1).API().ApplicationAccess(c.T.Context())
	testkit.OK(c.T, err)
	for _, a := range all.Items[:2] {
		for user, v := range c.users {
			response := v.visit(a.URL, nil, "X-Forwarded-User", user, "User-Agent", "uptime")
			if (response == "200") != c.includes(*a.OpenTo, user) {
				c.T.Errorf("seed %d: %q at %s gets %.3s, but the list says %v", seed, user, a.URL, response, *a.OpenTo)
			}
		}
	}
}

func TestEveryReportOfAccessAgreesWithTheDoor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ada", "ben")
		set(t, c.Node(1), "door.trusted_networks", "10.9.9.0/24")
		counts := map[bool]int{}
		for seed := range testtier.Size(25, 300) {
			for _, v := range c.users {
				v.visit("https://wiki.example/usher/leave", url.Values{})
			}
			for application, address := range c.shuffle(rand.New(rand.NewPCG(uint64(seed), 0))) {
				for user := range c.users {
					for _, document := range []string{"sales", "stock", "Plan 1"} {
						counts[c.compare(seed, application, address, document, user)]++
					}
				}
			}
			c.compareStartPages(seed)
		}
		if min(counts[true], counts[false])*4 < max(counts[true], counts[false]) {
			t.Errorf("the door has admitted %d requests and refused %d, want many of each", counts[true], counts[false])
		}
	})
}

func TestUnusedDefaultIsNeverChosenInSilence(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ada")
		n, ctx := c.Node(1), t.Context()
		expect := func(what, got, want string) {
			t.Helper()
			if !strings.Contains(got, want) {
				t.Errorf("%s: want %q in: %s", what, want, got[max(0, strings.Index(got, "<h1")):])
			}
		}
		for _, path := range []string{"new-grant", "people/may?document=sales", "new-user-token"} {
			expect(path, c.consolePage(path, nil), "Choose an application")
		}
		grant := url.Values{"document": {"sales"}, "to": {"user:ada"}}
		expect("a grant without an application", c.consolePage("new-grant", grant), "This field is required")
		grant.Set("document", "wiki:sales")
		expect("a grant for a key", c.consolePage("new-grant", grant), "first grant of application wiki")
		rule := url.Values{"name": {"r"}, "action": {"open"}, "resource": {"sales"}, "condition": {"true"}, "priority": {"1"}}
		expect("a rule", c.consolePage("new-rule", rule), "wiki:sales")

		s, err := n.API().SetSetting(ctx, "sign_in.access", "granted")
		expect("a cluster-wide setting", fmt.Sprint(s.Warnings, err), "does not reach these applications: other, wiki")
		c.applyGrant("sales", api.GrantSpec{Application: "default", Document: "sales", To: []string{"user:ada"}})
		n.expectWarning("with a grant for default", "grants_no_effect/default", api.SeverityWarning)
		c.succeeds(n.API().PutGrant(ctx, "key", api.GrantSpec{Application: "wiki", Document: "wiki:sales", To: []string{"user:ada"}}))
		n.expectWarning("with a grant for a key", "grants_no_effect/wiki", api.SeverityWarning)
		expect("the list of applications", c.consolePage("applications", nil), "user:ada")
	})
}

func TestLocalUsersGroupsApplyToOpenStreams(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 2)
		client, ctx := c.Node(1).API(), t.Context()
		c.succeeds(client.PutProvider(ctx, "corp", api.ProviderChange{ProviderSpec: api.ProviderSpec{Kind: "local"}}))
		c.succeeds(client.PutUser(ctx, "ada", api.UserChange{Password: "old", Groups: []string{"staff"}}))
		c.succeeds(client.PutGrant(ctx, "all", api.GrantSpec{Document: "*", To: []string{"group:staff", "group:board"}}))
		c.requireSignIn()
		ada := c.NewBrowser(c.Node(2))
		ada.submitPassword(ada.passwordForm(), "ada", "old")
		ws, _, err := ada.Dial("/ws")
		testkit.OK(t, err)
		defer ws.CloseNow()
		open := ws.CloseRead(ctx)
		for _, group := range []string{"Board", "guests"} {
			c.succeeds(client.PutUser(ctx, "ada", api.UserChange{Groups: []string{group}}))
			time.Sleep(3 * time.Second)
			r, want := ada.Get("/doc/sales"), group == "Board"
			if (open.Err() == nil) != want || (r.status == http.StatusOK) != want {
				t.Errorf("in the group %s: the WebSocket has the error %v, and a request gets %v; want access: %v", group, open.Err(), r, want)
			}
		}
	})
}

func TestConsoleFollowsALocalUsersGroupsAndSignsTheAccountOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ada")
		ada := c.users["ada"]
		set(t, c.Node(1), "sign_in.roles", "user:ada=viewer,group:admins=admin")
		ada.follow(atConsole+"/console/sign-in", nil)
		terminal := c.authorizeTerminal(ada)
		for _, step := range [][2]string{{"Admins", "200"}, {"staff", "403"}} {
			c.setGroups("ada", step[0])
			ada.expect("in the group "+step[0], atConsole+"/v1/user-tokens", step[1])
			if got := c.users[""].visit(atConsole+"/v1/user-tokens", nil, "Authorization", terminal); got != step[1] {
				t.Errorf("in the group %s, the terminal gets %s, want %s", step[0], got, step[1])
			}
		}
		for _, idle := range []time.Duration{0, 31 * time.Minute} { // The console's own cookie expires before the account's.
			time.Sleep(idle)
			ada.visit(atConsole+"/console/sign-out", url.Values{})
			c.Settle()
			c.enterPassword("ada", "https://wiki.example/")
			ada.follow(atConsole+"/console/sign-in", nil)
		}
	})
}

// authorizeTerminal does what usher login does, and returns the terminal's Authorization header.
func (c *teamCluster) authorizeTerminal(v *visitor) string {
	hash := sha256.Sum256([]byte("secret"))
	body := fmt.Sprintf(`{"hash": %q}`, base64.RawURLEncoding.EncodeToString(hash[:]))
	req, err := http.NewRequestWithContext(c.T.Context(), http.MethodPost, atConsole+"/v1/sign-in/terminal", strings.NewReader(body))
	testkit.OK(c.T, err)
	req.Header.Set("Content-Type", "application/json")
	res, err := v.Do(req)
	testkit.OK(c.T, err)
	defer res.Body.Close()
	var grant api.TerminalGrant
	testkit.OK(c.T, json.NewDecoder(res.Body).Decode(&grant))
	return "Bearer " + api.LoginPrefix + grant.Text + ".secret"
}

func TestPageAsksForThePasswordInTheLastThirdOfASignIn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const page = "https://wiki.example/"
		c := newTeamCluster(t, "ada")
		ada := c.users["ada"]
		set(t, c.Node(1), "sign_in.life", "6m")
		time.Sleep(3 * time.Minute)
		ada.expect("after half of the life", page, "200")
		time.Sleep(90 * time.Second)
		for _, destination := range []string{"empty", "iframe"} {
			if got := ada.visit(page, nil, "Sec-Fetch-Dest", destination); got != "200" {
				t.Errorf("an open page's request for %s gets %s, want 200", destination, got)
			}
		}
		c.enterPassword("ada", page)
		if last, status := ada.follow("https://other.example/", nil); last != "https://other.example/" || status != "200" {
			t.Errorf("another host leads to %s with %s, want its page without a second password", last, status)
		}
		time.Sleep(3 * time.Minute)
		ada.expect("after the first sign-in's end", page, "200")
	})
}

func TestOpenApplicationNeverAsksForThePasswordAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ada")
		c.putSite("wiki", "wiki.example", "door.https", "true", "sign_in.access", "open")
		set(t, c.Node(1), "sign_in.life", "6m")
		time.Sleep(270 * time.Second)
		c.users["ada"].expect("in the last third of the life", "https://wiki.example/", "200")
	})
}

func TestSummaryOfAPathPatternNamesThoseWhomItAdmits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ada")
		c.putSite("wiki", "wiki.example", "door.document_patterns", "/{document}", "sign_in.access", "granted")
		client := c.Node(1).API()
		c.succeeds(client.PutGrant(t.Context(), "all", api.GrantSpec{Application: "wiki", Path: "/*", To: []string{"group:staff"}}))
		if got, err := client.Audience(t.Context(), "wiki", "", "/*"); err != nil || !slices.Equal(got.To, []string{"group:staff"}) {
			t.Errorf("the audience of /* is %+v (%v), want group:staff", got, err)
		}
	})
}

func TestAPIPointsOutInheritedAccessAndListsInOneName(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 1)
		client, ctx := c.Node(1).API(), t.Context()
		for to, want := range map[string]bool{"group:a,group:b": true, "group:cn=a,dc=b": false} {
			g, err := client.PutGrant(ctx, "hr", api.GrantSpec{Document: "*", To: []string{"user:eve", to}})
			if err != nil || strings.Contains(fmt.Sprint(g.Cautions), "not a list") != want {
				t.Errorf("a grant to %s returned %v, %v; want a warning about lists: %t", to, g.Cautions, err, want)
			}
		}
		for name, want := range map[string][]string{"eve": {"grant hr"}, "ben": nil} {
			if u, err := client.PutUser(ctx, name, api.UserChange{Password: "a password"}); err != nil || !slices.Equal(u.NamedIn, want) {
				t.Errorf("the new user %s is named in %q, %v; want %q", name, u.NamedIn, err, want)
			}
		}
	})
}
