package certs

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"
)

// Issuer issues a certificate for a public key, and returns the chain in DER with the leaf first.
type Issuer func(pub *ecdsa.PublicKey) (chain [][]byte, err error)

// retryEvery is the delay before a failed renewal is retried.
const retryEvery = time.Minute

// Issued is a certificate that is issued with a fresh key when a client first needs it, and renewed after two thirds of its
// lifetime. The key exists only in memory. Its methods are safe for concurrent use.
type Issued struct {
	// Signer returns the certificate of the authority that signs now. When it changes, a new certificate is issued. It may be
	// nil; set it before the first call of Get.
	Signer func() []byte

	issue Issuer
	now   func() time.Time
	log   zerolog.Logger
	held  atomic.Pointer[issuedCert]
	mu    sync.Mutex // held while a certificate is issued
}

// issuedCert is an immutable certificate with its renewal time.
type issuedCert struct {
	cert   *tls.Certificate
	renew  time.Time
	signer []byte // result of Signer at the last attempt to issue; if Signer returns another, Get issues a new certificate
}

func (h *issuedCert) isCurrent(now time.Time, signer []byte) bool {
	return h != nil && now.Before(h.renew) && bytes.Equal(h.signer, signer)
}

// NewIssued returns an Issued that has no certificate yet. now defaults to time.Now.
func NewIssued(issue Issuer, now func() time.Time, log zerolog.Logger) *Issued {
	if now == nil {
		now = time.Now
	}
	return &Issued{issue: issue, now: now, log: log}
}

// Get implements tls.Config.GetCertificate and returns the same certificate for every name. If renewal fails, the previous
// certificate stays in use until it expires.
func (s *Issued) Get(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	var signer []byte
	if s.Signer != nil {
		signer = s.Signer()
	}
	h := s.held.Load()
	if h.isCurrent(s.now(), signer) {
		return h.cert, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	h = s.held.Load()
	now := s.now()
	if h.isCurrent(now, signer) {
		return h.cert, nil
	}
	made, err := s.make(now, signer)
	if err == nil {
		s.log.Info().Strs("names", NamesOf(made.cert.Leaf)).Time("ends", made.cert.Leaf.NotAfter).
			Msg("the cluster's CA has issued a certificate")
		s.held.Store(made)
		return made.cert, nil
	}
	if h == nil || now.After(h.cert.Leaf.NotAfter) {
		s.log.Warn().Err(err).Msg("there is no certificate, so clients cannot connect over TLS")
		return nil, fmt.Errorf("certificate from the cluster's CA: %w", err)
	}
	s.log.Warn().Err(err).Time("ends", h.cert.Leaf.NotAfter).Msg("cannot renew the certificate; the previous one stays in use")
	s.held.Store(&issuedCert{h.cert, now.Add(retryEvery), signer})
	return h.cert, nil
}

func (s *Issued) make(now time.Time, signer []byte) (*issuedCert, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate key: %w", err)
	}
	chain, err := s.issue(&key.PublicKey)
	if err != nil {
		return nil, err
	}
	if len(chain) == 0 {
		return nil, errors.New("an empty chain was issued")
	}
	leaf, err := x509.ParseCertificate(chain[0])
	if err != nil {
		return nil, fmt.Errorf("parse the issued certificate: %w", err)
	}
	life := leaf.NotAfter.Sub(now)
	return &issuedCert{&tls.Certificate{Certificate: chain, PrivateKey: key, Leaf: leaf}, now.Add(life / 3 * 2), signer}, nil
}
