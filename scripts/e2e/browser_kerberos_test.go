package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/ldap/ldaptest"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/scripts/kit/browser"
)

// startDomain runs an MIT Kerberos KDC for CORP.EXAMPLE, with the test's programs signed in as ada. It returns a keytab for the
// given service names.
func startDomain(t *testing.T, services ...string) []byte {
	t.Helper()
	programs := map[string]string{}
	for _, name := range []string{"kdb5_util", "kadmin.local", "krb5kdc", "kinit", "curl"} {
		path, err := exec.LookPath(name)
		if err != nil {
			path = "/usr/sbin/" + name // often missing from PATH
		}
		if _, err := os.Stat(path); err != nil {
			t.Skipf("NOT TESTED: there is no %s on PATH; Debian has it in krb5-kdc, krb5-admin-server, krb5-user and curl", name)
		}
		programs[name] = path
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0") // find a free port, because the KDC cannot report the one that it chose
	testkit.OK(t, err)
	address, dir := ln.Addr().String(), t.TempDir()
	_ = ln.Close()
	write := func(name, text string) string {
		t.Helper()
		path := filepath.Join(dir, name)
		testkit.OK(t, os.WriteFile(path, []byte(strings.NewReplacer("DIR", dir, "ADDRESS", address).Replace(text)), 0o600))
		return path
	}
	t.Setenv("KRB5_CONFIG", write("krb5.conf", `[libdefaults]
default_realm = CORP.EXAMPLE
dns_lookup_kdc = false
dns_canonicalize_hostname = false
udp_preference_limit = 1
[realms]
CORP.EXAMPLE = {
 kdc = ADDRESS
}
[domain_realm]
.example = CORP.EXAMPLE
`))
	t.Setenv("KRB5_KDC_PROFILE", write("kdc.conf", `[kdcdefaults]
kdc_listen = ADDRESS
kdc_tcp_listen = ADDRESS
[realms]
CORP.EXAMPLE = {
 database_name = DIR/principal
 key_stash_file = DIR/stash
}
[logging]
kdc = FILE:DIR/log
`))
	t.Setenv("KRB5CCNAME", "FILE:"+filepath.Join(dir, "tickets"))
	run := func(input, name string, args ...string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), programs[name], args...)
		cmd.Stdin = strings.NewReader(input)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("run %s: %v\n%s", name, err, out)
		}
	}
	keytab := filepath.Join(dir, "keytab")
	run("", "kdb5_util", "create", "-s", "-W", "-r", "CORP.EXAMPLE", "-P", "master")
	run("addprinc -pw secret ada\n", "kadmin.local")
	for _, service := range services {
		run("addprinc -randkey "+service+"\nktadd -k "+keytab+" "+service+"\n", "kadmin.local")
	}
	cmd := exec.Command(programs["krb5kdc"], "-n")
	testkit.OK(t, cmd.Start())
	gone := make(chan error, 1)
	go func() { gone <- cmd.Wait() }()
	t.Cleanup(func() { _ = cmd.Process.Kill(); <-gone })
	for tick := time.NewTicker(10 * time.Millisecond); ; <-tick.C {
		if c, err := net.Dial("tcp", address); err == nil {
			_ = c.Close()
			break
		}
		select {
		case err := <-gone:
			gone <- err
			log, _ := os.ReadFile(filepath.Join(dir, "log"))
			t.Fatalf("krb5kdc exited before it listened: %v\n%s", err, log)
		default:
		}
	}
	run("secret\n", "kinit", "ada")
	b, err := os.ReadFile(keytab)
	testkit.OK(t, err)
	return b
}

// Chromium and curl sign in without a prompt inside a Kerberos domain. Outside it, the password form appears, and the browser's own
// password dialog does not.
func TestKerberosTicketSignsBrowserInWithoutPrompt(t *testing.T) {
	testtier.E2E(t, "needs Chromium, curl and the MIT Kerberos server")
	const host = "bi.example"
	keytab := startDomain(t, "HTTP/"+host, "HTTP/127.0.0.1") // Chromium skips the DNS lookup and so uses the address as the host's name
	people := ldaptest.New(t,
		&ldaptest.Entry{Attrs: map[string][]string{"namingContexts": {"dc=corp,dc=example"}}},
		&ldaptest.Entry{DN: "uid=ada,dc=corp,dc=example", Password: "secret", Attrs: map[string][]string{"uid": {"ada"}, "entryuuid": {"1"}}},
	)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	t.Cleanup(func() { _ = ln.Close() })
	go func() {
		for {
			nc, err := ln.Accept()
			if err != nil {
				return
			}
			go people.Serve(nc, false)
		}
	}()
	cert, key, trust := newSitesCertificate(t, host)
	b := startAgent(t, func(cfg *config.Config) { cfg.Door.TLSCerts, cfg.Door.TLSKeys = []string{cert}, []string{key} })
	_, port, err := net.SplitHostPort(b.Addrs().Door)
	testkit.OK(t, err)
	address := "https://" + net.JoinHostPort(host, port)
	spec := api.ProviderSpec{
		Kind: "ldap", URLs: []string{"ldap://" + ln.Addr().String()}, BindName: ldaptest.ServiceName, Allow: []string{"everybody"},
	}
	change := api.ProviderChange{ProviderSpec: spec, Secret: ldaptest.ServicePassword, Keytab: keytab}
	if _, err := b.api.PutProvider(t.Context(), "corp", change); err != nil {
		t.Fatal(err)
	}
	b.set(t, [][2]string{
		{"sign_in.url", address}, {"sign_in.provider", "corp"},
		{"engine.identity_headers", "X-Forwarded-User"}, {"engine.identity", "headers"}, {"user.source", "sign-in"},
	})
	b.untilClosed(t, &site{host: host, page: "/doc/sales"})

	// A browser outside the domain falls back to the password form.
	outside := browser.Start(t, trust)
	form := outside.Open("about:blank")
	form.Do("Page.navigate", map[string]any{"url": address + "/doc/sales"}, nil)
	form.Until("document.forms[0] && !document.forms[0].hidden && document.querySelectorAll('link[rel=prefetch]').length === 2")
	if got := form.Eval("violations.join()"); got != `""` {
		t.Errorf("content security policy violations of the form = %s, want none", got)
	}
	form.Eval("document.forms[0].username.value = 'ada', document.forms[0].password.value = 'secret', document.forms[0].submit()")
	form.Until("document.body && document.body.textContent.includes('ada')")

	// A browser inside the domain uses its ticket.
	began := time.Now()
	inside := browser.Start(t, trust, "--auth-server-allowlist=*.example").Open("about:blank")
	inside.Do("Page.navigate", map[string]any{"url": address + "/doc/sales"}, nil)
	inside.Until("document.body && document.body.textContent.includes('ada')")
	t.Logf("signed in after %s", time.Since(began).Round(time.Millisecond))

	// curl also signs in with its ticket.
	jar := filepath.Join(t.TempDir(), "cookies")
	curl := func(args ...string) string {
		t.Helper()
		common := []string{
			"-ksSL", "--max-time", "20", "-b", jar, "-c", jar,
			"--resolve", fmt.Sprintf("%s:%s:127.0.0.1", host, port), "-H", "Accept: text/html",
		}
		out, err := exec.CommandContext(t.Context(), "curl", append(common, args...)...).Output()
		if err != nil {
			t.Fatalf("curl: %v", err)
		}
		return string(out)
	}
	to := strings.Replace(curl("-o", os.DevNull, "-w", "%{url_effective}", address+"/doc/sales"), "/password?", "/kerberos?", 1)
	if got := curl("--negotiate", "-u", ":", to); !strings.Contains(got, "You are signed in") {
		t.Errorf("curl --negotiate = %s, want the page that confirms the sign-in", got)
	}
	if got := curl(address + "/doc/sales"); !strings.Contains(got, "ada") {
		t.Errorf("curl after the sign-in = %s, want ada's document", got)
	}
}
