package clustertest

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/ldap/ldaptest"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// startDirectory starts a fake LDAP directory on each machine's loopback.
func startDirectory(t *testing.T, c *Cluster) *ldaptest.Server {
	t.Helper()
	user := func(uid string) *ldaptest.Entry {
		return &ldaptest.Entry{
			DN: "uid=" + uid + ",dc=corp,dc=example", Password: uid + " pass",
			Attrs: map[string][]string{"uid": {uid}, "entryuuid": {"id of " + uid}},
		}
	}
	s := ldaptest.New(t,
		&ldaptest.Entry{Attrs: map[string][]string{"namingContexts": {"dc=corp,dc=example"}}}, user("ada"), user("ben"),
		&ldaptest.Entry{
			DN:    "cn=finance,dc=corp,dc=example",
			Attrs: map[string][]string{"cn": {"finance"}, "member": {"uid=ada,dc=corp,dc=example", "uid=ben,dc=corp,dc=example"}},
		},
	)
	for _, n := range c.Up() {
		ln, err := n.Host.Listen(t.Context(), "tcp", "127.0.0.1:389")
		testkit.OK(t, err)
		go func() {
			for {
				nc, err := ln.Accept()
				if err != nil {
					return
				}
				go s.Serve(nc, false)
			}
		}()
		t.Cleanup(func() { _ = ln.Close() })
	}
	return s
}

func TestPasswordSignInAndLockoutWorkAcrossDoors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		directory := startDirectory(t, c)
		ctx, client := t.Context(), c.Node(2).API()
		spec := api.ProviderChange{Secret: ldaptest.ServicePassword, ProviderSpec: api.ProviderSpec{
			Kind: "ldap", URLs: []string{"ldap://127.0.0.1"}, BindName: ldaptest.ServiceName, Allow: []string{"group:finance"},
		}}
		_, err := client.PutProvider(ctx, "corp", spec)
		testkit.OK(t, err)
		got, err := client.TestProviderWith(ctx, "corp", api.ProviderTestUser{User: "ada", Password: "ada pass"})
		if err != nil || !got.OK || !slices.Contains(got.Steps, "the password is correct") {
			t.Errorf("TestProviderWith() = %+v, %v; want the password accepted", got, err)
		}
		c.requireSignIn()

		// Ada gets the form from one door, and submits it at another.
		ada := c.NewBrowser(c.Node(1))
		r := ada.At(c.Node(2)).submitPassword(ada.passwordForm(), "ada", "ada pass")
		if r.header.Get("Refresh") != "0; url="+signInURL+"/doc/sales" {
			t.Fatalf("submit the right password: %v with the headers %v, want a refresh to the document", r, r.header)
		}
		for _, n := range c.Up() {
			if r := ada.At(n).Navigate("/doc/sales"); r.status != http.StatusOK {
				t.Errorf("GET at %s after signing in: %v, want 200", n.Name, r)
			}
		}
		c.Settle()
		if l, err := client.Sessions(ctx, api.SessionFilter{User: "ada"}); err != nil || len(l.Items) != 1 {
			t.Errorf("sessions of ada: %+v, %v; want one", l.Items, err)
		}

		guess := func(name string) {
			t.Helper()
			for i := range 10 {
				n := c.Node(i%3 + 1)
				b := c.NewBrowser(n)
				want := http.StatusForbidden
				if i >= 5 {
					want = http.StatusTooManyRequests
				}
				if r := b.submitPassword(b.passwordForm(), name, "wrong"); r.status != want {
					t.Errorf("wrong password %d of %s at %s: %v, want %d", i+1, name, n.Name, r, want)
				}
			}
		}

		// Local users sign in with the same form, even while the directory is unreachable, and are signed out when removed.
		_, err = client.PutUser(ctx, "night", api.UserChange{Groups: []string{"guests"}, Password: "night pass"})
		testkit.OK(t, err)
		c.WaitSame()
		directory.Lock(func() { directory.Deaf = true })
		night := c.NewBrowser(c.Node(1))
		for _, try := range []struct {
			password string
			want     int
		}{{"night", http.StatusForbidden}, {"", http.StatusForbidden}, {"night pass", http.StatusOK}} {
			if r := night.At(c.Node(2)).submitPassword(night.passwordForm(), "night", try.password); r.status != try.want {
				t.Errorf("sign in a local user with %q: %v, want %d", try.password, r, try.want)
			}
		}
		if r := night.At(c.Node(3)).Navigate("/doc/sales"); r.status != http.StatusOK {
			t.Errorf("GET as the local user: %v, want 200", r)
		}
		guess("night")
		testkit.OK(t, client.RemoveUser(ctx, "night"))
		c.Settle()
		if r := night.At(c.Node(3)).Navigate("/doc/sales"); r.status != http.StatusSeeOther {
			t.Errorf("GET as the removed user: %v, want 303", r)
		}
		directory.Lock(func() { directory.Deaf = false })

		// Only five of ten wrong passwords reach the directory.
		guess("ben")
		directory.Lock(func() {
			wrong := slices.DeleteFunc(slices.Clone(directory.Binds), func(name string) bool {
				return name != "!uid=ben,dc=corp,dc=example"
			})
			if len(wrong) != 5 {
				t.Errorf("the directory received %d wrong passwords, want 5", len(wrong))
			}
		})
	})
}

func TestNewPasswordEndsALocalUsersLockout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		n := c.Node(1)
		c.succeeds(n.API().PutProvider(t.Context(), "corp", api.ProviderChange{ProviderSpec: api.ProviderSpec{Kind: "local"}}))
		c.succeeds(n.API().PutUser(t.Context(), "ada", api.UserChange{Password: "forgotten"}))
		c.requireSignIn()
		submit := func(password string, want int) {
			t.Helper()
			b := c.NewBrowser(n)
			if r := b.submitPassword(b.passwordForm(), "ada", password); r.status != want {
				t.Fatalf("sign in with %q: %v, want %d", password, r, want)
			}
		}
		for range 5 {
			submit("wrong", http.StatusForbidden)
		}
		submit("forgotten", http.StatusTooManyRequests)
		c.succeeds(n.API().PutUser(t.Context(), "ada", api.UserChange{Password: "new password"}))
		c.Settle()
		submit("new password", http.StatusOK)
	})
}

func TestDirectoryThatWithholdsWhoIsDisabledFailsItsTestAndRechecksByPassword(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		directory := startDirectory(t, c)
		directory.Lock(func() {
			root, ada := directory.Entries[0], directory.Entries[1]
			root.Attrs["supportedCapabilities"] = []string{"1.2.840.113556.1.4.800"} // Active Directory
			maps.Copy(ada.Attrs, map[string][]string{"samaccountname": {"ada"}, "objectcategory": {"person"}, "objectclass": {"user"}})
		})

		client := c.Node(1).API()
		set(t, c.Node(1), "door.trusted_networks", "192.0.2.0/24")
		c.succeeds(client.PutProvider(t.Context(), "corp", api.ProviderChange{Secret: ldaptest.ServicePassword, ProviderSpec: api.ProviderSpec{
			Kind: "ldap", URLs: []string{"ldap://127.0.0.1"}, BindName: ldaptest.ServiceName, Allow: []string{"everybody"},
		}}))

		test, err := client.TestProvider(t.Context(), "corp")
		if err != nil || test.OK || !strings.Contains(test.Problem, "userAccountControl") {
			t.Errorf("TestProvider() = %+v, %v; want a failure that names userAccountControl", test, err)
		}

		used, err := client.UseProvider(t.Context(), "corp", api.ProviderUse{URL: signInURL})
		if err != nil || !slices.Contains(used.Warnings, test.Problem) {
			t.Errorf("UseProvider() = %+v, %v; want success, with the test's problem as a warning", used, err)
		}

		c.Settle()
		b := c.NewBrowser(c.Node(1))
		b.submitPassword(b.passwordForm(), "ada", "ada pass")
		b.Navigate("/doc/sales")
		sessions := func() []api.Session {
			list, err := client.Sessions(t.Context(), api.SessionFilter{})
			testkit.OK(t, err)
			return list.Items
		}
		before := sessions()
		recheck := func(want int) {
			t.Helper()
			for range 7 { // The session stays in use, and requests of scripts are never rechecked.
				time.Sleep(10 * time.Minute)
				if r := b.Get("/doc/sales"); r.status != http.StatusOK {
					t.Fatalf("a script's request: %v, want 200", r)
				}
			}
			if r := b.submitPassword(b.passwordForm(), "ada", "ada pass"); r.status != want {
				t.Fatalf("the password at the recheck: %v, want %d", r, want)
			}
		}

		recheck(http.StatusOK)
		r, after := b.Navigate("/doc/sales"), sessions()
		if r.status != http.StatusOK || len(before) != 1 || len(after) != 1 || after[0].ID != before[0].ID {
			t.Errorf("after the recheck: %v in the sessions %v, want 200 in %v", r, after, before)
		}

		directory.Lock(func() { directory.Entries[1].Refused = "AcceptSecurityContext error, data 533, v2580" })
		recheck(http.StatusForbidden)
		if r := b.Navigate("/doc/sales"); r.status != http.StatusSeeOther {
			t.Errorf("a page of the disabled user: %v, want 303", r)
		}
	})
}
