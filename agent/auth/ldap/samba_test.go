package ldap_test

import (
	"encoding/base64"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/kerberos"
	"github.com/ushercluster/usher/agent/auth/ldap"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// TestSambaDomainControllerSignsUsersIn checks the assumptions about Active Directory against a real domain controller.
// scripts/e2e/samba/run.sh creates one with these users, which locks accounts after ten wrong passwords.
func TestSambaDomainControllerSignsUsersIn(t *testing.T) {
	testtier.E2E(t, "needs the domain controller that scripts/e2e/samba/run.sh starts")
	file := os.Getenv("USHER_TEST_CONTROLLER")
	if file == "" {
		t.Skip("by hand: scripts/e2e/samba/run.sh runs it beside a domain controller")
	}
	ca, err := os.ReadFile(file)
	testkit.OK(t, err)
	const password = "Passw0rd!y"
	cfg := ldap.Config{
		URLs: []string{"ldaps://127.0.0.1"}, BindName: "usher@corp.example", BindPassword: password,
		Allow: []string{"group:analysts"}, CA: string(ca),
		Dial: new(net.Dialer).DialContext, Now: time.Now,
	}
	d, err := ldap.New(cfg)
	testkit.OK(t, err)
	for _, typed := range []string{"ada", `ACME\ADA`, `corp.example\ada`, "ada@corp.example"} {
		u, err := d.SignIn(t.Context(), typed, password, anyTry)
		if err != nil {
			t.Fatalf("SignIn(%s): %v", typed, err)
		}
		if u.Name != "ada" || !strings.HasPrefix(u.Subject, "guid:") ||
			!slices.Contains(u.Groups, "finance") || !slices.Contains(u.Groups, "analysts") {
			t.Errorf("SignIn(%s) = %+v, want ada with a GUID, in finance and analysts", typed, u)
		}
		if got := groupNames(u); !slices.Equal(got, []string{"Domain Users", "Users", "analysts", "finance"}) {
			t.Errorf("%s is in %q, want the primary group and no distribution list", typed, got)
		}
		if again, err := d.UserBySubject(t.Context(), u.Subject); err != nil || again.Name != "ada" {
			t.Errorf("UserBySubject after signing in as %s = %+v, %v, want ada", typed, again, err)
		}
	}
	if err := d.Try(t.Context(), "ada", "", t.Logf); err != nil {
		t.Error(err)
	}
	knowsTickets(t, d)
	rechecksByPassword(t, d, password)
	servesGlobalCatalog(t, cfg, password)
	type try struct {
		name, pass string
		want       account.Kind
	}
	tries := []try{
		{"ben", password, account.NotAllowed}, {"eve (x)", password, account.NotAllowed},
		{"eve (*)", password, account.Wrong}, {"a*", password, account.Wrong},
		{"off", password, account.Disabled}, {"gone", password, account.Disabled},
		{"new", password, account.OldPassword}, {"ada", "", account.Wrong},
		{`CORP\ada`, password, account.Wrong}, {`OTHER\ada`, password, account.Wrong}, // the domain's short name is ACME
	}
	for range 9 { // more attempts than doors allow
		tries = append(tries, try{"ben", "wrong", account.Wrong})
	}
	tries = append(tries, try{"ben", password, account.NotAllowed})
	for range 10 {
		tries = append(tries, try{"ben", "wrong", account.Wrong})
	}
	for _, c := range append(tries, try{"ben", password, account.Locked}) {
		if _, err := d.SignIn(t.Context(), c.name, c.pass, anyTry); kindOf(t, err) != c.want {
			t.Errorf("SignIn(%q, %q) = %v, want an error of kind %d", c.name, c.pass, err, c.want)
		}
	}
	survivesAnOldPassword(t, cfg)
}

// rechecksByPassword checks that only a password admits an account whose userAccountControl is withheld.
func rechecksByPassword(t *testing.T, d *ldap.Directory, password string) {
	t.Helper()
	u, err := d.SignIn(t.Context(), "hidden", password, anyTry)
	testkit.OK(t, err)

	_, again := d.UserBySubject(t.Context(), u.Subject)
	_, known := d.UserByPrincipal(t.Context(), "hidden", "CORP.EXAMPLE")
	if !errors.Is(again, account.ErrWithheld) || !errors.Is(known, account.ErrWithheld) {
		t.Errorf("the recheck gave %v and the ticket %v, want ErrWithheld", again, known)
	}
}

// servesGlobalCatalog checks that short group names and rechecks work in the global catalog of a single domain.
func servesGlobalCatalog(t *testing.T, cfg ldap.Config, password string) {
	t.Helper()
	cfg.URLs, cfg.Base, cfg.Groups = []string{"ldaps://127.0.0.1:3269"}, "CN=Users,DC=corp,DC=example", []string{"domain users"}
	d, err := ldap.New(cfg)
	testkit.OK(t, err)
	testkit.OK(t, d.Try(t.Context(), "ada", "", t.Logf))

	u, err := d.SignIn(t.Context(), `ACME\ada`, password, anyTry)
	testkit.OK(t, err)
	if again, err := d.UserBySubject(t.Context(), u.Subject); err != nil || !slices.Contains(again.Groups, "Domain Users") {
		t.Errorf("UserBySubject in the global catalog = %+v, %v, want a member of Domain Users", again, err)
	}
}

// survivesAnOldPassword checks that a rush of sign-ins at three nodes with a wrong password does not lock the service account.
func survivesAnOldPassword(t *testing.T, cfg ldap.Config) {
	t.Helper()
	right := cfg.BindPassword
	cfg.BindPassword = "old"
	var all sync.WaitGroup
	for range 3 {
		d, err := ldap.New(cfg)
		testkit.OK(t, err)
		for range 10 {
			all.Go(func() { _, _ = d.SignIn(t.Context(), "ada", right, anyTry) })
		}
	}
	all.Wait()
	cfg.BindPassword = right
	d, err := ldap.New(cfg)
	if err == nil {
		_, err = d.SignIn(t.Context(), "ada", right, anyTry)
	}
	if err != nil {
		t.Errorf("SignIn with the corrected service password: %v", err)
	}
}

// knowsTickets uses curl to sign ada in with Kerberos.
func knowsTickets(t *testing.T, d *ldap.Directory) {
	t.Helper()
	const service = "HTTP/bi.corp.example"
	file, err := os.ReadFile(os.Getenv("USHER_TEST_KEYTAB"))
	testkit.OK(t, err)
	keys, err := kerberos.ReadKeytab(file, false)
	testkit.OK(t, err)
	if a, known, err := d.Service(t.Context(), service); err != nil || !known ||
		a == nil || !keys.HaveVersion(a.Version) || a.Types != ldap.AES {
		t.Errorf("Service = %+v, %v, %v, want an AES account whose key version is in the keytab %v", a, known, err, keys)
	}
	var u *account.User
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		text, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Negotiate ")
		if !ok {
			w.Header().Set("WWW-Authenticate", "Negotiate")
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		token, err := base64.StdEncoding.DecodeString(text)
		if err != nil {
			t.Error(err)
		}
		ticket, err := kerberos.NewService(keys, time.Now).Open(token)
		if err != nil {
			t.Error(err)
			return
		}
		if u, err = d.UserByPrincipal(r.Context(), ticket.User, ticket.Realm); err != nil {
			t.Error(err)
		}
	}))
	defer s.Close()
	port := s.URL[strings.LastIndex(s.URL, ":"):]
	if out, err := exec.Command("curl", "-sS", "--negotiate", "-u", ":", "--resolve",
		"bi.corp.example"+port+":127.0.0.1", "http://bi.corp.example"+port).CombinedOutput(); err != nil {
		t.Fatalf("curl: %v\n%s", err, out)
	}
	if u == nil || u.Name != "ada" || !slices.Contains(u.Groups, "analysts") {
		t.Errorf("the ticket signed in %+v, want ada in analysts", u)
	}
	if _, err := d.UserByPrincipal(t.Context(), "ada", "OTHER.EXAMPLE"); kindOf(t, err) != account.NotAllowed {
		t.Errorf("UserByPrincipal for another domain = %v, want NotAllowed", err)
	}
	if _, err := d.UserByPrincipal(t.Context(), "off", "CORP.EXAMPLE"); kindOf(t, err) != account.Disabled {
		t.Errorf("UserByPrincipal for a disabled account = %v, want Disabled", err)
	}
}
