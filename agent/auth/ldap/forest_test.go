package ldap_test

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/ldap"
	"github.com/ushercluster/usher/agent/auth/ldap/ldaptest"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func (s *server) entryOf(uid string) *ldaptest.Entry {
	return s.Entries[slices.IndexFunc(s.Entries, func(e *ldaptest.Entry) bool { return e.DN == "uid="+uid+people })]
}

func TestDirectoryThatWithholdsWhoIsDisabledAdmitsUsersOnlyByPassword(t *testing.T) {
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

		u, err := d.SignIn(t.Context(), "ada", "ada pass", anyTry)
		testkit.OK(t, err)
		expect := func(when string, isWithheld bool) {
			t.Helper()
			_, again := d.UserBySubject(t.Context(), u.Subject)
			_, known := d.UserByPrincipal(t.Context(), "ada", "CORP.EXAMPLE")
			for _, err := range []error{again, known} {
				if errors.Is(err, account.ErrWithheld) != isWithheld || !isWithheld && err != nil {
					t.Errorf("%s %s, the recheck gave %v and the ticket %v, want a need for the password: %t", when, attribute, again, known, isWithheld)
				}
			}
		}
		expect("without", isReported)

		s.Lock(func() { ada.Attrs[attribute] = value })
		expect("with", false)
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
	if err == nil || !strings.Contains(err.Error(), "not allowed") {
		t.Errorf("the sign-in gave %v, want a refusal by the allow list", err)
	}
}

const (
	inCorp = ",dc=corp,dc=example"
	inEU   = ",dc=eu" + inCorp
	inUS   = ",dc=us" + inCorp
)

// addUser adds an enabled account to another domain of a global catalog.
func (s *server) addUser(name, domain string) {
	e := &ldaptest.Entry{DN: "cn=" + name + domain, Password: name + domain, Attrs: maps.Clone(s.entryOf("ada").Attrs)}
	maps.Copy(e.Attrs, map[string][]string{"samaccountname": {name}, "userprincipalname": {name + "@" + domain}, "objectguid": {e.DN}})
	s.Entries = append(s.Entries, e)
}

func TestShortGroupNameMeansOneGroupOfTheForest(t *testing.T) {
	const eve, euSales = "cn=eve" + inEU, "cn=sales" + inEU
	for name, tt := range map[string]struct {
		base, allow           string
		others                []string // the domains that also have a group sales, without eve
		isMember, isAmbiguous bool
	}{
		"the forest's only group":          {"", "sales", nil, true, false},
		"the base's domain has its own":    {"", "sales", []string{inCorp, inUS}, false, false},
		"it is in the base's domain":       {inEU[1:], "SALES", []string{inCorp, inUS}, true, false},
		"two other domains have one":       {"", "sales", []string{inUS}, false, true},
		"a distinguished name is definite": {"", euSales, []string{inCorp, inUS}, true, false},
	} {
		s := activeDirectory(t)
		s.addUser("eve", inEU)
		for _, domain := range append(tt.others, inEU) {
			attrs := map[string][]string{"samaccountname": {"Sales"}, "objectcategory": {"group"}}
			if domain == inEU {
				attrs["member"] = []string{eve}
			}
			s.Entries = append(s.Entries, &ldaptest.Entry{DN: "cn=sales" + domain, Attrs: attrs})
		}
		allowing := s.directory(func(c *ldap.Config) { c.Base, c.Allow = tt.base, []string{"group:" + tt.allow} })
		granting := s.directory(func(c *ldap.Config) { c.Base, c.Groups = tt.base, slices.Repeat([]string{tt.allow}, 60) })

		if _, err := allowing.SignIn(t.Context(), "eve", "eve"+inEU, anyTry); (err == nil) != tt.isMember {
			t.Errorf("%s: SignIn gave %v, want success: %t", name, err, tt.isMember)
		}

		u, err := granting.SignIn(t.Context(), "eve", "eve"+inEU, anyTry)
		testkit.OK(t, err)
		isNamed := slices.ContainsFunc(u.Groups, func(g string) bool { return strings.EqualFold(g, tt.allow) })
		if isNamed != tt.isMember || !slices.Contains(u.Groups, euSales) {
			t.Errorf("%s: grants see the groups %q, want the distinguished name, and %s: %t", name, u.Groups, tt.allow, tt.isMember)
		}

		for _, d := range []*ldap.Directory{allowing, granting} {
			err := d.Try(t.Context(), "", "", func(string, ...any) {})
			if (err != nil) != tt.isAmbiguous || err != nil && !strings.Contains(err.Error(), euSales) {
				t.Errorf("%s: the test gave %v, want a failure that names the groups: %t", name, err, tt.isAmbiguous)
			}
		}
	}
}

func TestTicketAndDomainPrefixSelectTheAccountOfTheirDomain(t *testing.T) {
	s := activeDirectory(t)
	s.addUser("ada", inEU)
	s.addUser("eve", inEU)
	d := s.directory(func(c *ldap.Config) { c.NameClaim = "userPrincipalName" })

	if u, err := d.UserByPrincipal(t.Context(), "ada", "CORP.EXAMPLE"); err != nil || u.Name != "ada@corp.example" {
		t.Errorf("the ticket of ada@CORP.EXAMPLE gave %+v, %v, want her own account", u, err)
	}
	if u, err := d.UserByPrincipal(t.Context(), "eve", "CORP.EXAMPLE"); err == nil {
		t.Errorf("the ticket of eve@CORP.EXAMPLE gave %+v, want a refusal instead of her namesake", u)
	}

	for typed, password := range map[string]string{`CORP\ada`: "ada pass", `eu\ada`: "ada" + inEU} {
		if _, err := d.SignIn(t.Context(), typed, password, anyTry); err != nil {
			t.Errorf("SignIn(%s): %v", typed, err)
		}
	}
	if _, err := d.SignIn(t.Context(), "ada", "ada pass", anyTry); kindOf(t, err) != account.NotAllowed {
		t.Errorf("SignIn without a domain gave %v, want NotAllowed", err)
	}
}

func TestGroupWhoseMembersTheCatalogLacksFailsTheTest(t *testing.T) {
	const global, domainLocal, universal = "-2147483646", "-2147483644", "-2147483640"
	for name, tt := range map[string]struct {
		domain, kind, primary string
		isReported            bool
	}{
		"a global group of another domain":  {inEU, global, "513", true},
		"a local group of another domain":   {inEU, domainLocal, "513", true},
		"a universal group":                 {inEU, universal, "513", false},
		"a primary group":                   {inEU, global, "4000", false},
		"a global group of the same domain": {inCorp, global, "513", false},
	} {
		s := activeDirectory(t)
		s.addUser("eve", inEU)
		s.Entries[len(s.Entries)-1].Attrs["primarygroupid"] = []string{tt.primary}
		s.Entries = append(s.Entries, &ldaptest.Entry{DN: "cn=audit" + tt.domain, Attrs: map[string][]string{
			"samaccountname": {"audit"}, "objectcategory": {"group"}, "objectclass": {"group"}, "grouptype": {tt.kind},
			"objectsid": {"domain\xa0\x0f\x00\x00"},
		}})

		for _, group := range []string{"audit", "cn=audit" + tt.domain} {
			err := s.directory(func(c *ldap.Config) { c.Groups = []string{group} }).Try(t.Context(), "", "", func(string, ...any) {})
			if (err != nil) != tt.isReported || err != nil && !strings.Contains(err.Error(), "universal") {
				t.Errorf("%s, named %s: the test gave %v, want a failure: %t", name, group, err, tt.isReported)
			}
		}
	}
}
