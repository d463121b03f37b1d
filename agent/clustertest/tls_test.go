package clustertest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport"
)

// Clients that trust the cluster's CA can reach the doors by address and by name, even after a restart without a quorum.
func TestInternalDoorCertificatesCoverAddressAndName(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, func(n *Node) { n.Config.Door.TLS = "internal" })
		row, err := c.Node(2).API().Cluster(t.Context())
		testkit.OK(t, err)
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM([]byte(strings.Join(row.Authorities, ""))) {
			t.Fatalf("the cluster's authorities are %q, want a certificate", row.Authorities)
		}
		check := func(n *Node) {
			t.Helper()
			host, _, _ := net.SplitHostPort(n.Config.Door.Listen)
			for name, good := range map[string]bool{
				host: true, transport.DoorName(row.ID): true, n.Name + "." + transport.DoorName(row.ID): true, "bank.example": false,
			} {
				tr := &http.Transport{
					DialContext: c.User.DialContext, DisableKeepAlives: true,
					TLSClientConfig: &tls.Config{RootCAs: roots, ServerName: name},
				}
				resp, err := (&http.Client{Transport: tr}).Get("https://" + n.Config.Door.Listen + "/usher/status")
				if (err == nil) != good {
					t.Errorf("connect to %s as %s: %v, want success: %t", n.Name, name, err, good)
				}
				if err == nil {
					_, _ = io.Copy(io.Discard, resp.Body)
					resp.Body.Close()
				}
			}
		}
		for _, n := range c.Up() {
			check(n)
		}
		time.Sleep(time.Minute) // wait until the state caches are written
		for i := range 3 {
			c.Node(i + 1).Stop()
		}
		c.Node(1).Start()
		time.Sleep(5 * time.Second)
		check(c.Node(1))
	})
}

// HTTP/2 can be disabled for the cluster or for one application. A browser that reuses another host's connection is told to open a
// new one.
func TestHTTP2CanBeDisabledPerApplicationOrCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) { n.Config.Door.TLS = "internal" })
		n := c.Node(1)
		get := func(connection, host string) string {
			tr := &http.Transport{
				DialContext: c.User.DialContext, ForceAttemptHTTP2: true,
				TLSClientConfig: &tls.Config{InsecureSkipVerify: true, ServerName: connection}, //nolint:gosec // only the protocol matters
			}
			defer tr.CloseIdleConnections()
			r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+n.Config.Door.Listen+"/", nil)
			testkit.OK(t, err)
			r.Host = host
			resp, err := (&http.Client{Transport: tr}).Do(r)
			testkit.OK(t, err)
			defer resp.Body.Close()
			_, _ = io.Copy(io.Discard, resp.Body)
			return resp.Proto + " " + strconv.Itoa(resp.StatusCode)
		}
		testkit.OK(t, editApplication("old", "old.example", "*", "door.http2", "false")(t.Context(), n.API()))
		c.Settle()
		for _, r := range []struct{ connection, host, want string }{
			{"old.example", "old.example", "HTTP/1.1 200"}, {"new.example", "old.example", "HTTP/2.0 421"},
			{"new.example", "new.example", "HTTP/2.0 404"},
		} {
			if got := get(r.connection, r.host); got != r.want {
				t.Errorf("%s on a connection to %s: %s, want %s", r.host, r.connection, got, r.want)
			}
		}
		_, err := n.API().SetSetting(t.Context(), "door.http2", "false")
		testkit.OK(t, err)
		c.Settle()
		if got := get("new.example", "new.example"); got != "HTTP/1.1 404" {
			t.Errorf("with HTTP/2 disabled for the cluster: %s, want HTTP/1.1 404", got)
		}
	})
}

// Port forwarding may bring users from other ports than those that the doors listen on.
func TestHTTPSRedirectUsesThePublicPort(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) {
			n.Config.Door.TLS, n.Config.Door.Redirect = "internal", n.Host.IP()+":8081"
		})
		n := c.Node(1)
		testkit.OK(t, editApplication("bi", "bi.example", "bi*", "door.public_port", "9443")(t.Context(), n.API()))
		_, err := n.API().SetSetting(t.Context(), "door.public_port", "443")
		testkit.OK(t, err)
		c.Settle()
		for host, want := range map[string]string{
			"bi.example:9080": "https://bi.example:9443/a?b", "other.example:9080": "https://other.example/a?b",
		} {
			r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+n.Config.Door.Redirect+"/a?b", nil)
			testkit.OK(t, err)
			r.Host = host
			resp, err := c.Browser().Do(r)
			testkit.OK(t, err)
			resp.Body.Close()
			if got := resp.Header.Get("Location"); got != want {
				t.Errorf("%s: to %q, want %q", host, got, want)
			}
		}
	})
}

// For TLS 1.2, the door accepts only AEAD cipher suites.
func TestDoorRefusesWeakCipherSuites(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) { n.Config.Door.TLS = "internal" })
		for suite, good := range map[uint16]bool{
			tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256: true,
			tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA:    false,
			tls.TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA:    false,
		} {
			raw, err := c.User.DialContext(t.Context(), "tcp", c.Node(1).Config.Door.Listen)
			testkit.OK(t, err)
			err = tls.Client(raw, &tls.Config{
				InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{suite},
			}).Handshake()
			if (err == nil) != good {
				t.Errorf("handshake with %s: %v, want success: %t", tls.CipherSuiteName(suite), err, good)
			}
			raw.Close()
		}
	})
}

// writeCertificate writes a self-signed certificate for an address. Tests tell such certificates apart by their serial numbers.
func writeCertificate(t *testing.T, cert, key, addr string, serial int64) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	testkit.OK(t, err)
	like := &x509.Certificate{
		SerialNumber: big.NewInt(serial), NotBefore: time.Now(), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.ParseIP(addr)},
	}
	der, err := x509.CreateCertificate(rand.Reader, like, like, private.Public(), private)
	testkit.OK(t, err)
	pkcs8, err := x509.MarshalPKCS8PrivateKey(private)
	testkit.OK(t, err)
	for _, f := range []struct {
		name  string
		block pem.Block
	}{{cert, pem.Block{Type: "CERTIFICATE", Bytes: der}}, {key, pem.Block{Type: "PRIVATE KEY", Bytes: pkcs8}}} {
		testkit.OK(t, os.WriteFile(f.name, pem.EncodeToMemory(&f.block), 0o600))
	}
}

// TestAPIServesRenewedCertificateWithoutRestart replaces the admin API's files while it runs, and signs in over
// TLS.
func TestAPIServesRenewedCertificateWithoutRestart(t *testing.T) {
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
			tr := &http.Transport{DialContext: c.User.DialContext, DisableKeepAlives: true}
			tr.TLSClientConfig = &tls.Config{InsecureSkipVerify: true} //nolint:gosec // only the serial number matters
			resp, err := (&http.Client{Transport: tr}).Post("https://"+n.Config.API.Listen+"/v1/sign-in", "application/json",
				strings.NewReader(`{"token": "`+c.Token+`"}`))
			testkit.OK(t, err)
			resp.Body.Close()
			return resp
		}
		resp := signIn()
		if k := resp.Cookies(); len(k) != 1 || !strings.HasPrefix(k[0].Name, "__Host-") || !k[0].Secure {
			t.Errorf("the cookies over TLS are %v, want one secure __Host- cookie", k)
		}
		if got := resp.TLS.PeerCertificates[0].SerialNumber.Int64(); got != 1 {
			t.Errorf("the API serves certificate %d, want 1", got)
		}
		writeCertificate(t, cert, key, n.Host.IP(), 2)
		time.Sleep(15 * time.Second)
		if got := signIn().TLS.PeerCertificates[0].SerialNumber.Int64(); got != 2 {
			t.Errorf("after the renewal, the API serves certificate %d, want 2", got)
		}
	})
}
