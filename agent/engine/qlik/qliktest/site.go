// Package qliktest imitates Qlik's services for tests. It follows Qlik's documentation and shares no code with the drivers.
package qliktest

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport"
)

// ServerName is the name in a site's certificate.
const ServerName = "sense.example"

// Site holds the certificates of a Qlik Sense site.
type Site struct {
	Dir string      // the exported files
	TLS *tls.Config // for the services; requires the client certificate
}

// NewSite creates a site. One certificate serves as its root, server and client certificate.
func NewSite(t *testing.T) Site {
	t.Helper()
	public, key, err := ed25519.GenerateKey(nil)
	testkit.OK(t, err)
	template := &x509.Certificate{
		DNSNames: []string{ServerName}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
		IsCA: true, BasicConstraintsValid: true,
	}
	template.Subject.CommonName = ServerName
	cert, err := x509.CreateCertificate(rand.Reader, template, template, public, key)
	testkit.OK(t, err)
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	testkit.OK(t, err)
	s := Site{Dir: t.TempDir(), TLS: &tls.Config{ //nolint:gosec // Windows Server 2019 and earlier have no TLS 1.3
		MinVersion: tls.VersionTLS12, MaxVersion: tls.VersionTLS12,
		ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: x509.NewCertPool(),
		Certificates: []tls.Certificate{{Certificate: [][]byte{cert}, PrivateKey: key}},
	}}
	root := &pem.Block{Type: "CERTIFICATE", Bytes: cert}
	s.TLS.ClientCAs.AppendCertsFromPEM(pem.EncodeToMemory(root))
	files := map[string]*pem.Block{"root.pem": root, "client.pem": root, "client_key.pem": {Type: "PRIVATE KEY", Bytes: secret}}
	for name, b := range files {
		testkit.OK(t, os.WriteFile(filepath.Join(s.Dir, name), pem.EncodeToMemory(b), 0o600))
	}
	return s
}

// Serve serves h until the test ends or the listener is closed. If c is nil, it uses plain HTTP.
func Serve(t *testing.T, host transport.Network, addr string, c *tls.Config, h http.Handler) net.Listener {
	t.Helper()
	ln, err := host.Listen(t.Context(), "tcp", addr)
	testkit.OK(t, err)
	if c != nil {
		ln = tls.NewListener(ln, c)
	}
	s := &http.Server{Handler: h, ReadHeaderTimeout: time.Minute, ErrorLog: log.New(io.Discard, "", 0)}
	go func() { _ = s.Serve(ln) }()
	t.Cleanup(func() { _ = s.Close() })
	return ln
}
