package doorcerts

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/keypair"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// A certificate replaces its predecessor at all doors at once, so one that browsers refuse would cause an outage.
func TestParseRejectsCertificatesThatBrowsersRefuse(t *testing.T) {
	type usages = []x509.ExtKeyUsage
	p256, _ := newKey()
	p224, _ := ecdsa.GenerateKey(elliptic.P224(), rand.Reader)
	short, _ := rsa.GenerateKey(rand.Reader, 1024)
	long, _ := rsa.GenerateKey(rand.Reader, 2048)
	_, edwards, _ := ed25519.GenerateKey(rand.Reader)
	for _, c := range []struct {
		name   string
		key    crypto.Signer
		usages usages
		from   int
		want   string
	}{
		{"RSA", long, nil, 0, ""},
		{"client and server", p256, usages{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth}, 0, ""},
		{"only client", p256, usages{x509.ExtKeyUsageClientAuth}, 0, "server authentication"},
		{"short RSA key", short, nil, 0, "kind of key"},
		{"P-224", p224, nil, 0, "kind of key"},
		{"Ed25519", edwards, nil, 0, "kind of key"},
		{"not valid yet", p256, nil, 2, "valid only from"},
	} {
		leaf := &x509.Certificate{DNSNames: []string{host}, NotBefore: hour(c.from).Time(), NotAfter: hour(9).Time(), ExtKeyUsage: c.usages}
		der, err := x509.CreateCertificate(rand.Reader, leaf, leaf, c.key.Public(), c.key)
		testkit.OK(t, err)
		file, _ := keypair.Marshal(tls.Certificate{Certificate: [][]byte{der}, PrivateKey: c.key})
		if _, _, err := Parse(file, nil, hour(1).Time()); (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: Parse = %v, want %q", c.name, err, c.want)
		}
	}
}
