package clustertest

import (
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/setup"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// probes report whether the right that a field of the state gives is in effect.
type probes map[string]func() bool

func (p probes) expect(t *testing.T, when string, want bool) {
	t.Helper()
	for field, works := range p {
		if works() != want {
			t.Errorf("%s, the right of %s is in effect: %t, want %t", when, field, !want, want)
		}
	}
}

// expectFields fails unless the probes are for exactly the fields that end with a kind of holder.
func (p probes) expectFields(t *testing.T, holder string) {
	t.Helper()
	list, err := os.ReadFile("../../fsm/testdata/holders.txt")
	testkit.OK(t, err)

	count := 0
	for line := range strings.Lines(string(list)) {
		fields, ends := strings.CutPrefix(line, "ends-with-"+holder+" ")
		if !ends {
			continue
		}
		for field := range strings.FieldsSeq(fields) {
			count++
			if p[field] == nil {
				t.Errorf("%s ends with its %s, but has no probe", field, holder)
			}
		}
	}
	if count != len(p) {
		t.Errorf("there are %d probes for %d fields", len(p), count)
	}
}

// joins reports whether a new machine is admitted with a token.
func (c *Cluster) joins(token string) bool {
	n := c.Add()
	n.Config.Cluster.Join = []string{c.Node(1).Host.IP() + ":14747"}
	_, err := setup.Join(c.T.Context(), n.Config, setup.JoinOptions{Token: token, Network: n.Host})
	if err == nil {
		n.Start()
		n.WaitReady()
	}
	return err == nil
}

func TestNamesakeInheritsNothingFromAUser(t *testing.T) {
	t.Parallel()
	withLeaver(t, func(t *testing.T, c *leaverCluster) {
		ctx, ben := t.Context(), c.users["ben"]
		program, err := c.admin.CreateUserToken(ctx, api.UserTokenSpec{User: "ben", Application: "other"})
		testkit.OK(t, err)
		join, err := c.clientWith(c.tokens["pipeline"].Secret).CreateJoinToken(ctx, api.JoinTokenSpec{})
		testkit.OK(t, err)
		c.Settle()

		accepts := func(token string) bool {
			_, err := c.clientWith(c.tokens[token].Secret).Whoami(ctx)
			return err == nil
		}
		current, password := ben, "a password"
		all := probes{
			"User.Name":     func() bool { return password == "a password" || c.signsIn("ben", "a password") },
			"SignOuts.User": func() bool { return ben.visit("https://other.example/", nil) == "200" },
			"Grant.To":      func() bool { return current.visit(wikiPayroll, nil) == "200" },
			"Setting.Value": func() bool { return current.visit(atConsole+"/v1/whoami", nil) == "200" },
			"Token.Name":    func() bool { return accepts("ben") },
			"Token.By":      func() bool { return accepts("pipeline") },
			"JoinToken.By":  func() bool { return c.joins(join.Token) },
			"UserToken.User": func() bool {
				return c.users[""].visit("https://other.example/", nil, "X-Usher-Token", program.Secret) == "200"
			},
		}
		all.expectFields(t, "user")
		all.expect(t, "at first", true)

		testkit.OK(t, c.clientWith(c.tokens["unrelated"].Secret).RemoveUser(ctx, "ben"))
		expectText(t, "the removal", c.said, "revokes the join token "+join.ID, "--keep-access")
		password = "another password"
		c.succeeds(c.admin.PutUser(ctx, "ben", api.UserChange{Password: password}))
		c.Settle()

		current = c.stranger()
		form, _ := current.follow("https://other.example/", nil)
		_, status := current.follow(form, url.Values{"username": {"ben"}, "password": {password}})
		expectText(t, "the namesake's sign-in", status, "200")
		current.follow(wikiHome, nil)
		current.follow(atConsole+"/console/sign-in", nil)
		all.expect(t, "for the namesake", false)
	})
}

// stranger returns a visitor without cookies.
func (c *teamCluster) stranger() *visitor {
	v := &visitor{Client: c.Browser(), t: c.T, door: c.Node(1)}
	v.Transport, v.Jar = c.users[""].Transport, must(cookiejar.New(nil))
	return v
}

func (c *teamCluster) signsIn(user, password string) bool {
	const home = "https://other.example/"
	v := c.stranger()
	form, _ := v.follow(home, nil)
	last, _ := v.follow(form, url.Values{"username": {user}, "password": {password}})
	return last == home
}

// said returns the texts of a response's cautions.
func said(m api.Meta) string {
	if m.Cautions == nil {
		return ""
	}
	return fmt.Sprint(*m.Cautions)
}

func TestNamesakeInheritsNothingFromAnApp(t *testing.T) {
	withRefreshCluster(t, func(t *testing.T, s *refreshCluster) {
		ctx, agency := t.Context(), s.client("author", "sales")
		s.deploy(agency, "sales", filesOf("one", "1h")+" old=text")
		s.succeeds(agency.PutAppSecret(ctx, "sales", "KEY", "a secret"))
		grant := api.GrantSpec{Application: "apps", Document: "sales", To: []string{"anyone"}}
		s.succeeds(s.admin.PutGrant(ctx, "own", grant, api.Widen(api.WidenAllow)))
		s.succeeds(s.admin.CreateToken(ctx, api.TokenSpec{Name: "both", Role: "author", Documents: []string{"apps/sales/a.csv", "apps/hr/*"}}))
		s.rest()

		all := probes{
			"Grant.Document": func() bool {
				return s.NewBrowser(s.Node(2)).OnHost("apps.example").Get("/sales/").status != http.StatusForbidden
			},
			"Token.Documents": func() bool { _, err := agency.App(ctx, "sales"); return err == nil },
			"Secret.Name":     func() bool { l, _ := s.admin.AppSecrets(ctx, "sales"); return len(l.Items) > 0 },
			"File.Path":       func() bool { return strings.Contains(s.folder("sales"), "old=text") },
			"TaskFiles.App":   func() bool { _, err := s.admin.Task(ctx, salesTask); return err == nil },
		}
		all.expectFields(t, "app")
		all.expect(t, "at first", true)

		done, err := s.admin.RemoveApp(ctx, "sales", api.AppRemoval{}, nil)
		testkit.OK(t, err)
		expectText(t, "the removal", said(done.Meta), "token author1 (", "token both would also cover")
		s.deploy(s.admin, "sales", "main=two")
		s.Settle()
		all.expect(t, "for the namesake", false)
	})
}

func TestAppsTokensStayIfItsDataIsKeptAndAreNamedOnlyToAdministrators(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		ctx := t.Context()
		spec := api.TokenSpec{Name: "agency", Role: "author"}
		spec.LimitToApp("sales")
		agency, err := s.admin.CreateToken(ctx, spec)
		testkit.OK(t, err)
		remove := func(how api.AppRemoval) string {
			s.deploy(s.sales, "sales", "main=one")
			done, err := s.sales.RemoveApp(ctx, "sales", how, nil)
			testkit.OK(t, err)
			k, _ := s.admin.Token(ctx, agency.ID)
			return k.State + said(done.Meta)
		}

		s.equal("the token if the data is kept", remove(api.AppRemoval{KeepData: true}), api.TokenValid)
		expectText(t, "an author's removal", remove(api.AppRemoval{}), "revoked[", "except yours", "!agency", "!"+agency.ID)
		s.deploy(s.sales, "sales", "main=two")
	})
}

func TestJoinTokenIsSuspendedWithItsCreator(t *testing.T) {
	t.Parallel()
	withLeaver(t, func(t *testing.T, c *leaverCluster) {
		ctx := t.Context()
		join, err := c.clientWith(c.tokens["pipeline"].Secret).CreateJoinToken(ctx, api.JoinTokenSpec{})
		testkit.OK(t, err)

		c.succeeds(c.admin.PutUser(ctx, "ben", api.UserChange{Disabled: new(true)}))
		if c.joins(join.Token) {
			t.Error("a machine has joined with a disabled user's token")
		}
		for _, page := range []string{"access", "people/users/ben"} {
			expectText(t, page, c.consolePage(page, nil), "suspended", join.ID+"/revoke", c.tokens["pipeline"].ID+"/revoke")
		}

		c.succeeds(c.admin.PutUser(ctx, "ben", api.UserChange{Disabled: new(false)}))
		if !c.joins(join.Token) {
			t.Error("no machine can join with an enabled user's token")
		}
	})
}

func TestTokenLosesTheGroupsOfItsUserAndNeverGainsOne(t *testing.T) {
	apply := func(isRestore bool) func(*teamCluster) any {
		return func(c *teamCluster) any {
			done, err := c.Node(1).API().ApplyCluster(c.T.Context(), api.ClusterApply{File: []byte("users: {ben: {groups: [it]}}"), KeepSecrets: isRestore})
			testkit.OK(c.T, err)
			return done
		}
	}
	for name, tt := range map[string]struct {
		leave func(*teamCluster) any
		loses bool
	}{
		"the route": {func(c *teamCluster) any {
			u, err := c.Node(1).API().PutUser(c.T.Context(), "ben", api.UserChange{Groups: []string{"it"}})
			testkit.OK(c.T, err)
			return fmt.Sprint(said(u.Meta), u.Warnings)
		}, true},
		"a file":    {apply(false), true},
		"a restore": {apply(true), false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newTeamCluster(t, "ben")
				c.setGroups("ben", "staff", "it")
				c.grantWiki("staff", api.GrantSpec{Document: "*", To: []string{"group:staff"}})
				create := func(user string) api.NewUserToken {
					spec := api.UserTokenSpec{User: user, Application: "wiki", Groups: []string{"Staff", "it", "extra"}}
					return must(c.Node(1).API().CreateUserToken(t.Context(), spec))
				}
				own, others := create("ben"), create("export")
				opens := func(k api.NewUserToken) bool {
					return c.users[""].visit(wikiHome, nil, "X-Usher-Token", k.Secret) == "200"
				}

				report := fmt.Sprint(tt.leave(c))
				c.setGroups("ben", "staff", "it")
				if isNamed := strings.Contains(report, own.ID+" for programs of ben loses the group Staff"); isNamed != tt.loses {
					t.Errorf("the response is %s, want it to name the token: %t", report, tt.loses)
				}
				if opens(own) == tt.loses || !opens(others) {
					t.Errorf("ben's token opens the wiki: %t, and another user's: %t", opens(own), opens(others))
				}
				expectText(t, "the token's groups", c.Node(1).Agent.View().UserToken(own.ID).Groups, "extra it")
			})
		})
	}
}

func TestUserAccessShowsWhatAPersonHoldsAndCanOpen(t *testing.T) {
	t.Parallel()
	withLeaver(t, func(t *testing.T, c *leaverCluster) {
		ctx, viewer := t.Context(), c.clientWith(c.tokens["metrics"].Secret)
		c.setGroups("ada", "board")
		c.grantWiki("board", api.GrantSpec{Path: "/board/*", To: []string{"group:board"}})
		c.succeeds(c.admin.CreateUserToken(ctx, api.UserTokenSpec{User: "ben", Application: "wiki"}))
		c.succeeds(c.clientWith(c.tokens["pipeline"].Secret).CreateJoinToken(ctx, api.JoinTokenSpec{}))
		places := func(name string, opts ...api.Option) (out []string) {
			for _, p := range must(viewer.UserAccess(ctx, name, opts...)).Places {
				out = append(out, fmt.Sprintf("%s:%s%s=%t", p.Application, p.Document, p.Path, p.Open))
			}
			return out
		}

		expectText(t, "ada's places", places("ada"), "[other:=true wiki:*=true wiki:/board/*=true wiki:/payroll/*=false]")
		expectText(t, "ben's places", places("ben"), "[other:=true wiki:*=true wiki:/board/*=false wiki:/payroll/*=true]")
		expectText(t, "a stranger's places", places("eve"), "[]")

		c.succeeds(c.admin.CreateUserToken(ctx, api.UserTokenSpec{User: "export", Application: "wiki", Groups: []string{"board"}}))
		expectText(t, "a program's places", places("export", api.InGroups("board")), "wiki:/board/*=true")
		expectText(t, "ben's places with other groups", places("ben", api.InGroups("board")), "wiki:/board/*=true")

		ben := must(c.admin.UserAccess(ctx, "ben"))
		got := fmt.Sprint(ben.Role, ben.Grants, len(ben.Sessions), len(ben.Tokens.API), len(ben.Tokens.User), len(ben.Tokens.Join), ben.Notes)
		expectText(t, "what ben holds", got, "admin[all pay] 2 3 1 1 []")
		seen := must(viewer.UserAccess(ctx, "ben"))
		expectText(t, "what a viewer sees", fmt.Sprint(seen.Tokens, seen.Notes), "<nil> [the tokens are withheld")
		expectText(t, "the page", c.consolePage("people/users/ben", nil), "Role: admin", "/payroll/*", "reserved for others", "pipeline")

		isLocked := func() bool {
			locked := !must(viewer.UserAccess(ctx, "ada")).LockedUntil.IsZero()
			for _, u := range must(viewer.Users(ctx)).Items {
				if want := locked && u.Name == "ada"; u.LockedUntil.IsZero() == want {
					t.Errorf("the list says that %s is locked until %v, want a lock: %v", u.Name, u.LockedUntil, want)
				}
			}
			return locked
		}
		for i := range 5 {
			if isLocked() { // The question itself must not count as an attempt.
				t.Fatalf("ada is locked after %d wrong passwords", i)
			}
			c.signsIn("ada", "a guess")
		}
		expectText(t, "whether ada is locked, and can sign in", fmt.Sprint(isLocked(), c.signsIn("ada", "a password")), "true false")
		time.Sleep(32 * time.Minute)
		expectText(t, "the same later", fmt.Sprint(isLocked(), c.signsIn("ada", "a password")), "false true")

		c.succeeds(c.admin.PutUser(ctx, "ada", api.UserChange{Disabled: new(true)}))
		expectText(t, "a disabled user's places", places("ada"), "[]")

		c.succeeds(c.admin.PutProvider(ctx, "corp", api.ProviderChange{ProviderSpec: api.ProviderSpec{
			Issuer: "https://corp.example", ClientID: "usher", Allow: []string{"everybody"},
		}}))
		set(t, c.Node(1), "sign_in.provider", "corp")
		expectText(t, "the places of a provider's user", places("eve", api.InGroups("Board")), "wiki:/board/*=true", "!wiki:*")
		expectText(t, "the notes on that user", must(viewer.UserAccess(ctx, "eve")).Notes, "what groups give is missing")
	})
}
