package doorcerts

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mholt/acmez/v3"
	"github.com/mholt/acmez/v3/acme"

	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/base/keypair"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/fsm"
)

// Protocol is the ALPN protocol of TLS-ALPN-01 (RFC 8737), which a door must offer.
const Protocol = acmez.ACMETLS1Protocol

// readTimeout limits how long a challenge waits for the leader.
const readTimeout = 2 * time.Second

// Server gives a door its certificates and its responses to challenges. Users' handshakes need only the local state, so they work
// without a quorum. It is safe for concurrent use.
type Server struct {
	*node.Node
	Vault *vault.Vault
	Read  func(context.Context) (fsm.View, error) // a linearizable read
	// Fallback provides the certificate for hosts that have none, so that health checks pass before the first order.
	Fallback Getter

	cache sync.Map // decrypted certificates (type opened), by name
}

type opened struct {
	revision uint64
	pair     *tls.Certificate
}

// Getter is the type of tls.Config.GetCertificate.
type Getter = func(*tls.ClientHelloInfo) (*tls.Certificate, error)

// WithChallenges returns a Getter that responds to TLS-ALPN-01 challenges, and calls get for all other handshakes.
func (s *Server) WithChallenges(get Getter) Getter {
	return func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		if !slices.Equal(hello.SupportedProtos, []string{Protocol}) {
			return get(hello)
		}
		host := strings.ToLower(hello.ServerName)
		c := acme.Challenge{Identifier: acme.Identifier{Type: "dns", Value: host}, KeyAuthorization: s.response(hello.Context(), host)}
		if c.KeyAuthorization == "" {
			return nil, errors.New("no challenge is pending")
		}
		return acmez.TLSALPN01ChallengeCert(c)
	}
}

// Get returns the certificate for a user's handshake.
func (s *Server) Get(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	host := strings.ToLower(hello.ServerName)
	// Clients send no name if they connect to an IP address, so look up the certificate by that address.
	if host == "" {
		host, _, _ = net.SplitHostPort(hello.Conn.LocalAddr().String())
	}
	v := s.View()
	c := choose(v.Certificates(), host, s.Now())
	if c == nil {
		return s.Fallback(hello)
	}
	pair, err := s.open(v, c)
	if err != nil {
		s.Notices.Set("certificate "+c.Name, "this node's door cannot use certificate "+c.Name+": "+err.Error(), s.Now())
	}
	return pair, err
}

func (s *Server) open(v fsm.View, c *fsm.Certificate) (*tls.Certificate, error) {
	cached, _ := s.cache.Load(c.Name)
	if o, ok := cached.(opened); ok && o.revision == c.Modified {
		return o.pair, nil
	}
	bundle, err := s.Vault.Secret(v, fsm.CertificateSecret(c.Name))
	if err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(bundle, bundle)
	if err != nil {
		return nil, err
	}
	s.cache.Store(c.Name, opened{c.Modified, &pair})
	return &pair, nil
}

// Covers reports whether host has a certificate or will get one.
func (s *Server) Covers(host string) bool {
	v := s.View()
	return choose(v.Certificates(), host, s.Now()) != nil || PlanOf(v).Orders(host)
}

// HTTPChallenge returns the response to an HTTP-01 challenge, or "" if it is not pending.
func (s *Server) HTTPChallenge(ctx context.Context, host, token string) string {
	if response := s.response(ctx, host); strings.HasPrefix(response, token+".") {
		return response
	}
	return ""
}

// response returns the key authorization of host's pending challenge, or "". The CA may arrive before this node has applied the
// challenge, so it catches up first. If the leader has just failed, the local state is the best there is.
func (s *Server) response(ctx context.Context, host string) string {
	if s.View().CA() == "" {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	v, err := s.Read(ctx)
	if err != nil {
		v = s.View()
	}
	if c := v.Certificate(host); c != nil {
		return c.Order.Response
	}
	return ""
}

// Parse reads files as keypair.Parse does, and checks that a door can serve the certificate now. It returns the facts for the
// state, and the chain and key to seal.
func Parse(certFile, keyFile []byte, now time.Time) (fsm.Leaf, []byte, error) {
	const clockSkew = 10 * time.Minute
	pair, err := keypair.Parse(certFile, keyFile)
	if err != nil {
		return fsm.Leaf{}, nil, err
	}
	c, leaf := pair.Leaf, factsOf(pair.Leaf)
	switch {
	case len(leaf.Hosts) == 0:
		return leaf, nil, errors.New("the certificate has no subject alternative name, which browsers require: request a new one")
	case !forServers(c):
		return leaf, nil, errors.New("the certificate's extended key usage lacks server authentication: request one for a web server")
	case !browsersSupport(c.PublicKey):
		return leaf, nil, errors.New("some browsers refuse this kind of key: use RSA with at least 2048 bits, or ECDSA with P-256 or P-384")
	case now.After(c.NotAfter) || now.Add(clockSkew).Before(c.NotBefore):
		return leaf, nil, fmt.Errorf("the certificate is valid only from %s until %s, and this node's time is %s",
			c.NotBefore.Format(time.RFC3339), c.NotAfter.Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	}
	bundle, err := keypair.Marshal(pair)
	return leaf, bundle, err
}

func factsOf(c *x509.Certificate) fsm.Leaf {
	sum := sha256.Sum256(c.Raw)
	return fsm.Leaf{
		Hosts: certs.NamesOf(c), Issuer: cmp.Or(c.Issuer.CommonName, c.Issuer.String()), Fingerprint: hex.EncodeToString(sum[:]),
		From: fsm.StampOf(c.NotBefore), Until: fsm.StampOf(c.NotAfter),
	}
}

// CompleteChain takes a result of Parse. If that has no intermediate, it adds those of the former certificate, provided that they fit.
// lacks reports that the certificate is still alone although it is not self-signed.
func CompleteChain(bundle, former []byte) (_ []byte, lacks bool, _ error) {
	pair, err := tls.X509KeyPair(bundle, bundle)
	if err != nil || len(pair.Certificate) > 1 || bytes.Equal(pair.Leaf.RawIssuer, pair.Leaf.RawSubject) {
		return bundle, false, err
	}
	if old, err := tls.X509KeyPair(former, former); err == nil && len(old.Certificate) > 1 {
		if issuer, err := x509.ParseCertificate(old.Certificate[1]); err == nil && pair.Leaf.CheckSignatureFrom(issuer) == nil {
			pair.Certificate = append(pair.Certificate, old.Certificate[1:]...)
		}
	}
	bundle, err = keypair.Marshal(pair)
	return bundle, len(pair.Certificate) == 1, err
}

func forServers(c *x509.Certificate) bool {
	return len(c.ExtKeyUsage)+len(c.UnknownExtKeyUsage) == 0 ||
		slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageServerAuth) || slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageAny)
}

func browsersSupport(key any) bool {
	switch key := key.(type) {
	case *rsa.PublicKey:
		return key.Size() >= 2048/8
	case *ecdsa.PublicKey:
		return key.Curve == elliptic.P256() || key.Curve == elliptic.P384()
	}
	return false
}
