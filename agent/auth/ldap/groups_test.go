package ldap_test

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/ldap"
	"github.com/ushercluster/usher/agent/auth/ldap/ldaptest"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// groupNames returns the sorted short names of a user's groups.
func groupNames(u *account.User) []string {
	return slices.Sorted(slices.Values(slices.DeleteFunc(slices.Clone(u.Groups), func(g string) bool { return strings.Contains(g, "=") })))
}

// sid returns a security identifier of the test domain.
func sid(rid byte) string {
	return "\x01\x02\x00\x00\x00\x00\x00\x05\x15\x00\x00\x00" + string([]byte{rid, 2, 0, 0})
}

// TestActiveDirectoryGroupsMatchTheWindowsToken checks that in Active Directory a user is in the groups that Windows puts into their
// token. These include the primary group and exclude distribution lists, whether or not the service account may read tokenGroups.
func TestActiveDirectoryGroupsMatchTheWindowsToken(t *testing.T) {
	for _, readable := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			s := activeDirectory(t)
			add := func(cn, name, kind string, rid byte, members ...string) {
				e := groupOf(cn, members...)
				e.Attrs["samaccountname"], e.Attrs["objectcategory"] = []string{name}, []string{"group"}
				e.Attrs["grouptype"], e.Attrs["objectsid"] = []string{kind}, []string{sid(rid)}
				s.Entries = append(s.Entries, e)
			}
			const security, distribution = "-2147483646", "8"
			s.Entries = s.Entries[:2]
			add("Domain Users", "Domain Users", security, 1)
			add("All Staff", "staff", security, 2, "cn=Domain Users"+groups)
			add("Finance Berlin", "finance", security, 3, "uid=ada"+people)
			add("news", "news", distribution, 4, "uid=ada"+people)
			add("editors", "editors", security, 5, "cn=news"+groups)
			s.Entries = append(s.Entries, &ldaptest.Entry{DN: ldaptest.ServiceName, Password: ldaptest.ServicePassword})
			ada := s.Entries[1].Attrs
			ada["objectsid"], ada["primarygroupid"] = []string{sid(9)}, []string{"513"}
			ada["memberof"] = []string{"cn=Finance Berlin" + groups, "cn=news" + groups}
			if readable {
				ada["tokengroups"] = []string{sid(1), sid(2), sid(3)}
			}
			d := s.directory(func(c *ldap.Config) { c.Allow = []string{"group:Domain Users"} })
			u, err := d.SignIn(t.Context(), "ada", "ada pass", anyTry)
			if err != nil {
				t.Fatalf("tokenGroups readable %v: SignIn: %v", readable, err)
			}
			if got := groupNames(u); !slices.Equal(got, []string{"Domain Users", "finance", "staff"}) {
				t.Errorf("tokenGroups readable %v: groups = %q, want Domain Users, finance and staff", readable, got)
			}
		})
	}
}

func TestAllKindsOfGroupMembershipAreCombined(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		posix := func(name, gid string, members ...string) *ldaptest.Entry {
			return &ldaptest.Entry{
				DN:    "cn=" + name + groups,
				Attrs: map[string][]string{"objectclass": {"posixGroup"}, "gidnumber": {gid}, "memberuid": members},
			}
		}
		s := newServer(t, &ldaptest.Entry{Attrs: map[string][]string{"namingContexts": {"dc=corp,dc=example"}}},
			person("ada", map[string][]string{"memberof": {"cn=dynamic" + groups, "CN=finance" + groups}, "gidnumber": {"100"}}),
			person("ben", map[string][]string{"gidnumber": {"100"}}),
			groupOf("finance", "uid=ada"+people), posix("primary", "100"), posix("wheel", "10", "ada"), posix("others", "11", "ben"),
			&ldaptest.Entry{DN: "cn=unique" + groups, Attrs: map[string][]string{"uniquemember": {"uid=ada" + people}}},
		)
		u, err := s.directory(nil).SignIn(t.Context(), "ada", "ada pass", anyTry)
		testkit.OK(t, err)
		if got := groupNames(u); !slices.Equal(got, []string{"dynamic", "finance", "primary", "unique", "wheel"}) {
			t.Errorf("groups = %q, want dynamic, finance, primary, unique and wheel", got)
		}
	})
}

// TestGroupsAreFoundDespitePunctuationInNames: companies name entries "Last, First (external)". Such names must not break the search
// for groups.
func TestGroupsAreFoundDespitePunctuationInNames(t *testing.T) {
	for _, of := range []func(*testing.T) *server{openDirectory, activeDirectory} {
		synctest.Test(t, func(t *testing.T) {
			s := of(t)
			ada, team := s.Entries[1], groupOf(`Sales\, EMEA (1)`)
			ada.DN = `cn=Lovelace\, Ada (ext*)` + people
			team.Attrs["member"], team.Attrs["objectcategory"] = []string{ada.DN}, []string{"group"}
			outer := groupOf("R&D", team.DN)
			outer.Attrs["objectcategory"] = []string{"group"}
			s.Entries = append(s.Entries, team, outer)
			d := s.directory(func(c *ldap.Config) { c.Allow = []string{"group:Sales, EMEA (1)"} })
			u, err := d.SignIn(t.Context(), "ada", "ada pass", anyTry)
			if err != nil || !slices.Equal(groupNames(u), []string{"R&D", "Sales, EMEA (1)"}) {
				t.Errorf("SignIn = %+v, %v, want the groups R&D and Sales, EMEA (1)", u, err)
			}
		})
	}
}

// TestMemberUIDMatchesAUserNamedByCN: memberUid holds the login name, which need not be in the user's distinguished name. Operators paste
// the group's distinguished name with other spaces and capitals than the directory has.
func TestMemberUIDMatchesAUserNamedByCN(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openDirectory(t)
		s.Entries[1].DN = "cn=Ada Lovelace" + people
		s.Entries = append(s.Entries, &ldaptest.Entry{DN: "cn=lab" + groups, Attrs: map[string][]string{"memberuid": {"ada"}}})
		d := s.directory(func(c *ldap.Config) { c.Allow = []string{"group:CN=Lab, OU=Groups,DC=corp,DC=example"} })
		if _, err := d.SignIn(t.Context(), "ada", "ada pass", anyTry); err != nil {
			t.Error(err)
		}
		if _, err := d.SignIn(t.Context(), "ben", "ben pass", anyTry); kindOf(t, err) != account.NotAllowed {
			t.Errorf("SignIn of a user outside the group = %v, want NotAllowed", err)
		}
	})
}

// TestDomainPrefixMustBeTheUsersDomain checks that DOMAIN\ada is ada only if DOMAIN is her domain. Otherwise the password is not sent.
func TestDomainPrefixMustBeTheUsersDomain(t *testing.T) {
	for _, c := range []struct {
		netBIOS, typed string
		want           bool
	}{
		{"", `corp\ada`, true}, {"", `OTHER\ada`, false}, {"", `\ada`, false},
		{"ACME", `acme\ada`, true}, {"ACME", `Corp.Example\ada`, true}, {"ACME", `CORP\ada`, false}, {"ACME", `OTHER\ada`, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := activeDirectory(t)
			const config = "cn=configuration,dc=corp,dc=example"
			s.Entries[0].Attrs["configurationNamingContext"] = []string{config}
			domain := func(name, dns string) *ldaptest.Entry {
				return &ldaptest.Entry{
					DN: "cn=" + name + ",cn=partitions," + config, Attrs: map[string][]string{"netbiosname": {name}, "dnsroot": {dns}},
				}
			}
			if c.netBIOS != "" {
				s.Entries = append(s.Entries, domain("OTHER", "other.example"), domain(c.netBIOS, "corp.example"))
			}
			_, err := s.directory(nil).SignIn(t.Context(), c.typed, "ada pass", anyTry)
			if (err == nil) != c.want || err != nil && kindOf(t, err) != account.Wrong {
				t.Errorf("NetBIOS name %q: SignIn(%s) = %v, want success (or else Wrong): %t", c.netBIOS, c.typed, err, c.want)
			}
			s.Lock(func() {
				if slices.Contains(s.Binds, "uid=ada"+people) != c.want {
					t.Errorf("NetBIOS name %q: SignIn(%s) bound as %q, want ada among them: %t", c.netBIOS, c.typed, s.Binds, c.want)
				}
			})
		})
	}
}
