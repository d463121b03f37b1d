package certs

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"math/big"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestIssuedCertificateIsRenewedAfterTwoThirds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const life = 30 * 24 * time.Hour
		var fails error
		asked := 0
		signer := write(t, t.TempDir(), "ca", 1, time.Now().AddDate(1, 0, 0), "ca")
		ca, err := read(signer)
		testkit.OK(t, err)
		var log bytes.Buffer
		s := NewIssued(func(pub *ecdsa.PublicKey) ([][]byte, error) {
			asked++
			if fails != nil {
				return nil, fails
			}
			template := &x509.Certificate{
				SerialNumber: big.NewInt(int64(asked)), Subject: pkix.Name{CommonName: "door"},
				NotBefore: time.Now(), NotAfter: time.Now().Add(life),
			}
			der, err := x509.CreateCertificate(rand.Reader, template, ca.cert.Leaf, pub, ca.cert.PrivateKey)
			return [][]byte{der}, err
		}, nil, zerolog.New(&log))
		step := func(when string, serial int64, wantAsked int) {
			t.Helper()
			c, err := s.Get(nil)
			if asked != wantAsked {
				t.Errorf("%s: the issuer was called %d times, want %d", when, asked, wantAsked)
			}
			switch {
			case serial == 0:
				if !errors.Is(err, fails) || err == nil {
					t.Errorf("%s: Get = %v, want %v", when, err, fails)
				}
			case err != nil:
				t.Errorf("%s: Get = %v, want a certificate", when, err)
			case c.Leaf.SerialNumber.Int64() != serial || time.Now().After(c.Leaf.NotAfter):
				t.Errorf("%s: Get returned certificate %v, valid until %s, want a valid certificate %d",
					when, c.Leaf.SerialNumber, c.Leaf.NotAfter, serial)
			}
		}
		fails = errors.New("no state yet")
		step("without a signer", 0, 1)
		fails = nil
		var all sync.WaitGroup
		for range 8 {
			all.Go(func() { _, _ = s.Get(nil) })
		}
		all.Wait()
		step("first", 2, 2)
		time.Sleep(life/3*2 - time.Second)
		step("shortly before two thirds", 2, 2)
		fails = errors.New("no copy of the key")
		time.Sleep(time.Second)
		step("not renewed", 2, 3)
		step("not renewed, asked no sooner than in a minute", 2, 3)
		if !strings.Contains(log.String(), "cannot renew") {
			t.Errorf("the log is %q, want \"cannot renew\"", &log)
		}
		time.Sleep(time.Minute)
		step("not renewed again", 2, 4)
		time.Sleep(life / 3)
		step("after its end", 0, 5)
		fails = nil
		step("renewed", 6, 6)
	})
}

func TestCertificateIsReissuedWhenTheAuthorityChanges(t *testing.T) {
	var ca held
	s := NewIssued(func(pub *ecdsa.PublicKey) ([][]byte, error) {
		template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().AddDate(0, 1, 0)}
		der, err := x509.CreateCertificate(rand.Reader, template, ca.cert.Leaf, pub, ca.cert.PrivateKey)
		return [][]byte{der}, err
	}, nil, zerolog.Nop())
	s.Signer = func() []byte { return ca.cert.Leaf.Raw }
	for _, name := range []string{"first", "second"} {
		var err error
		ca, err = read(write(t, t.TempDir(), name, 1, time.Now().AddDate(1, 0, 0), name))
		testkit.OK(t, err)
		c, err := s.Get(nil)
		testkit.OK(t, err)
		if err := ca.cert.Leaf.CheckSignature(c.Leaf.SignatureAlgorithm, c.Leaf.RawTBSCertificate, c.Leaf.Signature); err != nil {
			t.Errorf("not signed by the %s authority: %v", name, err)
		}
		if again, _ := s.Get(nil); again != c {
			t.Error("the second Get issued another certificate, want the first one reused")
		}
	}
}
