package certs

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// write creates a self-signed certificate for the given names, and writes it and its key to files.
func write(t *testing.T, dir, file string, serial int64, ends time.Time, names ...string) Files {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	testkit.OK(t, err)
	c := &x509.Certificate{
		SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: names[0]}, DNSNames: names,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: ends,
	}
	der, err := x509.CreateCertificate(rand.Reader, c, c, &key.PublicKey, key)
	testkit.OK(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	testkit.OK(t, err)
	f := Files{filepath.Join(dir, file+".pem"), filepath.Join(dir, file+".key")}
	for name, b := range map[string]*pem.Block{f.Cert: {Type: "CERTIFICATE", Bytes: der}, f.Key: {Type: "PRIVATE KEY", Bytes: keyDER}} {
		testkit.OK(t, os.WriteFile(name, pem.EncodeToMemory(b), 0o600))
	}
	return f
}

func hello(name string) *tls.ClientHelloInfo {
	return &tls.ClientHelloInfo{
		ServerName: name, SupportedVersions: []uint16{tls.VersionTLS13}, CipherSuites: []uint16{tls.TLS_AES_128_GCM_SHA256},
		SignatureSchemes: []tls.SignatureScheme{tls.ECDSAWithP256AndSHA256}, SupportedCurves: []tls.CurveID{tls.X25519, tls.CurveP256},
	}
}

func serial(t *testing.T, s *Store, name string) int64 {
	t.Helper()
	c, err := s.Get(hello(name))
	testkit.OK(t, err)
	return c.Leaf.SerialNumber.Int64()
}

func TestCertificateIsChosenByServerName(t *testing.T) {
	dir, year := t.TempDir(), time.Now().AddDate(1, 0, 0)
	s, err := Open([]Files{
		write(t, dir, "first", 1, year, "a.example"),
		write(t, dir, "wild", 2, year, "*.b.example", "b.example"),
		write(t, dir, "exact", 3, year, "X.b.example"),
	}, nil, zerolog.Nop())
	testkit.OK(t, err)
	for name, want := range map[string]int64{
		"a.example": 1, "A.Example.": 1, "b.example": 2, "y.b.example": 2, "x.b.example": 3, "z.y.b.example": 1,
		"": 1, "other": 1, "10.0.0.1": 1,
	} {
		if got := serial(t, s, name); got != want {
			t.Errorf("Get(%q) returned certificate %d, want %d", name, got, want)
		}
	}
	for name, want := range map[string]bool{
		"a.example": true, "y.b.example": true, "*.b.example": true, "z.y.b.example": false, "*.a.example": false, "other": false,
	} {
		if got := s.Covers(name); got != want {
			t.Errorf("Covers(%s) = %v, want %v", name, got, want)
		}
	}
}

func TestReplacedFilesAreLoadedUnlessUnusable(t *testing.T) {
	dir, year := t.TempDir(), time.Now().AddDate(1, 0, 0)
	f := write(t, dir, "door", 1, year, "a.example")
	var log bytes.Buffer
	s, err := Open([]Files{f}, nil, zerolog.New(&log))
	testkit.OK(t, err)
	touch := func() {
		later := time.Now().Add(time.Hour)
		for _, name := range []string{f.Cert, f.Key} {
			_ = os.Chtimes(name, later, later)
		}
	}
	old, err := os.ReadFile(f.Key)
	testkit.OK(t, err)
	write(t, dir, "door", 2, year, "a.example")
	fresh, _ := os.ReadFile(f.Key)
	_ = os.WriteFile(f.Key, old, 0o600) // Only the certificate has been replaced so far.
	touch()
	s.Look()
	if got := serial(t, s, ""); got != 1 || !strings.Contains(log.String(), "stays in use") {
		t.Errorf("with a mismatched key, certificate %d is served, want 1 and a warning; log: %s", got, &log)
	}
	_ = os.WriteFile(f.Key, fresh, 0o600)
	s.Look()
	if got := serial(t, s, ""); got != 2 {
		t.Errorf("after both files were replaced, certificate %d is served, want 2", got)
	}
	_ = os.Remove(f.Cert)
	s.Look()
	if got := serial(t, s, ""); got != 2 {
		t.Errorf("after the file was removed, certificate %d is served, want 2", got)
	}
}

func TestOpenRejectsUnusableFilesAndWarnsOfExpiry(t *testing.T) {
	dir, year := t.TempDir(), time.Now().AddDate(1, 0, 0)
	good, other := write(t, dir, "a", 1, year, "a"), write(t, dir, "b", 2, year, "b")
	empty := filepath.Join(dir, "empty")
	_ = os.WriteFile(empty, nil, 0o600)
	large := filepath.Join(dir, "large")
	_ = os.WriteFile(large, make([]byte, maxFile+1), 0o600)
	for _, c := range []struct {
		files []Files
		says  string
	}{
		{nil, "no certificate"},
		{[]Files{{good.Cert, other.Key}}, "matches none of the certificates"},
		{[]Files{{empty, good.Key}}, "contains no PEM certificate"},
		{[]Files{{filepath.Join(dir, "none"), good.Key}}, "none"},
		{[]Files{{dir, good.Key}}, "is not a file"},
		{[]Files{{large, good.Key}}, "bytes"},
		{[]Files{good, {good.Cert, empty}}, "empty"},
	} {
		if _, err := Open(c.files, nil, zerolog.Nop()); err == nil || !strings.Contains(err.Error(), c.says) {
			t.Errorf("Open(%v) = %v, want %q", c.files, err, c.says)
		}
	}
	var log bytes.Buffer
	if _, err := Open([]Files{write(t, dir, "old", 3, time.Now().Add(-time.Minute), "a")}, nil, zerolog.New(&log)); err != nil ||
		!strings.Contains(log.String(), "expired") {
		t.Errorf("Open of an expired certificate = %v with the log %s, want only a warning", err, &log)
	}
}

func TestExpiryWarningDependsOnTheCertificatesLifetime(t *testing.T) {
	const day = 24 * time.Hour
	for _, c := range []struct {
		life, left time.Duration
		soon       bool
	}{
		{365 * day, 15 * day, false}, {365 * day, 13 * day, true}, {45 * day, 12 * day, false}, {45 * day, 11 * day, true},
		{7 * day, 4 * day, false}, {2 * day, 2 * day, true}, {90 * day, -day, true},
	} {
		dir, ends := t.TempDir(), time.Now().Add(c.life).Truncate(time.Second)
		files := []Files{write(t, dir, "other", 1, ends.Add(365*day), "a.example"), write(t, dir, "first", 2, ends, "b.example")}
		s, err := Open(files, func() time.Time { return ends.Add(-c.left) }, zerolog.Nop())
		testkit.OK(t, err)
		if got := s.EndsSoon(); got.Equal(ends) != c.soon || !s.Ends().Equal(ends) {
			t.Errorf("%v of %v left: Ends = %v and EndsSoon = %v, want %v and soon: %t", c.left, c.life, s.Ends(), got, ends, c.soon)
		}
	}
}

func TestReplaceKeepsTheOldCertificatesIfAnyNewOneIsInvalid(t *testing.T) {
	dir, ends := t.TempDir(), time.Now().Add(time.Hour)
	first, second := write(t, dir, "a", 1, ends, "a.example"), write(t, dir, "b", 2, ends, "a.example")
	s, err := Open([]Files{first}, nil, zerolog.Nop())
	testkit.OK(t, err)
	err = s.Replace([]Files{second, {Cert: first.Cert, Key: second.Key}})
	if s.Look(); err == nil || serial(t, s, "a.example") != 1 {
		t.Errorf("Replace with a wrong key = %v, want an error and certificate 1 still in use", err)
	}
	err = s.Replace([]Files{second})
	if s.Look(); err != nil || serial(t, s, "a.example") != 2 {
		t.Errorf("Replace = %v, want success and certificate 2 in use", err)
	}
}
