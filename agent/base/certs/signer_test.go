package certs

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/x509"
	"math/big"
	"testing"
	"time"

	"github.com/rs/zerolog"
)

// TestIssuedFollowsItsSigner checks that after the authority is replaced, a door does not keep presenting a certificate of the former one.
func TestIssuedFollowsItsSigner(t *testing.T) {
	var ca held
	s := NewIssued(func(pub *ecdsa.PublicKey) ([][]byte, error) {
		template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().AddDate(0, 1, 0)}
		der, err := x509.CreateCertificate(rand.Reader, template, ca.cert.Leaf, pub, ca.cert.PrivateKey)
		return [][]byte{der}, err
	}, nil, zerolog.Nop())
	s.Signer = func() []byte { return ca.cert.Leaf.Raw }
	for _, name := range []string{"first", "second"} {
		var err error
		if ca, err = read(write(t, t.TempDir(), name, 1, time.Now().AddDate(1, 0, 0), name)); err != nil {
			t.Fatal(err)
		}
		c, err := s.Get(nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := ca.cert.Leaf.CheckSignature(c.Leaf.SignatureAlgorithm, c.Leaf.RawTBSCertificate, c.Leaf.Signature); err != nil {
			t.Errorf("not signed by the %s authority: %v", name, err)
		}
		if again, _ := s.Get(nil); again != c {
			t.Error("a certificate is issued for each handshake")
		}
	}
}
