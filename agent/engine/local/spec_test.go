package local

import (
	"crypto/x509"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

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
