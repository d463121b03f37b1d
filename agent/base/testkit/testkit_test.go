package testkit

import (
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// recorder keeps the failures that a helper reports.
type recorder struct {
	testing.TB
	failures string
}

func (r *recorder) Fatal(args ...any)                 { r.failures += fmt.Sprint(args...) }
func (r *recorder) Errorf(format string, args ...any) { r.failures += fmt.Sprintf(format, args...) }

func TestOKFailsOnlyForAnError(t *testing.T) {
	r := &recorder{TB: t}
	OK(r, nil)
	OK(r, errors.New("disk full"))
	if r.failures != "disk full" {
		t.Errorf("OK(nil) and OK(disk full) reported %q, want only the error", r.failures)
	}
}

func TestGoldenNamesTheFirstLineThatDiffers(t *testing.T) {
	if Updating() {
		t.Skip("with -update, Golden compares nothing")
	}
	path := filepath.Join(t.TempDir(), "f.golden")
	OK(t, os.WriteFile(path, []byte("a\nb\n"), 0o600))
	for got, want := range map[string]string{
		"a\nb\n": "", "a\nc\n": "f.golden:2:", "a\nb": "f.golden:2:", "a\nb\nc\n": "f.golden:3:", "": "f.golden:1:",
	} {
		r := &recorder{TB: t}
		Golden(r, path, got)
		if !strings.Contains(r.failures, want) || (want == "" && r.failures != "") {
			t.Errorf("Golden(%q) reported %q, want %q", got, r.failures, want)
		}
	}
}

func TestCertificateIsValidOnlyForItsHosts(t *testing.T) {
	cert, pool := Certificate(t, time.Now().Add(time.Hour), "a.example", "127.0.0.1")
	for host, want := range map[string]bool{"a.example": true, "127.0.0.1": true, "b.example": false} {
		if _, err := cert.Leaf.Verify(x509.VerifyOptions{Roots: pool, DNSName: host}); (err == nil) != want {
			t.Errorf("Verify(%s) = %v, want valid: %t", host, err, want)
		}
	}
}
