package ldap_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/auth/ldap"
	"github.com/ushercluster/usher/agent/auth/ldap/ldaptest"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func (s *server) entryOf(uid string) *ldaptest.Entry {
	return s.Entries[slices.IndexFunc(s.Entries, func(e *ldaptest.Entry) bool { return e.DN == "uid="+uid+people })]
}

func TestDirectoryThatWithholdsWhoIsDisabledIsReported(t *testing.T) {
	for attribute, isReported := range map[string]bool{"useraccountcontrol": true, "accountexpires": false} {
		s := activeDirectory(t)
		ada := s.entryOf("ada")
		value := ada.Attrs[attribute]
		delete(ada.Attrs, attribute)
		d := s.directory(nil)

		for _, user := range []string{"", "ada"} {
			err := s.directory(nil).Try(t.Context(), user, "", func(string, ...any) {})
			if strings.Contains(fmt.Sprint(err), "userAccountControl") != isReported {
				t.Errorf("without %s, the test of the user %q gave %v, want a failure: %t", attribute, user, err, isReported)
			}
		}

		_, err := d.SignIn(t.Context(), "ada", "ada pass", anyTry)
		testkit.OK(t, err)
		d.Watch(t.Context())
		if got := d.Warning(); (got != "") != isReported || d.Fault() != "" {
			t.Errorf("without %s, the warning is %q and the fault %q, want a warning: %t, and no fault", attribute, got, d.Fault(), isReported)
		}

		s.Lock(func() { ada.Attrs[attribute] = value })
		d.Watch(t.Context())
		if got := d.Warning(); got != "" {
			t.Errorf("once %s is readable, the warning is %q, want none", attribute, got)
		}
	}
}

func TestNamesakesInTwoDomainsAreRefusedIfBothCouldSignIn(t *testing.T) {
	for name, tt := range map[string]struct {
		control   string // of the namesake
		change    func(*ldap.Config)
		isRefused bool
	}{
		"both are enabled":           {"512", nil, true},
		"the namesake is disabled":   {"514", nil, false},
		"the allow list excludes it": {"512", func(c *ldap.Config) { c.Allow = []string{"group:finance"} }, false},
		"the filter excludes it":     {"512", func(c *ldap.Config) { c.Filter = "(&(userPrincipalName={name})(cn=ada))" }, false},
		"names include the domain":   {"512", func(c *ldap.Config) { c.NameClaim = "userPrincipalName" }, false},
	} {
		s := activeDirectory(t)
		namesake := &ldaptest.Entry{DN: "cn=other,dc=child,dc=corp,dc=example", Attrs: maps.Clone(s.entryOf("ada").Attrs)}
		maps.Copy(namesake.Attrs, map[string][]string{
			"userprincipalname": {"ada@child.corp.example"}, "objectguid": {"other"}, "useraccountcontrol": {tt.control}, "cn": {"other"},
		})
		s.Entries = append(s.Entries, namesake)

		_, err := s.directory(tt.change).SignIn(t.Context(), "ada@corp.example", "ada pass", anyTry)
		if (err != nil) != tt.isRefused || err != nil && !strings.Contains(err.Error(), "--name-claim userPrincipalName") {
			t.Errorf("%s: SignIn gave %v, want a refusal with advice: %t", name, err, tt.isRefused)
		}
	}
}

func TestWithheldStateOfUsersWhoMayNotSignInIsNoFault(t *testing.T) {
	s := activeDirectory(t)
	outsider := s.entryOf("off")
	delete(outsider.Attrs, "useraccountcontrol")
	d := s.directory(func(c *ldap.Config) { c.Allow = []string{"group:finance"} })

	var steps []string
	err := d.Try(t.Context(), "", "", func(format string, args ...any) { steps = append(steps, fmt.Sprintf(format, args...)) })
	if err != nil || !strings.Contains(steps[len(steps)-1], "withheld for "+outsider.DN) {
		t.Errorf("the test gave %v after the steps %q, want success, and a last step that names the account", err, steps)
	}

	_, err = d.SignIn(t.Context(), "off", "off pass", anyTry)
	if err == nil || !strings.Contains(err.Error(), "not allowed") || d.Warning() != "" {
		t.Errorf("the sign-in gave %v and the warning %q, want a refusal by the allow list, and no warning", err, d.Warning())
	}
}

func TestWarningAboutAWithheldStateEndsWithTheUsersAccess(t *testing.T) {
	s := activeDirectory(t)
	delete(s.entryOf("ada").Attrs, "useraccountcontrol")
	d := s.directory(nil)
	_, err := d.SignIn(t.Context(), "ada", "ada pass", anyTry)
	testkit.OK(t, err)
	before := d.Warning()

	s.Lock(func() { s.entryOf("ada").Attrs["accountexpires"] = []string{"122756256000000000"} })
	d.Watch(t.Context())
	if before == "" || d.Warning() != "" {
		t.Errorf("the warning is %q before the account has expired and %q afterward, want one only before", before, d.Warning())
	}
}
