package ldap_test

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	wire "github.com/go-ldap/ldap/v3"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/ldap"
	"github.com/ushercluster/usher/agent/auth/ldap/ldaptest"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

const slapdConf = `
include SCHEMA/core.schema
include SCHEMA/cosine.schema
include SCHEMA/inetorgperson.schema
modulepath MODULES
moduleload back_mdb
moduleload memberof
moduleload ppolicy
TLSCertificateFile DIR/cert.pem
TLSCertificateKeyFile DIR/key.pem
database mdb
maxsize 10485760
suffix dc=corp,dc=example
rootdn cn=usher,dc=corp,dc=example
rootpw service
directory DIR/db
access to attrs=userPassword by anonymous auth by * none
access to * by * none
overlay memberof
overlay ppolicy
ppolicy_default cn=rules,dc=corp,dc=example
ppolicy_use_lockout
`

// startSlapd runs OpenLDAP's server on a socket in the test's directory. It uses Debian's package slapd, which may be installed or
// unpacked into a folder like this:
//
//	dpkg-deb -x slapd_*.deb DIR
//	PATH=$PATH:DIR/usr/sbin LD_LIBRARY_PATH=DIR/usr/lib/x86_64-linux-gnu USHER_TESTS=e2e go test -run Slapd -v ./agent/auth/ldap
func startSlapd(t *testing.T) (*server, func(context.Context, string, string) (net.Conn, error)) {
	t.Helper()
	testtier.E2E(t, "needs the OpenLDAP server")
	program, err := exec.LookPath("slapd")
	if err != nil {
		program = "/usr/sbin/slapd" // /usr/sbin is often not in PATH.
	}
	if _, err := os.Stat(program); err != nil {
		t.Skip("NOT TESTED: there is no slapd on PATH; Debian has it in the package slapd")
	}
	dir, root := t.TempDir(), filepath.Dir(filepath.Dir(filepath.Dir(program)))
	s := newServer(t) // Only the fake server's certificate is used.
	key, err := x509.MarshalPKCS8PrivateKey(s.Cert.PrivateKey)
	testkit.OK(t, err)
	conf := strings.NewReplacer("SCHEMA", filepath.Join(root, "etc/ldap/schema"),
		"MODULES", filepath.Join(root, "usr/lib/ldap"), "DIR", dir).Replace(slapdConf)
	for name, text := range map[string]string{
		"slapd.conf": conf, "cert.pem": s.CA, "key.pem": string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})),
	} {
		testkit.OK(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	testkit.OK(t, os.Mkdir(filepath.Join(dir, "db"), 0o700))
	socket := filepath.Join(dir, "s")
	cmd := exec.Command(program, "-d", "0", "-f", filepath.Join(dir, "slapd.conf"), "-h", "ldapi://"+strings.ReplaceAll(socket, "/", "%2F"))
	var said strings.Builder
	cmd.Stdout, cmd.Stderr = &said, &said
	testkit.OK(t, cmd.Start())
	gone := make(chan error, 1)
	go func() { gone <- cmd.Wait() }()
	t.Cleanup(func() { _ = cmd.Process.Kill(); <-gone })
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}
	for tick := time.NewTicker(10 * time.Millisecond); ; <-tick.C {
		if c, err := dial(t.Context(), "", ""); err == nil {
			_ = c.Close()
			return s, dial
		}
		select {
		case err := <-gone:
			gone <- err
			t.Fatalf("slapd has ended: %v\n%s", err, &said)
		default:
		}
	}
}

func addEntries(t *testing.T, c *wire.Conn, entries ...[]string) {
	t.Helper()
	for _, e := range entries {
		r := wire.NewAddRequest(e[0], nil)
		for _, a := range e[1:] {
			name, value, _ := strings.Cut(a, "=")
			r.Attribute(name, strings.Split(value, ";"))
		}
		if err := c.Add(r); err != nil {
			t.Fatalf("add %s: %v", e[0], err)
		}
	}
}

// TestSlapdSignsUsersInAndLocksAccounts checks the assumptions about directories against a real OpenLDAP server.
func TestSlapdSignsUsersInAndLocksAccounts(t *testing.T) {
	s, dial := startSlapd(t)
	raw, err := dial(t.Context(), "", "")
	testkit.OK(t, err)
	c := wire.NewConn(raw, false)
	c.Start()
	defer func() { _ = c.Close() }()
	testkit.OK(t, c.Bind(ldaptest.ServiceName, ldaptest.ServicePassword))
	user := func(uid string) []string {
		return []string{"uid=" + uid + people, "objectClass=inetOrgPerson", "cn=" + uid, "sn=" + uid, "userPassword=" + uid + " pass"}
	}
	addEntries(t, c,
		[]string{"dc=corp,dc=example", "objectClass=dcObject;organization", "o=corp"},
		[]string{"ou=people,dc=corp,dc=example", "objectClass=organizationalUnit"},
		[]string{"ou=groups,dc=corp,dc=example", "objectClass=organizationalUnit"},
		[]string{
			"cn=rules,dc=corp,dc=example", "objectClass=device;pwdPolicy", "pwdAttribute=userPassword",
			"pwdLockout=TRUE", "pwdMaxFailure=3", "pwdMustChange=TRUE",
		},
		user("ada"), user("ben"), user("eve"), user("new"), user("o'x (*)"),
		[]string{"cn=finance" + groups, "objectClass=groupOfNames", "member=uid=ada" + people},
		[]string{"cn=analysts" + groups, "objectClass=groupOfNames", "member=cn=finance" + groups},
	)
	for uid, change := range map[string][2]string{"eve": {"pwdAccountLockedTime", "000001010000Z"}, "new": {"pwdReset", "TRUE"}} {
		r := wire.NewModifyRequest("uid="+uid+people, nil)
		r.Replace(change[0], []string{change[1]})
		if err := c.Modify(r); err != nil {
			t.Fatalf("modify %s: %v", uid, err)
		}
	}
	d, err := ldap.New(ldap.Config{
		URLs: []string{"ldap://dc1.corp.example"}, BindName: ldaptest.ServiceName, BindPassword: ldaptest.ServicePassword,
		Allow: []string{"group:analysts"}, CA: s.CA, Dial: dial, Now: time.Now,
	})
	testkit.OK(t, err)
	u, err := d.SignIn(t.Context(), "ada", "ada pass", anyTry)
	testkit.OK(t, err)
	if !strings.HasPrefix(u.Subject, "uuid:") ||
		!slices.Equal(u.Groups, []string{"finance", "cn=finance" + groups, "analysts", "cn=analysts" + groups}) {
		t.Errorf("SignIn = %+v, want a UUID and the groups finance and analysts", u)
	}
	if again, err := d.UserBySubject(t.Context(), u.Subject); err != nil || fmt.Sprint(again) != fmt.Sprint(u) {
		t.Errorf("UserBySubject = %+v, %v, want %+v", again, err, u)
	}
	for _, c := range []struct {
		name, pass string
		want       account.Kind
	}{
		{"ben", "ben pass", account.NotAllowed}, {"o'x (*)", "o'x (*) pass", account.NotAllowed}, {"o'x (*", "o'x (*) pass", account.Wrong},
		{"eve", "eve pass", account.Locked}, {"new", "new pass", account.OldPassword}, {"ada", "", account.Wrong},
		{"a?a", "ada pass", account.Wrong}, {"*", "ada pass", account.Wrong}, {"ad\x00a", "x", account.Wrong},
		{"ada", "1", account.Wrong}, {"ada", "2", account.Wrong}, {"ada", "3", account.Wrong}, {"ada", "ada pass", account.Locked},
	} {
		if _, err := d.SignIn(t.Context(), c.name, c.pass, anyTry); kindOf(t, err) != c.want {
			t.Errorf("SignIn(%q, %q) = %v, want an error of kind %d", c.name, c.pass, err, c.want)
		}
	}
	if _, err := d.UserBySubject(t.Context(), u.Subject); err != nil {
		t.Errorf("UserBySubject after others guessed the password = %v, want the user to stay signed in", err)
	}
}
