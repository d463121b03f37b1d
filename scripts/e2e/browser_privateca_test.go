package e2e

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/doorcerts"
	"github.com/ushercluster/usher/scripts/kit/browser"
)

// The server signs a certificate for any name with the private CA's key, as someone could who has stolen it.
func TestChromiumTrustsAPrivateCAOnlyForItsDomain(t *testing.T) {
	testtier.E2E(t, "it needs Chromium and certutil")
	if _, err := exec.LookPath("certutil"); err != nil {
		t.Skip("certutil is not installed")
	}
	_, bundle, err := doorcerts.NewRoot("apps.test", time.Now())
	testkit.OK(t, err)
	issuer, err := tls.X509KeyPair(bundle, bundle)
	testkit.OK(t, err)
	home := t.TempDir()
	t.Setenv("HOME", home)
	store, root := filepath.Join(home, ".pki", "nssdb"), filepath.Join(home, "root.der")
	testkit.OK(t, os.MkdirAll(store, 0o700))
	testkit.OK(t, os.WriteFile(root, issuer.Certificate[1], 0o600))
	for _, args := range [][]string{{"-N", "--empty-password"}, {"-A", "-n", "usher", "-t", "C,,", "-i", root}} {
		testkit.OK(t, exec.CommandContext(t.Context(), "certutil", append(args, "-d", "sql:"+store)...).Run())
	}

	own, _ := testkit.Certificate(t, time.Now().Add(time.Hour), "key.test")
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "trusted page") }))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.TLS = &tls.Config{GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		leaf := &x509.Certificate{DNSNames: []string{hello.ServerName}, NotBefore: issuer.Leaf.NotBefore, NotAfter: own.Leaf.NotAfter}
		der, err := x509.CreateCertificate(rand.Reader, leaf, issuer.Leaf, own.Leaf.PublicKey, issuer.PrivateKey)
		return &tls.Certificate{Certificate: append([][]byte{der}, issuer.Certificate...), PrivateKey: own.PrivateKey}, err
	}}
	server.StartTLS()
	defer server.Close()

	b := browser.Start(t, "--no-proxy-server")
	for host, trusted := range map[string]bool{"apps.test": true, "admin.apps.test": true, "hr.test": false, "myapps.test": false} {
		tab := b.Open("about:blank")
		tab.Do("Page.navigate", map[string]any{"url": strings.Replace(server.URL, "127.0.0.1", host, 1)}, nil)
		tab.Until("/trusted page|ERR_/.test(document.body?.innerText)")
		if text := tab.Eval("document.body.innerText"); strings.Contains(text, "ERR_CERT_") == trusted {
			t.Errorf("%s shows %s, want it trusted: %t", host, text, trusted)
		}
	}
}
