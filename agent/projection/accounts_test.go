package projection

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/ldap"
	"github.com/ushercluster/usher/agent/auth/ldap/ldaptest"
	"github.com/ushercluster/usher/fsm"
)

// TestLocalNamesAreNotForTheDirectory: however it is spelled, a directory's user never gets the name of a local user. The error
// does not name that user either, or the door would take their groups away.
func TestLocalNamesAreNotForTheDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := ldaptest.New(t,
			&ldaptest.Entry{Attrs: map[string][]string{"defaultNamingContext": {"dc=corp,dc=example"}, "supportedCapabilities": {"1.2.840.113556.1.4.800"}}},
			&ldaptest.Entry{DN: "cn=night,dc=corp,dc=example", Password: "pass", Attrs: map[string][]string{
				"samaccountname": {"night"}, "userprincipalname": {"night@corp.example"}, "objectcategory": {"person"}, "objectclass": {"user"},
			}},
		)
		w := newWorld(t, 0)
		with := func(allow string) *accounts {
			return &accounts{p: w.start(w.View()), directory: must(ldap.New(ldap.Config{
				URLs: []string{"ldap://localhost"}, Allow: []string{allow}, Dial: server.Dial, Now: time.Now,
			}))}
		}
		anyTry := func(string) error { return nil }
		before, err := with(account.Everybody).SignIn(t.Context(), "Night", "pass", anyTry)
		if err != nil {
			t.Fatal(err)
		}
		w.mustApply(&fsm.PutUser{User: fsm.User{Name: "night", Hash: "$argon2id$v=19$m=8,t=1,p=1$c2FsdHNhbHQ$c3Vtc3Vtc3Vtc3Vt"}})
		refused := func(what string, u *account.User, err error) {
			t.Helper()
			var e *account.Error
			if u != nil || !errors.As(err, &e) || e.Kind != account.NotAllowed || e.User != "" || !strings.Contains(e.Text, "local user") {
				t.Errorf("%s: %+v, %v", what, u, err)
			}
		}
		for _, allow := range []string{account.Everybody, "group:finance"} {
			for _, typed := range []string{"Night", `CORP\night`, "night@corp.example"} {
				u, err := with(allow).SignIn(t.Context(), typed, "pass", anyTry)
				refused(typed, u, err)
			}
			u, err := with(allow).Again(t.Context(), before.Subject)
			refused("the recheck of an earlier sign-in", u, err)
		}
	})
}
