package clustertest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// writeCertificate makes a certificate of its own for an address.
func writeCertificate(t *testing.T, cert, key, addr string, serial int64) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	like := &x509.Certificate{SerialNumber: big.NewInt(serial), NotBefore: time.Now(), NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{net.ParseIP(addr)}}
	der, err := x509.CreateCertificate(rand.Reader, like, like, private.Public(), private)
	if err != nil {
		t.Fatal(err)
	}
	pkcs8, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range []struct {
		name  string
		block pem.Block
	}{{cert, pem.Block{Type: "CERTIFICATE", Bytes: der}}, {key, pem.Block{Type: "PRIVATE KEY", Bytes: pkcs8}}} {
		if err := os.WriteFile(f.name, pem.EncodeToMemory(&f.block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// TestAPITakesRenewedCertificates replaces the admin API's files while it runs, and signs in over
// TLS.
func TestAPITakesRenewedCertificates(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var cert, key string
		c := New(t, 1, func(n *Node) {
			dir := t.TempDir()
			cert, key = filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
			writeCertificate(t, cert, key, n.Host.IP(), 1)
			n.Config.API.Listen, n.Config.API.TLSCert, n.Config.API.TLSKey = n.Host.IP()+":14748", cert, key
		})
		n := c.Node(1)
		signIn := func() *http.Response {
			t.Helper()
			tr := &http.Transport{DialContext: c.User.DialContext, DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}} //nolint:gosec // the serial number is looked at
			resp, err := (&http.Client{Transport: tr}).Post("https://"+n.Config.API.Listen+"/v1/sign-in", "application/json", strings.NewReader(`{"token": "`+c.Token+`"}`))
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			return resp
		}
		resp := signIn()
		if k := resp.Cookies(); len(k) != 1 || !strings.HasPrefix(k[0].Name, "__Host-") || !k[0].Secure {
			t.Errorf("cookies over TLS: %v", k)
		}
		if got := resp.TLS.PeerCertificates[0].SerialNumber.Int64(); got != 1 {
			t.Errorf("certificate %d", got)
		}
		writeCertificate(t, cert, key, n.Host.IP(), 2)
		time.Sleep(15 * time.Second)
		if got := signIn().TLS.PeerCertificates[0].SerialNumber.Int64(); got != 2 {
			t.Errorf("certificate %d after it was renewed", got)
		}
	})
}
