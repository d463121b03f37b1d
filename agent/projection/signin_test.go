package projection

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/ldap"
	"github.com/ushercluster/usher/agent/auth/ldap/ldaptest"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

func TestSignInIsOffByDefaultAndNormalizesNames(t *testing.T) {
	if s := testProjection().signInSettings(viewWith(t), nil); s != nil {
		t.Errorf("signInSettings by default = %+v, want nil", s)
	}
	v := viewWith(t, &fsm.SetSetting{Key: "user.source", Value: "sign-in"}, &fsm.SetSetting{Key: signInURL, Value: "https://bi.example/"},
		&fsm.SetSetting{Key: "user.ignore_case", Value: "true"})
	s := testProjection().signInSettings(v, nil)
	if s == nil || s.URL != "https://bi.example" || s.Open {
		t.Fatalf("signInSettings = %+v, want the URL without its slash, and not open", s)
	}
	if name, err := s.Named(" Ada "); name != "ada" || err != nil {
		t.Errorf("Named(\" Ada \") = %q, %v; want ada", name, err)
	}
	if _, err := s.Named(" "); err == nil {
		t.Error("Named of a blank name succeeded, want an error")
	}
}

var corp = &fsm.PutProvider{Provider: fsm.Provider{
	Name: "corp", Issuer: "https://corp.example", ClientID: "usher", NameClaim: "sub", Allow: []string{"everybody"},
}}

// TestApplicationHostsNeedAUsableSignInURL checks that an application's own sign_in.url applies only to it, and that hosts without
// HTTPS or a certificate are reported.
func TestApplicationHostsNeedAUsableSignInURL(t *testing.T) {
	const own, cluster = "https://wiki.example", "https://bi.example"
	for _, c := range []struct {
		name, url string
		hosts     []string
		own       []fsm.Pair
		want      string // the sign-in URL to which the provider redirects
		further   int
		notice    string
		problems  string
	}{
		{"by way of the cluster's address", cluster, []string{"wiki.example"}, nil, cluster, 1, "", ""},
		{"at an address of its own", cluster, []string{"wiki.example"}, []fsm.Pair{{Key: signInURL, Value: own}}, own, 0, "", ""},
		{"nobody has one", "", []string{"wiki.example"}, nil, "", 1, signInURL + " is not set", ""},
		{"without https", "http://localhost:8080", []string{"wiki.example"}, nil, "http://localhost:8080", 1,
			"users cannot sign in at wiki.example;", "users cannot sign in at wiki.example:"},
		{"on this machine", "http://localhost:8080", []string{"wiki.localhost"}, nil, "http://localhost:8080", 1, "", "refuse wiki.localhost"},
		{"from elsewhere to this machine", cluster, []string{"wiki.localhost"}, nil, cluster, 1,
			"users cannot sign in at wiki.localhost;", "users cannot sign in at wiki.localhost:"},
		{"without a certificate", cluster, []string{"wiki.other"}, nil, cluster, 1, "", "refuse wiki.other"},
	} {
		t.Run(c.name, func(t *testing.T) {
			v := viewWith(t, corp, &fsm.SetSetting{Key: signInProvider, Value: "corp"}, &fsm.SetSetting{Key: signInURL, Value: c.url},
				&fsm.SetSetting{Key: "user.source", Value: "sign-in"},
				&fsm.PutApplication{Application: fsm.Application{
					Name: "wiki", Hosts: c.hosts, Engines: []string{"shiny"}, Settings: c.own,
				}})
			p, wiki := testProjection(), v.Application("wiki")
			p.certificate = func(host string) bool { return strings.HasSuffix(host, ".example") }
			p.applyProvider(v, v.Providers())
			set, err := p.applicationSettings(v.For(wiki), wiki)
			testkit.OK(t, err)
			if set.SignIn.URL != c.want || len(set.SignIn.Hosts) != c.further {
				t.Errorf("the sign-in URL is %q with the hosts %q, want %q and %d hosts",
					set.SignIn.URL, set.SignIn.Hosts, c.want, c.further)
			}
			for _, n := range p.Notices.All(p.Now()) {
				if n.About == noticeSignIn && !n.Critical {
					t.Errorf("the notice %q is a warning, want it critical because users are locked out", n.Text)
				}
			}
			if said := strings.Join(p.Notices.List(p.Now()), "\n"); !strings.Contains(said, c.notice) || c.notice == "" && said != "" {
				t.Errorf("the notices are %q, want %q", said, c.notice)
			}
			if said := fmt.Sprint(p.HostProblems(v, wiki)); !strings.Contains(said, c.problems) || c.problems == "" && said != "[]" {
				t.Errorf("HostProblems = %q, want %q", said, c.problems)
			}
		})
	}
}

// TestSignInHostServesOtherApplicationsAndConsoles checks that the host in sign_in.url handles sign-in for other applications and
// consoles, even if the default application does not use sign-in.
func TestSignInHostServesOtherApplicationsAndConsoles(t *testing.T) {
	v := viewWith(t, corp, &fsm.SetSetting{Key: signInProvider, Value: "corp"},
		&fsm.SetSetting{Key: signInURL, Value: "https://bi.example"},
		&fsm.SetSetting{Key: signInConsoles, Value: "https://BI1.example:14748/"},
		&fsm.SetSetting{Key: signInHosts, Value: "Reports.example"},
		&fsm.PutApplication{Application: fsm.Application{Name: "wiki", Hosts: []string{"wiki.example"}, Engines: []string{"shiny"}}})
	p := testProjection()
	p.applyProvider(v, v.Providers())
	set, err := p.allSettings(v)
	testkit.OK(t, err)
	if g := set.Gate; set.SignIn != nil || g == nil || g.URL != "https://bi.example" ||
		g.Consoles[0] != "https://bi1.example:14748" || g.Hosts[0] != "reports.example" {
		t.Errorf("allSettings has SignIn %+v and Gate %+v, want only a gate, with normalized consoles and hosts", set.SignIn, g)
	}
	p.certificate = func(host string) bool { return host != "reports.example" }
	if got := p.HostProblems(v, nil); len(got) != 1 || !strings.Contains(got[0].Text, "reports.example") {
		t.Errorf("HostProblems = %q, want one about reports.example", got)
	}
	for key, values := range map[string]map[string]bool{
		signInHosts: {"a.example,*.b.example": true, "https://a.example": false, "a.example:8443": false, "*": false},
		signInConsoles: {
			"https://bi1.example:14748,https://bi2.example": true, "http://localhost:14748": true,
			"http://bi1.example": false, "bi1.example": false,
		},
	} {
		for value, ok := range values {
			if err := validateSetting(key, value); (err == nil) != ok {
				t.Errorf("validateSetting(%s, %q) = %v, want valid: %t", key, value, err, ok)
			}
		}
	}
}

func TestSignInURLMustBeHTTPSOrLoopback(t *testing.T) {
	for text, ok := range map[string]bool{
		"https://bi.example": true, "https://bi.example:8443/": true, "http://localhost:8080": true,
		"http://127.0.0.1:8080": true, "http://[::1]": true,
		"http://bi.example": false, "bi.example": false, "https://bi.example/app": false, "https://a@bi.example": false,
		"https://": false, "javascript:alert(1)": false,
		"https://bi.example?x": false, "http://localhost.evil.example": false, "HTTPS://bi.example": false,
	} {
		if err := validateSetting(signInURL, text); (err == nil) != ok {
			t.Errorf("validateSetting(sign_in.url, %q) = %v, want valid: %t", text, err, ok)
		}
	}
}

func TestSignInEndsOnRevocationSignOutOrAChangeOfProvider(t *testing.T) {
	corp := fsm.Provider{Name: "corp", Issuer: "https://corp.example", ClientID: "usher", NameClaim: "sub", Allow: []string{"everybody"}}
	p := testProjection()
	p.refreshSignOuts(viewWith(t))
	if p.SignOuts() != nil {
		t.Error("SignOuts without a provider is set, want nil")
	}
	v := viewWith(t, &fsm.PutProvider{Provider: corp}, &fsm.SetSetting{Key: signInProvider, Value: "corp"},
		&fsm.EndPass{User: "ada", Pass: 7}, &fsm.SignOutUser{User: "bob"})
	p.refreshSignOuts(v)
	outs, chosen, now := p.SignOuts(), v.SettingRow(signInProvider).Modified, v.Revision()
	for _, c := range []struct {
		id       uint64
		user     string
		revision uint64
		want     bool
	}{
		{1, "ada", chosen - 1, true}, {1, "ada", chosen, false}, {7, "ada", now, true}, {8, "ada", now, false},
		{1, "bob", now - 1, true}, {1, "bob", now, false},
	} {
		if got := outs.Ended(c.id, c.user, c.revision); got != c.want {
			t.Errorf("Ended(%d, %s, %d) = %v, want %v", c.id, c.user, c.revision, got, c.want)
		}
	}
	if p.refreshSignOuts(v); p.SignOuts() != outs {
		t.Error("refreshSignOuts rebuilt the sign-outs without a change, want them reused")
	}
	v = viewWith(t, &fsm.PutProvider{Provider: corp}, &fsm.SetSetting{Key: signInProvider, Value: "corp"},
		&fsm.SetSetting{Key: "log.level", Value: "info"},
		&fsm.SetSetting{Key: "log.level", Value: "warn"}, &fsm.SetSetting{Key: "log.level", Value: "info"},
		&fsm.UnsetSetting{Key: signInProvider}, &fsm.RemoveProvider{Name: "corp"})
	if p.refreshSignOuts(v); !p.SignOuts().Ended(1, "ada", v.Revision()-1) {
		t.Error("Ended for a user of a removed provider = false, want true")
	}
}

// TestLDAPUserCannotTakeALocalUsersName checks that an LDAP user never gets a local user's name, however it is spelled. The error
// must not carry that name either, or the door would remove the local user's groups.
func TestLDAPUserCannotTakeALocalUsersName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := ldaptest.New(t,
			&ldaptest.Entry{Attrs: map[string][]string{
				"defaultNamingContext": {"dc=corp,dc=example"}, "supportedCapabilities": {"1.2.840.113556.1.4.800"},
			}},
			&ldaptest.Entry{DN: "cn=night,dc=corp,dc=example", Password: "pass", Attrs: map[string][]string{
				"samaccountname": {"night"}, "userprincipalname": {"night@corp.example"},
				"objectcategory": {"person"}, "objectclass": {"user"},
			}},
		)
		w := newFakeAgent(t, 0)
		with := func(allow string) *accounts {
			return &accounts{p: w.start(w.View()), directory: must(ldap.New(ldap.Config{
				URLs: []string{"ldap://localhost"}, Allow: []string{allow}, Dial: server.Dial, Now: time.Now,
			}))}
		}
		anyTry := func(string) error { return nil }
		before, err := with(account.Everybody).SignIn(t.Context(), "Night", "pass", anyTry)
		testkit.OK(t, err)
		w.mustApply(&fsm.PutUser{User: fsm.User{Name: "night", Hash: "$argon2id$v=19$m=8,t=1,p=1$c2FsdHNhbHQ$c3Vtc3Vtc3Vtc3Vt"}})
		refused := func(what string, u *account.User, err error) {
			t.Helper()
			var e *account.Error
			if u != nil || !errors.As(err, &e) || e.Kind != account.NotAllowed || e.User != "" || !strings.Contains(e.Text, "local user") {
				t.Errorf("signing in (%s) = %+v, %v; want NotAllowed about a local user, without the name", what, u, err)
			}
		}
		for _, allow := range []string{account.Everybody, "group:finance"} {
			for _, typed := range []string{"Night", `CORP\night`, "night@corp.example"} {
				u, err := with(allow).SignIn(t.Context(), typed, "pass", anyTry)
				refused(typed, u, err)
			}
			u, err := with(allow).UserBySubject(t.Context(), before.Subject)
			refused("the recheck of an earlier sign-in", u, err)
		}
	})
}

// TestGrantsApplyUnlessAccessIsOpen checks that grants apply if access is "granted", and that compiled sets are reused while their
// inputs are unchanged.
func TestGrantsApplyUnlessAccessIsOpen(t *testing.T) {
	commands := []fsm.Command{
		&fsm.SetSetting{Key: "document.ignore_case", Value: "true"}, &fsm.SetSetting{Key: "user.ignore_case", Value: "true"},
		&fsm.PutApplication{Application: fsm.Application{Name: "wiki", Hosts: []string{"wiki.example"}, Engines: []string{"wiki"}}},
		&fsm.PutGrant{Grant: fsm.Grant{Name: "f", Document: `Finance\*`, To: []string{"user:ADA", "group:Board"}}},
	}
	p := testProjection()
	settings := func() (standard, wiki *grant.Set) {
		t.Helper()
		v := viewWith(t, commands...)
		set, err := p.allSettings(v)
		testkit.OK(t, err)
		return set.Grants, p.grantsOf(v, v.Application("wiki"))
	}
	standard, wiki := settings()
	if standard == nil || wiki != nil {
		t.Fatalf("the grants are %v for the default application and %v for wiki, want only the first", standard, wiki)
	}
	if a := standard.Holder("ada", nil).Judge(&grant.Request{Documents: [][]byte{[]byte("finance/2026")}}); a.By != "f" {
		t.Errorf("Judge = %+v, want access by the grant f", a)
	}
	if !p.inputs.grants.groups["board"] {
		t.Error("the groups in use lack board, want it in lower case")
	}
	v := viewWith(t, commands...)
	p.readGrants(v)
	first := p.grantsOf(v, nil)
	if p.readGrants(v); p.grantsOf(v, nil) != first {
		t.Error("readGrants recompiled the grants without a change, want them reused")
	}
	commands = append(commands, &fsm.SetSetting{Key: "sign_in.access", Value: "open"})
	if standard, _ = settings(); standard != nil {
		t.Error("the grants apply although access is open, want none")
	}
}
