package clustertest

import (
	"fmt"
	"io"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestLosingARoleOrGroupNamesTheTokensThatKeepIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "eve", "ada")
		client, ctx := c.Node(1).API(), t.Context()
		promote := func() {
			c.succeeds(client.PutUser(ctx, "eve", api.UserChange{Groups: []string{"staff", "board"}, Role: "admin"}))
		}
		promote()
		admin, err := client.CreateToken(ctx, api.TokenSpec{Name: "eve", Role: "admin"})
		testkit.OK(t, err)
		// A token in her own name would lose the group, but one that she has made for another name keeps it.
		asEve := (&leaverCluster{teamCluster: c}).clientWith(admin.Secret)
		program, err := asEve.CreateUserToken(ctx, api.UserTokenSpec{User: "export", Groups: []string{"staff"}, Application: "wiki"})
		testkit.OK(t, err)
		revokesAdmin, revokesProgram := "usher token revoke "+admin.ID, "usher user-token revoke "+program.ID

		for _, test := range []struct {
			change api.UserChange
			want   []string
		}{
			{api.UserChange{Groups: []string{"Staff"}}, []string{"no longer in these groups: board", "!revoke"}},
			{api.UserChange{Groups: []string{"board"}}, []string{"no longer in these groups: staff", revokesProgram, "!" + revokesAdmin}},
			{api.UserChange{Groups: []string{"staff", "board"}, Role: "none"}, []string{revokesAdmin, revokesProgram, "!no longer in"}},
		} {
			u, err := client.PutUser(ctx, "eve", test.change)
			testkit.OK(t, err)
			expectText(t, fmt.Sprintf("%+v", test.change), u.Warnings, test.want...)
			promote()
		}

		_, err = client.SetSetting(ctx, "sign_in.roles", "group:admins=admin", api.Widen(api.WidenNever))
		expectText(t, "the question about the roles", err, "and drops local:eve=admin")
		s, err := client.SetSetting(ctx, "sign_in.roles", "group:admins=admin")
		testkit.OK(t, err)
		expectText(t, "replacing the roles", s.Warnings, "no longer has these entries: local:eve=admin", revokesAdmin)

		edit := func(name, groups, role string) (string, api.User) {
			u, err := client.User(ctx, name)
			testkit.OK(t, err)
			page := c.consolePage("users/"+name+"/edit", url.Values{"etag": {u.Etag}, "groups": {groups}, "role": {role}})
			u, err = client.User(ctx, name)
			testkit.OK(t, err)
			return page, u
		}
		if _, u := edit("eve", "staff\nboard", "admin"); u.Role != "admin" {
			t.Errorf("the console has given eve the role %q, want admin", u.Role)
		}
		page, _ := edit("eve", "staff\nboard", "viewer")
		expectText(t, "the console", page, admin.ID)

		c.setGroups("ada", "admins")
		if _, u := edit("ada", "", "admin"); u.Role != "" {
			t.Errorf("after leaving the group that gave it, ada has the role %q, want none", u.Role)
		}
	})
}

func TestConsoleLimitsATokenToAnApp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ada")
		c.consolePage("new-token", url.Values{"name": {"ci"}, "role": {"author"}, "ttl": {"24h"}, "apps": {"sales"}})
		tokens, err := c.Node(1).API().Tokens(t.Context())
		testkit.OK(t, err)
		expectText(t, "the tokens", tokens.Items, "apps/sales/*", "apps:sales")
	})
}

func TestMistypedSignInAddressChangesNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, twoEngines(t))
		n, ctx := c.Node(1), t.Context()
		c.succeeds(n.API().CreatePrivateCA(ctx, "corp.internal"))
		c.putSite("wiki", "wiki.corp.internal", "door.https", "true")
		set(t, n, "api.host", "admin.corp.internal")
		c.succeeds(n.API().PutProvider(ctx, "own", api.ProviderChange{ProviderSpec: api.ProviderSpec{Kind: "local"}}))
		c.succeeds(n.API().PutUser(ctx, "ada", api.UserChange{Password: "a password"}))
		c.succeeds(n.API().UseProvider(ctx, "own", api.ProviderUse{}))

		refuses := func(address string) {
			_, err := n.API().UseProvider(ctx, "own", api.ProviderUse{URL: address})
			expectText(t, address, err, "nothing was changed")
			if got, roots := textSetting(n, "sign_in.url"), len(n.privateCAs()); got != "https://admin.corp.internal" || roots != 1 {
				t.Errorf("after %s, users sign in at %s, and there are %d roots; want no change", address, got, roots)
			}
		}
		refuses("https://admin.crop.internal")
		refuses("https://admin.corp.example")
		set(t, n, "door.trusted_networks", "10.9.9.0/24")
		refuses("https://admin.crop.internal")

		c.succeeds(n.API().UseProvider(ctx, "own", api.ProviderUse{URL: "https://proxy.corp.example"}))

		for _, test := range [][2]string{{"admn", "nor an application has the host admn.corp.internal"}, {"admin", "!has the host"}} {
			used, err := n.API().UseProvider(ctx, "own", api.ProviderUse{URL: "https://" + test[0] + ".corp.internal"})
			testkit.OK(t, err)
			expectText(t, test[0], used.Cautions, test[1])
		}

		setting, err := n.API().SetSetting(ctx, "sign_in.url", "https://admin.crop.internal")
		testkit.OK(t, err)
		expectText(t, "the setting", setting.Cautions, "creates a new root for admin.crop.internal")
	})
}

func TestSignInAtTheConsoleHostLeadsToTheApps(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ada")
		c.setLayout(layout{prefix: "/sub", strip: true, documents: "/{document}", apps: true}, "signed-in")
		used, err := c.Node(1).API().UseProvider(t.Context(), "own", api.ProviderUse{})
		if err != nil || used.StartPage != "https://wiki.example/sub/" {
			t.Errorf("the start page is %q (%v), want that of the apps", used.StartPage, err)
		}

		res, err := c.users["ada"].Get(atConsole + "/usher/sign-in?done")
		testkit.OK(t, err)
		defer res.Body.Close()
		page, err := io.ReadAll(res.Body)
		testkit.OK(t, err)
		expectText(t, "the page after a sign-in", string(page), `href="https://wiki.example/sub/"`)
	})
}

func TestNewLocalUserIsWarnedOfAProviderWithItsOwnPage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		client := c.Node(1).API()
		c.succeeds(client.PutProvider(t.Context(), "corp", providerSpec()))
		set(t, c.Node(1), "sign_in.provider", "corp")
		u, err := client.PutUser(t.Context(), "ada", api.UserChange{Password: "a password"})
		testkit.OK(t, err)
		expectText(t, "the new user", u.Warnings, "ada cannot sign in while provider corp is in use")
	})
}

func TestFileThatPrunesAUserWithARoleCanBeAppliedAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		client, ctx := c.Node(1).API(), t.Context()
		for _, others := range []string{"", ",group:admins=admin"} {
			set(t, c.Node(1), "sign_in.roles", strings.TrimPrefix(others, ","))
			c.succeeds(client.PutUser(ctx, "ada", api.UserChange{Password: "a password", Role: "author"}))
			file := api.ClusterApply{Prune: true, File: []byte("users: {}\nsettings:\n  sign_in.roles: local:ada=author" + others + "\n")}
			c.succeeds(client.ApplyCluster(ctx, file, api.Widen(api.WidenAllow))) // It also prunes the settings of usher init.

			if plan, err := client.ApplyCluster(ctx, file); err != nil || len(plan.Changes) > 0 {
				t.Errorf("with %q, the second run has the changes %+v (%v), want none", others, plan.Changes, err)
			}
		}
	})
}
