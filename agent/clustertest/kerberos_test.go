package clustertest

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/kerberos/kerberostest"
	"github.com/ushercluster/usher/agent/auth/ldap/ldaptest"
)

// TestKerberosTicketSignsUserIn checks that domain users are signed in without a prompt, that the directory has the final say on their
// identity, and that the old key stays valid after a new one is added.
func TestKerberosTicketSignsUserIn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const service, realm = "HTTP/localhost", "CORP.EXAMPLE"
		c := New(t, 3)
		directory := startDirectory(t, c)
		ctx, client := t.Context(), c.Node(2).API()
		spec := api.ProviderSpec{
			Kind: "ldap", URLs: []string{"ldap://127.0.0.1"}, BindName: ldaptest.ServiceName, Allow: []string{"group:finance"},
		}
		file := func(version uint8, encryption int32) []byte {
			return kerberostest.Keytab(t, service, realm, version, encryption)
		}

		// A keytab needs strong keys. A second one adds to the first.
		set(t, c.Node(1), "sign_in.url", signInURL)
		weak := api.ProviderChange{ProviderSpec: spec, Keytab: file(1, kerberostest.RC4)}
		if _, err := client.PutProvider(ctx, "corp", weak); err == nil || !strings.Contains(err.Error(), "only weak keys") {
			t.Errorf("PutProvider with an RC4 keytab: %v, want an error about weak keys", err)
		}
		for version := range uint8(2) {
			p, err := client.PutProvider(ctx, "corp", api.ProviderChange{
				ProviderSpec: spec, Secret: ldaptest.ServicePassword, Keytab: file(version+1, kerberostest.AES256),
			})
			if err != nil || !p.HasKeytab {
				t.Fatalf("PutProvider with a keytab = %+v, %v; want HasKeytab", p, err)
			}
		}
		got, err := client.TestProvider(ctx, "corp")
		if err != nil || !got.OK || !slices.Contains(got.Steps, "the keytab contains HTTP/localhost@CORP.EXAMPLE, key 2, AES-256") {
			t.Errorf("TestProvider() = %+v, %v; want OK with key 2", got, err)
		}
		c.requireSignIn()

		// A ticket is valid if its key is known and the directory allows its user.
		kerberosPath := func(b browser) string { return strings.Replace(b.passwordForm(), "/password?", "/kerberos?", 1) }
		signIn := func(user string, version uint8, want int) browser {
			t.Helper()
			b := c.NewBrowser(c.Node(1))
			path, token := kerberosPath(b), kerberostest.Ticket{User: user, Service: service, Realm: realm, Version: version}.Token(t)
			if r := b.At(c.Node(2)).Navigate(path); r.status != http.StatusUnauthorized {
				t.Errorf("sign in %s without a ticket: %v, want 401", user, r)
			}
			if r := b.At(c.Node(3)).Navigate(path, "Authorization", kerberostest.Field(token)); r.status != want {
				t.Errorf("sign in %s with a ticket for key %d: %v, want %d", user, version, r, want)
			}
			return b
		}
		ada := signIn("ada", 2, http.StatusOK)
		for _, n := range c.Up() {
			if r := ada.At(n).Navigate("/doc/sales"); r.status != http.StatusOK {
				t.Errorf("GET at %s after signing in: %v, want 200", n.Name, r)
			}
		}
		signIn("ben", 1, http.StatusOK)
		signIn("ben", 3, http.StatusForbidden)
		signIn("zoe", 2, http.StatusForbidden)
		directory.Lock(func() {
			for _, e := range directory.Entries {
				if e.Attrs["uid"] != nil {
					e.Attrs["pwdaccountlockedtime"] = []string{"20000101000000Z"}
				}
			}
		})
		signIn("ben", 2, http.StatusForbidden)

		// Without a keytab, tickets are not requested.
		if p, err := client.PutProvider(ctx, "corp", api.ProviderChange{ProviderSpec: spec, NoKeytab: true}); err != nil || p.HasKeytab {
			t.Errorf("PutProvider with NoKeytab = %+v, %v; want no keytab", p, err)
		}
		c.Settle()
		b := c.NewBrowser(c.Node(1))
		if r := b.Navigate(kerberosPath(b)); r.status != http.StatusBadRequest {
			t.Errorf("sign in by Kerberos without a keytab: %v, want 400", r)
		}
	})
}
