package ldap_test

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/ldap"
	"github.com/ushercluster/usher/agent/auth/ldap/ldaptest"
	"github.com/ushercluster/usher/agent/base/testkit"
)

const (
	people = ",ou=people,dc=corp,dc=example"
	groups = ",ou=groups,dc=corp,dc=example"
)

// server is an in-memory LDAP server.
type server struct {
	*ldaptest.Server
	t *testing.T
}

func newServer(t *testing.T, entries ...*ldaptest.Entry) *server {
	return &server{ldaptest.New(t, entries...), t}
}

func person(uid string, more map[string][]string) *ldaptest.Entry {
	e := &ldaptest.Entry{
		DN: "uid=" + uid + people, Password: uid + " pass",
		Attrs: map[string][]string{"uid": {uid}, "entryuuid": {"id of " + uid}, "cn": {uid}},
	}
	maps.Copy(e.Attrs, more)
	return e
}

func groupOf(name string, members ...string) *ldaptest.Entry {
	return &ldaptest.Entry{DN: "cn=" + name + groups, Attrs: map[string][]string{"cn": {name}, "member": members}}
}

// openDirectory returns a server with the standard attributes (RFC 4519) and nested groups.
func openDirectory(t *testing.T) *server {
	return newServer(t,
		&ldaptest.Entry{Attrs: map[string][]string{"namingContexts": {"dc=corp,dc=example"}}},
		person("ada", map[string][]string{"mail": {"ada@corp.example"}}), person("ben", nil),
		person("eve", map[string][]string{"nsaccountlock": {"TRUE"}}), person("twin", nil),
		&ldaptest.Entry{DN: "uid=twin,ou=old,dc=corp,dc=example", Attrs: map[string][]string{"uid": {"twin"}}},
		groupOf("finance", "uid=ada"+people), groupOf("analysts", "cn=finance"+groups),
		groupOf("all", "cn=analysts"+groups, "cn=all"+groups),
	)
}

// activeDirectory returns a server that behaves like Active Directory.
func activeDirectory(t *testing.T) *server {
	user := func(name, control string, more map[string][]string) *ldaptest.Entry {
		e := person(name, map[string][]string{
			"samaccountname": {name}, "userprincipalname": {name + "@corp.example"},
			"objectguid": {"\x00\xff" + name}, "objectcategory": {"person"}, "objectclass": {"user"},
			"useraccountcontrol": {control}, "accountexpires": {"9223372036854775807"},
		})
		maps.Copy(e.Attrs, more)
		return e
	}
	refused := func(e *ldaptest.Entry, code string) *ldaptest.Entry {
		e.Refused = "80090308: LdapErr: DSID-0C09044E, comment: AcceptSecurityContext error, data " + code + ", v2580"
		return e
	}
	finance, analysts := groupOf("Finance Berlin", "uid=ada"+people), groupOf("analysts", "cn=Finance Berlin"+groups)
	finance.Attrs["samaccountname"], analysts.Attrs["samaccountname"] = []string{"finance"}, []string{"analysts"}
	finance.Attrs["objectcategory"], analysts.Attrs["objectcategory"] = []string{"group"}, []string{"group"}
	return newServer(t,
		&ldaptest.Entry{Attrs: map[string][]string{
			"defaultNamingContext":  {"dc=corp,dc=example"},
			"namingContexts":        {"dc=corp,dc=example", "cn=configuration,dc=corp,dc=example"},
			"supportedCapabilities": {"1.2.840.113556.1.4.800"},
		}},
		user("ada", "512", nil), user("off", "514", nil),
		user("gone", "512", map[string][]string{"accountexpires": {"122756256000000000"}}),
		refused(user("locked", "512", nil), "775"), refused(user("expired", "512", nil), "532"),
		refused(user("new", "512", nil), "773"), refused(user("closed", "512", nil), "533"),
		refused(user("left", "512", nil), "701"), refused(user("wrong", "512", nil), "52e"), finance, analysts,
	)
}

func (s *server) directory(change func(*ldap.Config)) *ldap.Directory {
	s.t.Helper()
	c := ldap.Config{
		URLs: []string{"ldaps://dc1.corp.example"}, BindName: ldaptest.ServiceName, BindPassword: ldaptest.ServicePassword,
		Allow: []string{account.Everybody}, CA: s.CA, Dial: s.Dial, Now: time.Now,
	}
	if change != nil {
		change(&c)
	}
	d, err := ldap.New(c)
	testkit.OK(s.t, err)
	return d
}

func anyTry(string) error { return nil }

func kindOf(t *testing.T, err error) account.Kind {
	t.Helper()
	var e *account.Error
	if !errors.As(err, &e) {
		t.Fatalf("got the error %v, want an *account.Error", err)
	}
	return e.Kind
}

// TestSignInReturnsTheUserWithNestedGroups checks the user and their nested groups for each kind of directory, which must be detected
// automatically.
func TestSignInReturnsTheUserWithNestedGroups(t *testing.T) {
	for _, c := range []struct {
		name   string
		of     func(*testing.T) *server
		typed  []string
		change func(*server)
		want   *account.User
	}{
		{"a directory", openDirectory, []string{"ada", " Ada "}, nil, &account.User{
			Subject: "uuid:id of ada", Name: "ada", By: "everybody",
			Claims: map[string]string{"email": "ada@corp.example", "name": "ada", "preferred_username": "ada"},
			Groups: []string{"finance", "cn=finance" + groups, "analysts", "cn=analysts" + groups, "all", "cn=all" + groups},
		}},
		{"with memberOf", openDirectory, []string{"ada"}, func(s *server) {
			s.Entries[1].Attrs["memberof"] = []string{"cn=analysts" + groups}
		}, &account.User{
			Subject: "uuid:id of ada", Name: "ada", By: "everybody",
			Claims: map[string]string{"email": "ada@corp.example", "name": "ada", "preferred_username": "ada"},
			Groups: []string{"analysts", "cn=analysts" + groups, "finance", "cn=finance" + groups, "all", "cn=all" + groups},
		}},
		{"Active Directory", activeDirectory, []string{"ada", `CORP\ada`, "ada@corp.example"}, nil, &account.User{
			Subject: "guid:00ff616461", Name: "ada", By: "everybody",
			Claims: map[string]string{"name": "ada", "preferred_username": "ada@corp.example"},
			Groups: []string{"finance", "cn=Finance Berlin" + groups, "analysts", "cn=analysts" + groups},
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := c.of(t)
				if c.change != nil {
					c.change(s)
				}
				d := s.directory(nil)
				for _, typed := range c.typed {
					tried := ""
					u, err := d.SignIn(t.Context(), typed, "ada pass", func(subject string) error { tried = subject; return nil })
					testkit.OK(t, err)
					if diff := cmp.Diff(c.want, u); diff != "" || tried != u.Subject {
						t.Errorf("SignIn(%q) called try with %q, want the user's subject; user (-want +got):\n%s", typed, tried, diff)
					}
				}
				u, err := d.UserBySubject(t.Context(), c.want.Subject)
				testkit.OK(t, err)
				if diff := cmp.Diff(c.want, u); diff != "" {
					t.Errorf("UserBySubject (-want +got):\n%s", diff)
				}
			})
		})
	}
}

// TestSignInExplainsEachRefusal checks that each reason for a refusal has its own message and that no error reveals a password.
func TestSignInExplainsEachRefusal(t *testing.T) {
	for _, c := range []struct {
		name           string
		of             func(*testing.T) *server
		typed, pass    string
		change         func(*ldap.Config)
		kind           account.Kind
		want           string
		passwordIsSent bool
	}{
		{"wrong password", openDirectory, "ada", "secret", nil, account.Wrong, "wrong", true},
		{"no password", openDirectory, "ada", "", nil, account.Wrong, "password is empty", false},
		{"nobody", openDirectory, "zoe", "secret", nil, account.Wrong, "no such user", false},
		{"a pattern", openDirectory, "a*", "secret", nil, account.Wrong, "no such user", false},
		{"a filter", openDirectory, "x)(uid=ada", "secret", nil, account.Wrong, "no such user", false},
		{"two of one name", openDirectory, "twin", "twin pass", nil, account.NotAllowed, "more than one", false},
		{"a closed account", openDirectory, "eve", "eve pass", nil, account.Disabled, "disabled", true},
		{"not on the allow list", openDirectory, "ben", "ben pass", func(c *ldap.Config) { c.Allow = []string{"group:finance"} }, account.NotAllowed, "no group", true},
		{"Windows: disabled", activeDirectory, "off", "off pass", nil, account.Disabled, "disabled", true},
		{"Windows: disabled, as it says itself", activeDirectory, "closed", "secret", nil, account.Disabled, "disabled", true},
		{"Windows: expired", activeDirectory, "gone", "gone pass", nil, account.Disabled, "expired", true},
		{"Windows: expired, as it says itself", activeDirectory, "left", "secret", nil, account.Disabled, "expired", true},
		{"Windows: locked", activeDirectory, "locked", "secret", nil, account.Locked, "locked", true},
		{"Windows: old password", activeDirectory, "expired", "secret", nil, account.OldPassword, "expired", true},
		{"Windows: first password", activeDirectory, "new", "secret", nil, account.OldPassword, "changed", true},
		{"Windows: wrong password", activeDirectory, "wrong", "secret", nil, account.Wrong, "wrong", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := c.of(t)
				_, err := s.directory(c.change).SignIn(t.Context(), c.typed, c.pass, anyTry)
				if kindOf(t, err) != c.kind || !strings.Contains(err.Error(), c.want) ||
					c.pass != "" && strings.Contains(err.Error(), c.pass) {
					t.Errorf("SignIn = %v, want an error of kind %d with %q and without the password", err, c.kind, c.want)
				}
				s.Lock(func() {
					if slices.Contains(s.Binds, "") {
						t.Error("the directory got an anonymous bind, want none")
					}
				})
			})
		})
	}
}

func TestAllowListComparesGroupsByLDAPRules(t *testing.T) {
	synctest.Test(t, testAllowListComparesGroupsByLDAPRules)
}

func testAllowListComparesGroupsByLDAPRules(t *testing.T) {
	for allow, want := range map[string]bool{
		"group:FINANCE": true, "group:all": true, "group:CN=finance, ou=groups,dc=corp,dc=example": true,
		"group:cn=finance,ou=other,dc=corp,dc=example": false, "group:fin": false,
	} {
		d := openDirectory(t).directory(func(c *ldap.Config) { c.Allow = []string{allow} })
		if u, err := d.SignIn(t.Context(), "ada", "ada pass", anyTry); (err == nil) != want || want && u.By != allow {
			t.Errorf("SignIn with the allow entry %q = %v, want allowed by it: %t", allow, err, want)
		}
	}
}

func TestRecheckDetectsUsersWhoLostAccess(t *testing.T) {
	synctest.Test(t, testRecheckDetectsUsersWhoLostAccess)
}

func testRecheckDetectsUsersWhoLostAccess(t *testing.T) {
	s := openDirectory(t)
	d := s.directory(func(c *ldap.Config) { c.Filter = "(&(uid={name})(cn=ada))" })
	for _, c := range []struct {
		subject string
		kind    account.Kind
	}{
		{"uuid:id of zoe", account.NotAllowed}, {"uuid:id of ben", account.NotAllowed},
		{"dn:uid=ada,dc=other", account.NotAllowed}, {"dn:uid=zoe" + people, account.NotAllowed}, {"", account.NotAllowed},
	} {
		if _, err := d.UserBySubject(t.Context(), c.subject); kindOf(t, err) != c.kind {
			t.Errorf("UserBySubject(%q) = %v, want an error of kind %d", c.subject, err, c.kind)
		}
	}
	if u, err := d.UserBySubject(t.Context(), "dn:uid=ada"+people); err != nil || u.Name != "ada" {
		t.Errorf("UserBySubject by DN = %v, %v, want ada", u, err)
	}
	s.Lock(func() { s.Entries[1].Attrs["nsaccountlock"] = []string{"TRUE"} })
	if _, err := d.UserBySubject(t.Context(), "uuid:id of ada"); kindOf(t, err) != account.Disabled {
		t.Errorf("UserBySubject for a locked account = %v, want Disabled", err)
	}
}

func TestWorkingServerIsPreferredAfterFailover(t *testing.T) {
	synctest.Test(t, testWorkingServerIsPreferredAfterFailover)
}

func testWorkingServerIsPreferredAfterFailover(t *testing.T) {
	s := openDirectory(t)
	s.Down["dc1.corp.example:636"] = true
	d := s.directory(func(c *ldap.Config) { c.URLs = append(c.URLs, "ldap://dc2.corp.example") })
	_, err := d.SignIn(t.Context(), "ada", "ada pass", anyTry)
	testkit.OK(t, err)
	s.Lock(func() { s.Down["dc1.corp.example:636"], s.Down["dc2.corp.example:389"] = false, false })
	said := ""
	testkit.OK(t, d.Try(t.Context(), "ada", "ada pass", func(format string, args ...any) { said += fmt.Sprintf(format, args...) + "\n" }))
	if want := `ldap://dc2.corp.example responds over StartTLS
it accepts the service account cn=usher,dc=corp,dc=example
it is a directory, with users below dc=corp,dc=example
ada is uid=ada,ou=people,dc=corp,dc=example
the password is correct
groups: finance, analysts, all
the user's name in usher is ada, and sign-in is allowed by everybody
`; said != want {
		t.Errorf("Try reported (-want +got):\n%s", cmp.Diff(want, said))
	}
	s.Lock(func() { s.Down["dc1.corp.example:636"], s.Down["dc2.corp.example:389"] = true, true })
	if _, err := d.SignIn(t.Context(), "ada", "ada pass", anyTry); kindOf(t, err) != account.Unreachable ||
		!strings.Contains(err.Error(), "dc1") || !strings.Contains(err.Error(), "dc2") {
		t.Errorf("SignIn with both servers down = %v, want Unreachable, naming both", err)
	}
}

// TestServiceAccountIsNotLocked checks that a wrong service account password is sent only once, however many users sign in.
func TestServiceAccountIsNotLocked(t *testing.T) { synctest.Test(t, testServiceAccountIsNotLocked) }

func testServiceAccountIsNotLocked(t *testing.T) {
	s := openDirectory(t)
	now := time.Now()
	d := s.directory(func(c *ldap.Config) {
		c.URLs, c.BindPassword, c.Now = append(c.URLs, "ldaps://dc2.corp.example"), "old", func() time.Time { return now }
	})
	for range 3 {
		if _, err := d.SignIn(t.Context(), "ada", "ada pass", anyTry); kindOf(t, err) != account.Unreachable ||
			!strings.Contains(err.Error(), "service account") {
			t.Errorf("SignIn = %v, want Unreachable, naming the service account", err)
		}
	}
	s.Lock(func() {
		if len(s.Binds) != 1 {
			t.Errorf("three sign-ins bound as %q, want one bind", s.Binds)
		}
		s.Entries[len(s.Entries)-1].Password = "old"
	})
	now = now.Add(time.Hour)
	if _, err := d.SignIn(t.Context(), "ada", "ada pass", anyTry); err != nil {
		t.Error(err)
	}
}

func TestPasswordsAreSentOnlyOverTLSOrLoopback(t *testing.T) {
	synctest.Test(t, testPasswordsAreSentOnlyOverTLSOrLoopback)
}

func testPasswordsAreSentOnlyOverTLSOrLoopback(t *testing.T) {
	for _, c := range []struct {
		url    string
		change func(*server)
		own    string // which CA is configured
		want   string
		clear  int
	}{
		{"ldap://dc1.corp.example", nil, "", "", 0},
		{"ldap://dc1.corp.example", func(s *server) { s.NoTLS = true }, "", "StartTLS failed", 0},
		{"ldap://localhost", func(s *server) { s.NoTLS = true }, "", "", 3},
		{"ldaps://dc1.corp.example", nil, "none", "the directory's CA", 0},
		{"ldap://dc1.corp.example", nil, "none", "the directory's CA", 0},
		{"ldaps://other.corp.example", nil, "", "other.corp.example", 0},
	} {
		s := openDirectory(t)
		if c.change != nil {
			c.change(s)
		}
		d := s.directory(func(l *ldap.Config) {
			l.URLs = []string{c.url}
			if c.own != "" {
				l.CA = newServer(t).CA
			}
		})
		_, err := d.SignIn(t.Context(), "ada", "ada pass", anyTry)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("SignIn at %s = %v, want the error %q", c.url, err, c.want)
		}
		s.Lock(func() {
			if s.Clear != c.clear {
				t.Errorf("%s got %d unencrypted binds, want %d", c.url, s.Clear, c.clear)
			}
		})
	}
}

func TestMisbehavingServersCountAsUnreachable(t *testing.T) {
	for _, c := range []struct {
		name, want string
		change     func(*server)
	}{
		{"a referral", "returned a referral", func(s *server) { s.Refer = true }},
		{"too much", "more than 8 MiB", func(s *server) { s.Limit = 3 << 20 }},
		{"silence", "", func(s *server) { s.Deaf = true }},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := openDirectory(t)
				c.change(s)
				began := time.Now()
				_, err := s.directory(nil).SignIn(t.Context(), "ada", "ada pass", anyTry)
				if kindOf(t, err) != account.Unreachable || !strings.Contains(err.Error(), c.want) || time.Since(began) > 15*time.Second {
					t.Errorf("SignIn took %v and returned %v, want Unreachable with %q within 15s", time.Since(began), err, c.want)
				}
			})
		})
	}
}

// TestTryCallbackCanPreventThePasswordCheck checks that the try callback can prevent a password check, and that it is also called for
// accounts that do not exist.
func TestTryCallbackCanPreventThePasswordCheck(t *testing.T) {
	synctest.Test(t, testTryCallbackCanPreventThePasswordCheck)
}

func testTryCallbackCanPreventThePasswordCheck(t *testing.T) {
	s := openDirectory(t)
	enough := errors.New("enough")
	for _, name := range []string{"ada", "zoe"} {
		if _, err := s.directory(nil).SignIn(t.Context(), name, "ada pass", func(string) error { return enough }); !errors.Is(err, enough) {
			t.Errorf("SignIn(%s) = %v, want the callback's error", name, err)
		}
	}
	s.Lock(func() {
		if slices.Contains(s.Binds, "uid=ada"+people) {
			t.Error("the directory got a bind for ada, want none")
		}
	})
}

func TestCheckRejectsInvalidConfigurations(t *testing.T) {
	for _, c := range []struct {
		change func(*ldap.Config)
		want   string
	}{
		{func(*ldap.Config) {}, ""},
		{func(c *ldap.Config) { c.URLs = nil }, "needs an address"},
		{func(c *ldap.Config) { c.URLs = []string{"https://corp.example"} }, "not a valid LDAP URL"},
		{func(c *ldap.Config) { c.URLs = []string{"ldaps://ada:pass@corp.example"} }, "not a valid LDAP URL"},
		{func(c *ldap.Config) { c.CA = "x" }, "PEM"},
		{func(c *ldap.Config) { c.Base = "corp.example" }, "distinguished name"},
		{func(c *ldap.Config) { c.Filter = "(uid=ada)" }, "not a valid user filter"},
		{func(c *ldap.Config) { c.Filter = "(uid={name}" }, "not a valid user filter"},
		{func(c *ldap.Config) { c.Allow = []string{"domain:corp.example"} }, "group:NAME"},
	} {
		cfg := ldap.Config{
			URLs: []string{"ldaps://dc1.corp.example"}, Base: "dc=corp,dc=example", Filter: "(mail={name})", Allow: []string{"everybody"},
		}
		c.change(&cfg)
		if err := ldap.Check(cfg); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("Check = %v, want the error %q", err, c.want)
		}
	}
}
