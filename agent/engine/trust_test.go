package engine

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestOnlyAGivenCertificateItselfNeedsNoName(t *testing.T) {
	now := time.Now()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	testkit.OK(t, err)
	issue := func(own x509.Certificate, issuer *x509.Certificate) *x509.Certificate {
		own.NotAfter = now.Add(time.Hour)
		if issuer == nil {
			issuer = &own
		}
		der, err := x509.CreateCertificate(rand.Reader, &own, issuer, key.Public(), key)
		testkit.OK(t, err)
		cert, err := x509.ParseCertificate(der)
		testkit.OK(t, err)
		return cert
	}
	given := func(cert *x509.Certificate) Trust {
		pool := x509.NewCertPool()
		pool.AddCert(cert)
		return Trust{Roots: pool, Given: pool}
	}

	// The first is what openssl req -x509 makes: a CA with only a common name.
	authority := x509.Certificate{Subject: pkix.Name{CommonName: "server"}, IsCA: true, BasicConstraintsValid: true}
	selfSigned, twin := issue(authority, nil), issue(authority, nil)
	named := issue(x509.Certificate{DNSNames: []string{"bi.example"}}, selfSigned)
	other := issue(x509.Certificate{DNSNames: []string{"other.example"}}, selfSigned)

	for name, tt := range map[string]struct {
		presented *x509.Certificate
		trust     Trust
		later     time.Duration
		isValid   bool
	}{
		"a self-signed certificate":          {presented: selfSigned, trust: given(selfSigned), isValid: true},
		"it has expired":                     {presented: selfSigned, trust: given(selfSigned), later: 2 * time.Hour},
		"another with its name and key":      {presented: twin, trust: given(selfSigned)},
		"only the system trusts it":          {presented: selfSigned, trust: Trust{Roots: given(selfSigned).Roots, Given: given(other).Given}},
		"a CA's certificate with the name":   {presented: named, trust: given(selfSigned), isValid: true},
		"a CA's certificate with another":    {presented: other, trust: given(selfSigned)},
		"that certificate is given itself":   {presented: other, trust: given(other), isValid: true},
		"a sibling of the given certificate": {presented: named, trust: given(other)},
	} {
		cfg := &tls.Config{ServerName: "bi.example", Time: func() time.Time { return now.Add(tt.later) }}
		chains, err := tt.trust.verify([]*x509.Certificate{tt.presented}, cfg)
		if (err == nil) != tt.isValid || (len(chains) > 0) != tt.isValid {
			t.Errorf("%s: %d chains, %v; want it to be valid: %t", name, len(chains), err, tt.isValid)
		}
	}
}
