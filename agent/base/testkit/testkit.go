// Package testkit has the helpers that the tests of many packages need.
//
// It defines the flag -update, so a test that imports it must not define that flag too.
package testkit

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"flag"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

var update = flag.Bool("update", false, "rewrite the golden files and generated pages that are not released")

// OK ends the test if err is not nil.
func OK(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Updating reports whether the tests run with -update. Most tests call Golden instead.
func Updating() bool { return *update }

// Golden compares got with the file at path, and reports the first line that differs. With -update, it rewrites the file.
func Golden[T string | []byte](t testing.TB, path string, got T) {
	t.Helper()
	if *update {
		OK(t, os.MkdirAll(filepath.Dir(path), 0o750))
		OK(t, os.WriteFile(path, []byte(got), 0o644))
		return
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatalf("read the golden file: %v; create it with -update", err)
	}
	if string(got) == string(want) {
		return
	}
	// SplitAfter keeps the line ends, so the lists differ before either ends, even if one text is a prefix of the other.
	gotLines, wantLines := strings.SplitAfter(string(got), "\n"), strings.SplitAfter(string(want), "\n")
	i := 0
	for gotLines[i] == wantLines[i] {
		i++
	}
	t.Errorf("%s:%d: the result differs from the golden file; if that is intended, run the test with -update\n got: %q\nwant: %q",
		path, i+1, gotLines[i], wantLines[i])
}

// Certificate returns a self-signed certificate for the hosts, which may be names or IP addresses, and a pool that trusts
// it. It is valid for servers and clients, from before the time at which a synctest bubble starts until notAfter.
func Certificate(t testing.TB, notAfter time.Time, hosts ...string) (tls.Certificate, *x509.CertPool) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	OK(t, err)
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: "test"},
		NotBefore:   time.Date(1999, 1, 1, 0, 0, 0, 0, time.UTC),
		NotAfter:    notAfter,
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	for i, host := range hosts {
		if i == 0 {
			template.Subject.CommonName = host
		}
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	OK(t, err)
	leaf, err := x509.ParseCertificate(der)
	OK(t, err)
	pool := x509.NewCertPool()
	pool.AddCert(leaf)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, pool
}
