package clustertest

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"software.sslmate.com/src/go-pkcs12"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/keypair"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport"
)

func sharedCertificates(n *Node) {
	n.Config.Door.TLS, n.Config.Door.Redirect = "cluster", n.Host.IP()+":8081"
}

// selfSignedPFX returns a PFX file and its content.
func (c *Cluster) selfSignedPFX(password string, life time.Duration, hosts ...string) ([]byte, tls.Certificate) {
	c.T.Helper()
	pair, _ := testkit.Certificate(c.T, time.Now().Add(life), hosts...)
	file, err := pkcs12.Modern.Encode(pair.PrivateKey, pair.Leaf, nil, password)
	testkit.OK(c.T, err)
	return file, pair
}

// verifiedLeaf returns the certificate at addr if root vouches for it as host, and otherwise nil.
func (c *Cluster) verifiedLeaf(addr, host string, root *x509.Certificate) *x509.Certificate {
	conn, err := c.User.DialContext(c.T.Context(), "tcp", addr)
	if err != nil {
		return nil
	}
	defer conn.Close()
	roots := x509.NewCertPool()
	roots.AddCert(root)
	client := tls.Client(conn, &tls.Config{ServerName: host, RootCAs: roots, CurvePreferences: []tls.CurveID{tls.CurveP256}})
	if client.HandshakeContext(c.T.Context()) != nil {
		return nil
	}
	return client.ConnectionState().PeerCertificates[0]
}

// awaitLeaf waits until all running doors serve the same certificate for host, other than old, and returns it.
func (c *Cluster) awaitLeaf(host string, root, old *x509.Certificate) (leaf *x509.Certificate) {
	c.T.Helper()
	c.Eventually(time.Minute, "new certificate for "+host, func() bool {
		leaf = c.verifiedLeaf(c.Up()[0].Config.Door.Listen, host, root)
		return leaf != nil && !leaf.Equal(old) &&
			!slices.ContainsFunc(c.Up(), func(n *Node) bool { return !leaf.Equal(c.verifiedLeaf(n.Config.Door.Listen, host, root)) })
	})
	return leaf
}

// awaitWarningText waits for a warning whose severity or text contains part.
func (c *Cluster) awaitWarningText(id, part string) {
	c.T.Helper()
	client, last := c.Up()[0].API(), ""
	defer func() { c.T.Logf("%s: %s", id, last) }()
	c.Eventually(time.Minute, "warning with "+part, func() bool {
		all, _ := client.Warnings(c.T.Context())
		if i := slices.IndexFunc(all.Items, func(w api.Warning) bool { return w.ID == id }); i >= 0 {
			last = all.Items[i].Severity + ": " + all.Items[i].Text
		}
		return strings.Contains(last, part)
	})
}

func (c *Cluster) setACME(keysAndValues ...string) {
	c.T.Helper()
	for pair := range slices.Chunk(keysAndValues, 2) {
		_, err := c.Up()[0].API().SetSetting(c.T.Context(), "acme."+pair[0], pair[1])
		testkit.OK(c.T, err)
	}
}

// serveDirectory serves h as https://ca on the cluster's network, and returns the value for acme.root.
func (c *Cluster) serveDirectory(h http.HandlerFunc) string {
	ln, err := c.Net.Host("ca", "10.8.8.8").Listen(c.T.Context(), "tcp", "10.8.8.8:443")
	testkit.OK(c.T, err)
	_, pair := c.selfSignedPFX("", 24*time.Hour, "ca")
	s := &http.Server{Handler: h, ErrorLog: log.New(io.Discard, "", 0), ReadHeaderTimeout: time.Minute}
	go func() { _ = s.Serve(tls.NewListener(ln, &tls.Config{Certificates: []tls.Certificate{pair}})) }()
	c.T.Cleanup(func() { _ = s.Close() })
	return keypair.FormatRoots([]*x509.Certificate{pair.Leaf})
}

func TestUploadedCertificateIsServedByAllDoors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, sharedCertificates)
		client := c.Node(2).API()
		add := func(want string, force bool, life time.Duration, hosts ...string) *x509.Certificate {
			t.Helper()
			file, pair := c.selfSignedPFX("secret", life, hosts...)
			_, err := client.AddCertificate(t.Context(), api.CertificateFiles{Certificate: file, Key: []byte("secret"), Force: force})
			if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
				t.Fatalf("AddCertificate for %v: %v, want the error %q", hosts, err, want)
			}
			return pair.Leaf
		}

		// A valid certificate is served and watched for its expiry. Unusable ones are refused.
		first := add("", false, 10*time.Second, "wiki.test", "*.example")
		add("valid only from", true, -time.Minute, "*.example")
		add("no subject alternative name", false, time.Hour)
		add("does not cover its host wiki.test", false, time.Hour, "*.example")
		c.awaitLeaf("BI.example", first, nil)
		if got := c.metric(c.Node(3), "usher_door_certificate_end_timestamp_seconds"); got != float64(first.NotAfter.Unix()) {
			t.Errorf("the gauge is %f, want %v", got, first.NotAfter)
		}
		c.awaitWarningText("certificate_ends/_.example", "warning:")
		time.Sleep(10 * time.Second)
		c.awaitWarningText("certificate_ends/_.example", "critical:")

		// Certificates can be added, replaced and removed.
		c.awaitLeaf("other.test", add("", false, time.Hour, "other.test"), nil)
		second := add("", true, time.Hour, "*.example")
		testkit.OK(t, client.RemoveCertificate(t.Context(), "Other.test"))
		c.awaitLeaf("bi.example", second, nil)
		if left := c.Node(2).Agent.View().Secrets("certificate/"); len(left) != 1 {
			t.Errorf("%d keys are left, want 1", len(left))
		}

		// A node that restarts without a quorum still serves the certificate.
		c.WaitSame()
		for _, n := range c.Up() {
			n.Crash()
		}
		c.Node(3).Start()
		c.awaitLeaf("bi.example", second, nil)
		if all, err := c.Node(3).API().Certificates(t.Context()); err != nil || len(all.Items) != 1 {
			t.Errorf("Certificates() without a quorum = %+v, %v; want one", all, err)
		}
	})
}

// A rate limit outlasts the central node, and only an operator's request ends it early.
func TestACMERateLimitSurvivesLeaderCrash(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, sharedCertificates)
		var requests atomic.Int32
		root := c.serveDirectory(func(w http.ResponseWriter, _ *http.Request) {
			if requests.Add(1) > 1 {
				_, _ = w.Write(make([]byte, 2<<20))
				return
			}
			w.Header().Set("Content-Type", "application/problem+json")
			w.Header().Set("Retry-After", "7200")
			w.WriteHeader(http.StatusTooManyRequests)
			_, _ = io.WriteString(w, `{"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too\nmany"}`)
		})
		const warning = "certificate_failed/bi.example"
		c.setACME("hosts", "bi.example", "directory", "https://ca/limited")
		c.awaitWarningText(warning, "set acme.root")
		c.setACME("root", root)
		c.awaitWarningText(warning, "too many (rateLimited)")

		// After the central node crashes, its successor still honors the CA's two-hour Retry-After. It contacts the CA earlier only
		// when an operator asks for a renewal.
		old := c.WaitCentral()
		old.Crash()
		client := c.WaitCentral(old).API()
		time.Sleep(10 * time.Second)
		all, err := client.Certificates(t.Context())
		if err != nil || requests.Load() != 1 || time.Until(all.Items[0].NextOrder).Round(time.Hour) != 2*time.Hour {
			t.Fatalf("after %d requests, Certificates() = %+v, %v; want one request and the next order in 2h", requests.Load(), all, err)
		}
		_, err = client.RenewCertificate(t.Context(), "BI.example")
		testkit.OK(t, err)
		c.awaitWarningText(warning, "too large")
		all, err = client.Certificates(t.Context())
		if err != nil || time.Until(all.Items[0].NextOrder).Round(time.Minute) != 8*time.Minute {
			t.Fatalf("after the second failure: %+v, %v; want the next order in 8m", all, err)
		}

		// A directory at a forbidden address is reported.
		c.Net.Host("link-local", "169.254.7.7") // exists only in this test's network
		c.setACME("directory", "https://link-local/dir")
		c.awaitWarningText(warning, "egress.allow_networks")
		c.setACME("hosts", "")
		c.Eventually(time.Second, "removal of the order", func() bool { return len(c.Central().Agent.View().Certificates()) == 0 })
	})
}

func TestACMEWaitsAsLongAsTheCARequests(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		status              int
		problem, retryAfter string
		want                time.Duration
	}{
		{http.StatusServiceUnavailable, "serverInternal", "7200", 2 * time.Hour},
		{http.StatusBadRequest, "rateLimited", "7200", 2 * time.Hour},
		{http.StatusServiceUnavailable, "serverInternal", "", 2 * time.Minute},
		{http.StatusBadRequest, "malformed", "7200", 2 * time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := New(t, 1, sharedCertificates)
			root := c.serveDirectory(func(w http.ResponseWriter, _ *http.Request) { refuseACME(w, tt.status, tt.problem, tt.retryAfter) })
			c.setACME("root", root, "hosts", "bi.example", "directory", "https://ca/refusing")
			c.awaitWarningText("certificate_failed/bi.example", tt.problem)
			all, err := c.Node(1).API().Certificates(t.Context())
			testkit.OK(t, err)
			if got := time.Until(all.Items[0].NextOrder).Round(time.Minute); got != tt.want {
				t.Errorf("after status %d, %s and Retry-After %q, the next order is in %v, want %v",
					tt.status, tt.problem, tt.retryAfter, got, tt.want)
			}
		})
	}
}

func TestListenersServeInternalOrPFXCertificates(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, sharedCertificates, func(n *Node) { n.Config.API.Listen, n.Config.API.TLS = ":14748", "internal" })
		n := c.Node(1)
		row, _ := n.API().Cluster(t.Context())
		roots, err := keypair.ParseRoots([]byte(row.Authorities[0]))
		testkit.OK(t, err)
		check := func(host string, root *x509.Certificate) {
			t.Helper()
			for _, addr := range []string{n.Config.Door.Listen, n.Host.IP() + ":14748"} {
				if c.verifiedLeaf(addr, host, root) == nil {
					t.Errorf("%s serves no valid certificate for %s, want one", addr, host)
				}
			}
		}
		check(n.Host.IP(), roots[0])
		check(transport.DoorName(row.ID), roots[0])

		n.Stop()
		path := filepath.Join(t.TempDir(), "bi.pfx")
		file, pair := c.selfSignedPFX("", time.Hour, "bi.example")
		testkit.OK(t, os.WriteFile(path, file, 0o600))
		n.Config.Door.TLS, n.Config.Door.TLSCerts, n.Config.API.TLS, n.Config.API.TLSCert = "", []string{path}, "", path
		n.Start()
		n.WaitReady()
		check("bi.example", pair.Leaf)
	})
}
