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

// Issuer signs a certificate for a key: the leaf first, DER.
type Issuer func(pub *ecdsa.PublicKey) (chain [][]byte, err error)

// retryEvery is how often a certificate is asked for that could not be had.
const retryEvery = time.Minute

// Issued is a certificate that is made for a key of its own when a client first needs it,
// and again when two thirds of its life are over. The key is never written anywhere. Its
// methods are safe for concurrent use.
type Issued struct {
	// Signer returns the certificate of the authority that signs now. When it changes, a new certificate is issued. It may be
	// nil; set it before the first call of Get.
	Signer func() []byte

	issue Issuer
	now   func() time.Time
	log   zerolog.Logger
	held  atomic.Pointer[issuedCert]
	mu    sync.Mutex // held while one is made
}

// issuedCert is never changed.
type issuedCert struct {
	cert   *tls.Certificate
	renew  time.Time
	signer []byte // at the last attempt to issue one
}

func (h *issuedCert) isCurrent(now time.Time, signer []byte) bool {
	return h != nil && now.Before(h.renew) && bytes.Equal(h.signer, signer)
}

// NewIssued returns one that has not been made. nil for now is time.Now.
func NewIssued(issue Issuer, now func() time.Time, log zerolog.Logger) *Issued {
	if now == nil {
		now = time.Now
	}
	return &Issued{issue: issue, now: now, log: log}
}

// Get is for tls.Config.GetCertificate; every name gets the same one. While a new one cannot
// be had the one before goes on, until it ends.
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
		s.log.Info().Strs("names", namesOf(made.cert.Leaf)).Time("ends", made.cert.Leaf.NotAfter).Msg("the door has a new certificate")
		s.held.Store(made)
		return made.cert, nil
	}
	if h == nil || now.After(h.cert.Leaf.NotAfter) {
		s.log.Warn().Err(err).Msg("the door has no certificate: users cannot come by TLS")
		return nil, fmt.Errorf("certificate of the door: %w", err)
	}
	s.log.Warn().Err(err).Time("ends", h.cert.Leaf.NotAfter).Msg("the door's certificate was not renewed, the one before goes on")
	s.held.Store(&issuedCert{h.cert, now.Add(retryEvery), signer})
	return h.cert, nil
}

func (s *Issued) make(now time.Time, signer []byte) (*issuedCert, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("make key: %w", err)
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
		return nil, fmt.Errorf("parse what was issued: %w", err)
	}
	life := leaf.NotAfter.Sub(now)
	return &issuedCert{&tls.Certificate{Certificate: chain, PrivateKey: key, Leaf: leaf}, now.Add(life / 3 * 2), signer}, nil
}
