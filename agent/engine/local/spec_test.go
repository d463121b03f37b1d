package local

import (
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
)

func TestValidEngineCAFileIsTrustedAndInvalidOneIsRejected(t *testing.T) {
	s := httptest.NewTLSServer(http.NotFoundHandler())
	defer s.Close()
	dir := t.TempDir()
	write := func(name string, b []byte) string {
		file := filepath.Join(dir, name)
		testkit.OK(t, os.WriteFile(file, b, 0o600))
		return file
	}
	good := write("good", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}))
	pool, err := engineRoots(good)
	testkit.OK(t, err)
	if _, err := s.Certificate().Verify(x509.VerifyOptions{Roots: pool.Roots, DNSName: "example.com"}); err != nil {
		t.Errorf("Verify with the roots of the file: %v", err)
	}
	own := x509.NewCertPool()
	own.AddCert(s.Certificate())
	if !pool.Given.Equal(own) {
		t.Error("the given certificates are not exactly those of the file")
	}
	if pool, err := engineRoots(""); !pool.Equal(engine.Trust{}) || err != nil {
		t.Errorf("engineRoots without a file = %v, %v, want nil and no error", pool, err)
	}
	for _, bad := range []string{write("empty", nil), write("garbage", []byte("x")), filepath.Join(dir, "none"), dir} {
		if _, err := engineRoots(bad); err == nil || !strings.Contains(err.Error(), "--engine-ca") {
			t.Errorf("engineRoots(%s) = %v, want an error that names --engine-ca", bad, err)
		}
	}
}

func TestUnreadableCertificateOfAnApplicationLeavesItsOthersTrusted(t *testing.T) {
	cert, want := testkit.Certificate(t, time.Now().Add(time.Hour), "server")
	good := base64.StdEncoding.EncodeToString(cert.Certificate[0])

	var spec engineSpec
	err := spec.applyTrust(Trust{Authorities: []string{"AAAA", good}})
	if err == nil || !spec.applicationRoots.Roots.Equal(want) {
		t.Errorf("applyTrust = %v, want an error, and only the readable certificate trusted", err)
	}

	// Without a pool of its own, the engine would trust the system's CAs.
	err = spec.applyTrust(Trust{Authorities: []string{"AAAA"}})
	if err == nil || !spec.applicationRoots.Roots.Equal(x509.NewCertPool()) {
		t.Errorf("applyTrust = %v, want an error, and nothing trusted", err)
	}
}
