package engine

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/keypair"
	"github.com/ushercluster/usher/fsm"
)

// Trust says which certificates an engine may present. The zero value trusts the system's CAs.
type Trust struct {
	Roots *x509.CertPool // the CAs; nil is the system's
	Given *x509.CertPool // those of Roots that an operator has given with --engine-ca; may be nil
}

// Equal reports whether both trust the same certificates.
func (t Trust) Equal(other Trust) bool {
	return t.Roots.Equal(other.Roots) && t.Given.Equal(other.Given)
}

// Handshake starts TLS on conn. cfg must have ServerName and Time. It returns the verified chains, and leaves conn open after an error.
func (t Trust) Handshake(ctx context.Context, conn net.Conn, cfg *tls.Config) (_ *tls.Conn, chains [][]*x509.Certificate, _ error) {
	own := cfg.Clone()
	own.InsecureSkipVerify = true //nolint:gosec // VerifyConnection replaces the standard check, which always insists on the name.
	own.VerifyConnection = func(state tls.ConnectionState) (err error) {
		chains, err = t.verify(state.PeerCertificates, cfg)
		if err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: state.PeerCertificates, Err: err}
		}
		return nil
	}

	client := tls.Client(conn, own)
	err := client.HandshakeContext(ctx)
	return client, chains, err
}

// verify checks the certificates that a server has presented, of which crypto/tls requires at least one.
func (t Trust) verify(presented []*x509.Certificate, cfg *tls.Config) ([][]*x509.Certificate, error) {
	leaf, now := presented[0], cfg.Time()

	// A name tells a CA's servers apart. A certificate that was given itself identifies its server already.
	if t.Given != nil {
		chains, _ := leaf.Verify(x509.VerifyOptions{Roots: t.Given, CurrentTime: now}) // The check below reports any error.
		if slices.ContainsFunc(chains, func(chain []*x509.Certificate) bool { return len(chain) == 1 }) {
			return chains, nil
		}
	}

	intermediates := x509.NewCertPool()
	for _, cert := range presented[1:] {
		intermediates.AddCert(cert)
	}
	return leaf.Verify(x509.VerifyOptions{Roots: t.Roots, Intermediates: intermediates, DNSName: cfg.ServerName, CurrentTime: now})
}

// ParseAuthorities reads the entries of the setting engine.certificate_authorities. With an error, it still returns the valid ones.
func ParseAuthorities(all []string) (certs []*x509.Certificate, first error) {
	for i, text := range all {
		der, _ := base64.StdEncoding.DecodeString(text) // A part of a certificate fails below.
		cert, err := x509.ParseCertificate(der)
		if err == nil {
			certs = append(certs, cert)
		} else if first == nil {
			first = fmt.Errorf("entry %d is not a certificate in base64: give a file with usher application set --engine-ca", i+1)
		}
	}
	return certs, first
}

// FormatAuthorities returns the value of engine.certificate_authorities for a file with certificates in PEM or DER format.
func FormatAuthorities(file []byte) (string, error) {
	certs, err := keypair.Certificates(file)
	if err != nil {
		return "", err
	}

	var all []string
	for _, cert := range certs {
		all = append(all, base64.StdEncoding.EncodeToString(cert.Raw))
	}
	value := strings.Join(all, ",")

	spec, _ := fsm.SchemaOf(string(fsm.EngineCertificateAuthorities))
	if int64(len(value)) > spec.Max {
		return "", fmt.Errorf("its %d certificates exceed the limit of %d bytes", len(all), spec.Max)
	}
	return value, nil
}
