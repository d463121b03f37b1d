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

// TestUsersHaveTickets checks that domain users are signed in without a prompt, that the directory has the final say on their
// identity, and that the old key stays valid after a new one is added.
func TestUsersHaveTickets(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const service, realm = "HTTP/localhost", "CORP.EXAMPLE"
		c := New(t, 3)
		directory := directoryOf(t, c)
		ctx, client := t.Context(), c.Node(2).API()
		spec := api.ProviderSpec{Kind: "ldap", URLs: []string{"ldap://127.0.0.1"}, BindName: ldaptest.ServiceName, Allow: []string{"group:finance"}}
		file := func(version uint8, encryption int32) []byte {
			return kerberostest.Keytab(t, service, realm, version, encryption)
		}
		set(t, c.Node(1), "sign_in.url", signInURL)
		if _, err := client.PutProvider(ctx, "corp", api.ProviderChange{ProviderSpec: spec, Keytab: file(1, kerberostest.RC4)}); err == nil || !strings.Contains(err.Error(), "only weak keys") {
			t.Errorf("RC4: %v", err)
		}
		for version := range uint8(2) {
			p, err := client.PutProvider(ctx, "corp", api.ProviderChange{ProviderSpec: spec, Secret: ldaptest.ServicePassword, Keytab: file(version+1, kerberostest.AES256)})
			if err != nil || !p.HasKeytab {
				t.Fatal(p, err)
			}
		}
		if got, err := client.TestProvider(ctx, "corp"); err != nil || !got.OK || !slices.Contains(got.Steps, "the keytab contains HTTP/localhost@CORP.EXAMPLE, key 2, AES-256") {
			t.Errorf("%+v, %v", got, err)
		}
		set(t, c.Node(1), "sign_in.provider", "corp")
		set(t, c.Node(1), "user.source", "sign-in")
		c.Settle()

		signIn := func(user string, version uint8, want int) *signInBrowser {
			t.Helper()
			v := &signInBrowser{c, map[string]string{}}
			form := v.form(c.Node(1))
			to, token := strings.Replace(form, "/password?", "/kerberos?", 1), kerberostest.Ticket{User: user, Service: service, Realm: realm, Version: version}.Token(t)
			if resp := v.get(c.Node(2), to); resp.StatusCode != http.StatusUnauthorized {
				t.Errorf("%s: %s", user, resp.Status)
			}
			if resp := v.get(c.Node(3), to, "Authorization", kerberostest.Field(token)); resp.StatusCode != want {
				t.Errorf("%s: %s", user, resp.Status)
			}
			return v
		}
		ada := signIn("ada", 2, http.StatusOK)
		for _, n := range c.Up() {
			if resp := ada.get(n, "/doc/sales"); resp.StatusCode != http.StatusOK {
				t.Errorf("%s: %s %s", n.Name, resp.Status, resp.Header.Get("X-Usher-Error"))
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

		if p, err := client.PutProvider(ctx, "corp", api.ProviderChange{ProviderSpec: spec, NoKeytab: true}); err != nil || p.HasKeytab {
			t.Errorf("%+v, %v", p, err)
		}
		c.Settle()
		v := &signInBrowser{c, map[string]string{}}
		if resp := v.get(c.Node(1), strings.Replace(v.form(c.Node(1)), "/password?", "/kerberos?", 1)); resp.StatusCode != http.StatusBadRequest {
			t.Errorf("without a keytab: %s", resp.Status)
		}
	})
}
