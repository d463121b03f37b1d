package clustertest

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	wikiHome    = "https://wiki.example/"
	wikiPayroll = "https://wiki.example/payroll/2027"
)

// leaverCluster has the administrator ben, who alone may open the payroll, and who has several tokens.
type leaverCluster struct {
	*teamCluster
	admin  *api.Client
	said   []string                // the cautions that clientWith's clients have received
	tokens map[string]api.NewToken // by name
}

func withLeaver(t *testing.T, test func(*testing.T, *leaverCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := &leaverCluster{teamCluster: newTeamCluster(t, "ada", "ben"), tokens: map[string]api.NewToken{}}
		c.admin = c.Node(1).API()
		c.grantWiki("all", api.GrantSpec{Document: "*", To: []string{"user:ada", "user:ben"}})
		c.grantWiki("pay", api.GrantSpec{Path: "/payroll/*", To: []string{"user:ben"}})
		set(t, c.Node(1), "sign_in.roles", "local:ben=admin,user:ben=operator,corp/user:ben=viewer")

		c.users["ben"].follow(atConsole+"/console/sign-in", nil)
		asBen := c.clientWith(strings.TrimPrefix(c.authorizeTerminal(c.users["ben"]), "Bearer "))
		for _, k := range []struct {
			by         *api.Client
			name, role string
		}{{c.admin, "ben", "viewer"}, {c.admin, "unrelated", "admin"}, {asBen, "pipeline", "admin"}, {asBen, "metrics", "viewer"}} {
			token, err := k.by.CreateToken(t.Context(), api.TokenSpec{Name: k.name, Role: k.role})
			testkit.OK(t, err)
			c.tokens[k.name] = token
		}
		test(t, c)
	})
}

func (c *leaverCluster) clientWith(token string) *api.Client {
	client, err := api.NewClient(api.ClientConfig{
		Address: "http://" + c.Node(1).Config.API.Listen, Dial: c.User.DialContext, Token: token,
		Warn: func(caution api.Caution) { c.said = append(c.said, caution.Text) },
	})
	testkit.OK(c.T, err)
	c.T.Cleanup(client.Close)
	return client
}

// rights describes the grants, the roles, and the tokens that the API accepts.
func (c *leaverCluster) rights() string {
	var valid []string
	for name, token := range c.tokens {
		if _, err := c.clientWith(token.Secret).Whoami(c.T.Context()); err == nil {
			valid = append(valid, name)
		}
	}
	slices.Sort(valid)

	v := c.Node(1).Agent.View()
	return fmt.Sprint(v.Grant("all").To, v.Grant("pay").To, fsm.SignInRoles.In(v), valid)
}

func TestRightsEndWithTheirUser(t *testing.T) {
	const (
		dropped = "[user:ada] [] [corp/user:ben=viewer] "
		kept    = "[user:ada user:ben] [user:ben] "
		users   = "users: {ada: {}}\n"
	)
	remove := func(caller string, how api.UserRemoval) func(*leaverCluster) (any, error) {
		return func(c *leaverCluster) (any, error) {
			err := c.clientWith(c.tokens[caller].Secret).RemoveUserWith(c.T.Context(), "ben", how)
			return c.said, err
		}
	}
	prune := func(file string, isRestore bool) func(*leaverCluster) (any, error) {
		return func(c *leaverCluster) (any, error) {
			return c.admin.ApplyCluster(c.T.Context(), api.ClusterApply{File: []byte(file), Prune: true, KeepSecrets: isRestore})
		}
	}

	for _, test := range []struct {
		name   string
		change func(*leaverCluster) (any, error)
		want   string
		says   []string
	}{
		{"by default", remove("unrelated", api.UserRemoval{}), dropped + "[metrics unrelated]",
			[]string{"from these grants: all", "name nobody: pay", "the API token metrics (created by user:own/ben) keeps"}},
		{"but not the caller's token", remove("pipeline", api.UserRemoval{RevokeTokens: true}), dropped + "[pipeline unrelated]",
			[]string{"the API token pipeline (created by user:own/ben) keeps"}},
		{"with all tokens", remove("unrelated", api.UserRemoval{RevokeTokens: true}), dropped + "[unrelated]", []string{"!keeps"}},
		{"unless access is kept", remove("unrelated", api.UserRemoval{KeepAccess: true}),
			kept + "[local:ben=admin user:ben=operator corp/user:ben=viewer] [metrics unrelated]", nil},
		{"by pruning", prune(users, false), dropped + "[metrics unrelated]", []string{"name nobody: pay", "token pipeline ("}},
		{"but no token by a restore", prune(users, true), dropped + "[ben metrics pipeline unrelated]", []string{"!revokes"}},
		{"but not the grants that a file lists", prune(users+`grants:
  all: {application: wiki, document: "*", to: [user:ada, user:ben]}
  pay: {application: wiki, path: /payroll/*, reach: path, to: [user:ben]}`, false), kept + "[corp/user:ben=viewer] [metrics unrelated]", nil},
		{"but not those of a provider's user", func(c *leaverCluster) (any, error) {
			c.succeeds(c.admin.PutProvider(c.T.Context(), "corp", api.ProviderChange{ProviderSpec: api.ProviderSpec{
				Issuer: "https://corp.example", ClientID: "usher", Allow: []string{"everybody"},
			}}))
			set(c.T, c.Node(1), "sign_in.provider", "corp")
			return remove("unrelated", api.UserRemoval{})(c)
		}, kept + "[user:ben=operator corp/user:ben=viewer] [ben metrics pipeline unrelated]", []string{"token pipeline (created by"}},
		{"but not the grants of a proxy's user", func(c *leaverCluster) (any, error) {
			c.putSite("wiki", "wiki.example", "user.source", "header", "sign_in.access", "granted")
			return remove("unrelated", api.UserRemoval{})(c)
		}, kept + "[corp/user:ben=viewer] [metrics unrelated]", nil},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			withLeaver(t, func(t *testing.T, c *leaverCluster) {
				report, err := test.change(c)
				testkit.OK(t, err)
				expectText(t, "the response", report, test.says...)
				if got := c.rights(); got != test.want {
					t.Errorf("the grants, roles and valid tokens are\n%s, want\n%s", got, test.want)
				}
			})
		})
	}
}

func TestEmptiedGrantKeepsItsPathClosedAlsoAfterAnExport(t *testing.T) {
	t.Parallel()
	withLeaver(t, func(t *testing.T, c *leaverCluster) {
		ctx := t.Context()
		testkit.OK(t, c.admin.RemoveUser(ctx, "ben"))
		c.succeeds(c.admin.PutUser(ctx, "ben", api.UserChange{Password: "a password"}))
		c.grantWiki("all", api.GrantSpec{Document: "*", To: []string{"signed-in"}})
		c.Settle()
		c.enterPassword("ben", wikiHome)
		expectClosed := func(when string) {
			c.Settle()
			c.users["ada"].expect(when, wikiHome, "200", wikiPayroll, "403")
			c.users["ben"].expect(when, wikiHome, "200", wikiPayroll, "403")
		}
		expectClosed("after the removal")

		file, err := c.admin.ExportCluster(ctx)
		testkit.OK(t, err)
		testkit.OK(t, c.admin.RemoveGrant(ctx, "pay", api.Widen(api.WidenAllow)))
		c.succeeds(c.admin.ApplyCluster(ctx, api.ClusterApply{File: []byte(file.YAML)}))
		expectClosed("after applying an export")

		c.grantWiki("all", api.GrantSpec{Document: "*", To: []string{}})
		c.Node(1).expectWarning("if all grants name nobody", api.WarnNobodyGranted+"/wiki", api.SeverityCritical)

		g, err := c.admin.Grant(ctx, "pay")
		testkit.OK(t, err)
		c.succeeds(c.admin.PutGrant(ctx, "pay", g.GrantSpec))
		g.To = nil
		_, err = c.admin.PutGrant(ctx, "pay", g.GrantSpec)
		expectText(t, "a grant without to", err, "does not say to whom")
		_, err = c.admin.ApplyCluster(ctx, api.ClusterApply{File: []byte("grants: {hr: {application: wiki, path: /hr/*}}")})
		expectText(t, "a file's grant without to", err, "does not say to whom")
	})
}

func TestDisabledUserIsKeptOutUntilEnabled(t *testing.T) {
	t.Parallel()
	withLeaver(t, func(t *testing.T, c *leaverCluster) {
		ctx, ben, before := t.Context(), c.users["ben"], c.rights()
		terminal := c.authorizeTerminal(ben)
		program, err := c.admin.CreateUserToken(ctx, api.UserTokenSpec{User: "ben", Application: "wiki"})
		testkit.OK(t, err)
		expect := func(when, want string) {
			t.Helper()
			c.Settle()
			other := c.users["ada"] // A token takes precedence over her cookies.
			got := fmt.Sprint(ben.visit(wikiPayroll, nil) == "200", ben.visit(atConsole+"/v1/whoami", nil) == "200",
				other.visit(atConsole+"/v1/whoami", nil, "Authorization", terminal) == "200",
				other.visit(wikiPayroll, nil, "Authorization", "Bearer "+program.Secret) == "200")
			if got != want {
				t.Errorf("%s, the page, the console, the terminal and the program work: %s, want %s", when, got, want)
			}
		}
		expect("at first", "true true true true")

		c.consolePage("users/ben/disable", url.Values{})
		c.setGroups("ben", "staff")
		c.succeeds(c.admin.ApplyCluster(ctx, api.ClusterApply{File: []byte("users: {ben: {}}")}))
		expect("while disabled, and after other changes", "false false false false")
		expectText(t, "the valid tokens", c.rights(), "[metrics unrelated]")
		if sessions, err := c.admin.Sessions(ctx, api.SessionFilter{User: "ben"}); err != nil || len(sessions.Items) > 0 {
			t.Errorf("the disabled user has the sessions %+v (%v), want none", sessions.Items, err)
		}
		expectText(t, "checking the access", c.consolePage("people/may?application=wiki&user=ben&document=pay", nil), "ben is disabled")
		form, _ := ben.follow(wikiHome, nil)
		if last, _ := ben.follow(form, url.Values{"username": {"ben"}, "password": {"a password"}}); last == wikiHome {
			t.Error("the disabled user has signed in")
		}

		c.succeeds(c.admin.PutUser(ctx, "ben", api.UserChange{Disabled: new(false)}))
		expect("after enabling", "false false false true")
		c.enterPassword("ben", wikiPayroll)
		if got := c.rights(); got != before {
			t.Errorf("after enabling, the grants, roles and valid tokens are %s, want %s", got, before)
		}
	})
}

func TestTokenOfALocalUserHasTheUsersGroups(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ben")
		c.setGroups("ben", "staff")
		c.grantWiki("staff", api.GrantSpec{Document: "*", To: []string{"group:staff"}})
		for _, test := range []struct {
			groups []string
			want   string
		}{{nil, "200"}, {[]string{}, "403"}, {[]string{"guests"}, "403"}} {
			k, err := c.Node(1).API().CreateUserToken(t.Context(), api.UserTokenSpec{User: "ben", Application: "wiki", Groups: test.groups})
			testkit.OK(t, err)
			c.Settle()
			if got := c.users[""].visit(wikiHome, nil, "Authorization", "Bearer "+k.Secret); got != test.want {
				t.Errorf("a token with the groups %#v gets %s, want %s", test.groups, got, test.want)
			}
		}
	})
}

func TestRemovingAnAppDeletesOnlyItsOwnGrants(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		ctx := t.Context()
		s.deploy(s.admin, "hr", "main=one")
		s.deploy(s.sales, "sales", "main=one")
		put := func(name string, spec api.GrantSpec) {
			spec.To = []string{"anyone"}
			s.succeeds(s.admin.PutGrant(ctx, name, spec, api.Widen(api.WidenAllow)))
		}
		remove := func(how api.AppRemoval) string {
			done, err := s.sales.RemoveApp(ctx, "sales", how, nil)
			testkit.OK(t, err)
			s.Settle()

			var left []string
			for _, g := range s.Node(1).Agent.View().Grants() {
				left = append(left, g.Name)
			}
			return fmt.Sprint(done.Grants, left)
		}

		put("own", api.GrantSpec{Application: "apps", Document: "sales"})
		s.equal("the deleted and the other grants if the data is kept", remove(api.AppRemoval{KeepData: true}), "[] [own]")
		s.equal("the same after removing the rest", remove(api.AppRemoval{}), "[own] []")
		s.deploy(s.sales, "sales", "main=two")
		for _, app := range []string{"hr", "sales"} {
			status := s.NewBrowser(s.Node(2)).OnHost("apps.example").Get("/" + app + "/").status
			s.equal("the status of "+app+" after the last grant has gone", status, http.StatusForbidden)
		}

		put("own", api.GrantSpec{Application: "apps", Document: "sales"})
		put("pattern", api.GrantSpec{Application: "apps", Document: "sales*"})
		put("path", api.GrantSpec{Application: "apps", Path: "/sales/*"})
		s.succeeds(s.admin.PutApplication(ctx, "wiki", api.ApplicationSpec{Hosts: []string{"wiki.example"}, Engines: []string{"wiki"}}))
		put("elsewhere", api.GrantSpec{Application: "wiki", Document: "sales"})
		s.equal("the deleted and the other grants", remove(api.AppRemoval{}), "[own] [elsewhere path pattern]")
	})
}

func TestRemovingTheLastAppWithItsGrantLocksNobodyOut(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		isWarned := func() bool {
			s.Settle()
			all, err := s.admin.Warnings(t.Context())
			testkit.OK(t, err)
			return slices.ContainsFunc(all.Items, func(w api.Warning) bool { return w.Code == api.WarnNobodyGranted })
		}

		s.deploy(s.sales, "sales", "main=one")
		own := api.GrantSpec{Application: "apps", Document: "sales", To: []string{"anyone"}}
		s.succeeds(s.admin.PutGrant(t.Context(), "own", own, api.Widen(api.WidenAllow)))
		s.succeeds(s.sales.RemoveApp(t.Context(), "sales", api.AppRemoval{}, nil))
		s.equal("whether nobody_granted is raised without apps", isWarned(), false)

		s.deploy(s.sales, "sales", "main=two")
		s.equal("whether it is raised for an app without a grant", isWarned(), true)
	})
}

func TestSigningOutOfTheConsoleEndsThatSignInOnEveryNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 3)
		send := func(method string, n *Node, path, body string, cookies ...*http.Cookie) *http.Response {
			req, err := http.NewRequestWithContext(t.Context(), method, "http://"+n.Config.API.Listen+path, strings.NewReader(body))
			testkit.OK(t, err)
			req.Header.Set("Content-Type", "application/json")
			for _, k := range cookies {
				req.AddCookie(k)
			}
			client := c.Browser()
			client.Timeout = time.Minute
			res, err := client.Do(req)
			testkit.OK(t, err)
			res.Body.Close()
			return res
		}
		withToken := func() *http.Cookie {
			return send("POST", c.Node(1), "/v1/sign-in", `{"token": "`+c.Token+`"}`).Cookies()[0]
		}
		withLink := func() *http.Cookie {
			link, err := c.Node(1).API().MakeSignInLink(t.Context())
			testkit.OK(t, err)
			return send("POST", c.Node(1), "/v1/sign-in/links/"+link.URL[strings.LastIndexByte(link.URL, '/')+1:], "").Cookies()[0]
		}

		for way, signIn := range map[string]func() *http.Cookie{"a token": withToken, "a link": withLink} {
			leaves, stays := signIn(), signIn()
			time.Sleep(2 * time.Minute)
			renewed := append(send("GET", c.Node(2), "/v1/whoami", "", leaves).Cookies(), leaves)[0]
			send("DELETE", c.Node(2), "/v1/sign-in", "", renewed)
			c.Settle()

			for _, n := range c.Up() {
				status := func(k *http.Cookie) int { return send("GET", n, "/v1/whoami", "", k).StatusCode }
				if got := fmt.Sprint(status(leaves), status(renewed), status(stays)); got != "401 401 200" {
					t.Errorf("with %s, %s gives the first cookie, the renewed one and another browser's %s, want 401 401 200", way, n.Name, got)
				}
			}
		}

		last := withToken()
		c.Node(2).Stop()
		c.Node(3).Stop()
		res := send("DELETE", c.Node(1), "/v1/sign-in", "", last)
		if res.StatusCode < 500 || len(res.Cookies()) != 1 || res.Cookies()[0].Value != "" {
			t.Errorf("a sign-out without a quorum: %s with the cookies %v, want an error that clears the cookie", res.Status, res.Cookies())
		}
	})
}

func TestClosingASessionIsAuditedButNeedsNoQuorum(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 3)
		ctx, n := t.Context(), c.Node(1)
		c.setStates(peer.StateActive, peer.StateDraining, peer.StateDraining)
		open := func() string {
			c.NewBrowser(n).Get("/doc/sales")
			all, err := n.API().Sessions(ctx, api.SessionFilter{Node: n.Name})
			testkit.OK(t, err)
			return all.Items[0].ID
		}

		token, err := n.API().CreateToken(ctx, api.TokenSpec{Name: "desk", Role: "operator", Documents: []string{"sales"}})
		testkit.OK(t, err)
		c.Settle()
		desk, err := api.NewClient(api.ClientConfig{Address: "http://" + c.Node(3).Config.API.Listen, Dial: c.User.DialContext, Token: token.Secret})
		testkit.OK(t, err)
		defer desk.Close()

		id := open()
		testkit.OK(t, desk.CloseSession(ctx, id))
		c.Settle()
		isRecord := func(a *fsm.Audit) bool {
			return a.Action == "session.close" && a.Actor == "token:"+token.ID && a.Target == id[:16] && a.Code == ""
		}
		if !slices.ContainsFunc(slices.Collect(n.Agent.View().Audit(0)), isRecord) {
			t.Errorf("the audit log lacks the closing of session %s by token %s", id, token.ID)
		}

		id = open()
		c.Node(2).Stop()
		c.Node(3).Stop()
		if err := n.API().CloseSession(ctx, id); err != nil {
			t.Errorf("closing a session without a quorum: %v", err)
		}
	})
}
