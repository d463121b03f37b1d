package transport

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Credentials are a node's certificate and what it trusts. They may be replaced
// while connections are made; safe for concurrent use.
type Credentials struct {
	now     func() time.Time
	removed func(peer.ID) bool
	key     func(peer.ID) []byte // see Pin
	state   atomic.Pointer[credentialState]
}

type credentialState struct {
	self    Identity
	cert    tls.Certificate
	roots   *x509.CertPool
	servers map[Proto]*tls.Config
}

// NewCredentials returns empty credentials. Set must be called before they are used. removed, if not nil, reports whether a node is
// permanently barred. now is the wall clock and defaults to time.Now.
func NewCredentials(removed func(peer.ID) bool, now func() time.Time) *Credentials {
	if removed == nil {
		removed = func(peer.ID) bool { return false }
	}
	if now == nil {
		now = time.Now
	}
	return &Credentials{now: now, removed: removed, key: func(peer.ID) []byte { return nil }}
}

// Pin enables the checking of nodes' public keys. key returns the SHA-256 hash of a node's SubjectPublicKeyInfo, or nil if it is
// unknown, in which case any certificate from the CA is accepted. Without pinning, a removed node that has seen the CA's key could
// issue itself a member's certificate. Pin must be called before the credentials are used.
func (c *Credentials) Pin(key func(peer.ID) []byte) { c.key = key }

// Set installs a certificate (leaf first, then its CA) and the trusted roots. The
// leaf must carry an identity and chain to one of the roots.
func (c *Credentials) Set(cert tls.Certificate, roots []*x509.Certificate) error {
	if len(cert.Certificate) == 0 || len(roots) == 0 {
		return errors.New("set credentials: no certificate or no roots")
	}
	leaf, err := x509.ParseCertificate(cert.Certificate[0])
	if err != nil {
		return fmt.Errorf("set credentials: %w", err)
	}
	self, err := IdentityOf(leaf)
	if err != nil {
		return fmt.Errorf("set credentials: %w", err)
	}
	pool := x509.NewCertPool()
	for _, r := range roots {
		pool.AddCert(r)
	}
	s := &credentialState{self: self, cert: cert, roots: pool, servers: map[Proto]*tls.Config{}}
	for _, proto := range Protos() {
		s.servers[proto] = c.serverConfig(s, proto)
	}
	c.state.Store(s)
	return nil
}

// Self returns the identity in this node's certificate.
func (c *Credentials) Self() Identity {
	if s := c.state.Load(); s != nil {
		return s.self
	}
	return Identity{}
}

// Certificate returns the node's current certificate and key, or the zero value before Set.
func (c *Credentials) Certificate() tls.Certificate {
	if s := c.state.Load(); s != nil {
		return s.cert
	}
	return tls.Certificate{}
}

// RefusedError says why a peer was rejected although its certificate is valid.
type RefusedError struct {
	Peer   Identity
	Reason string
}

func (e *RefusedError) Error() string {
	return fmt.Sprintf("node %s refused: %s", e.Peer.ID, e.Reason)
}

// serverConfig returns the TLS server configuration for one protocol. The checks are in VerifyConnection, which also runs on
// resumed sessions, although session tickets are disabled anyway.
func (c *Credentials) serverConfig(s *credentialState, proto Proto) *tls.Config {
	cfg := &tls.Config{
		Certificates:           []tls.Certificate{s.cert},
		NextProtos:             []string{string(proto)},
		MinVersion:             tls.VersionTLS13,
		ClientAuth:             tls.RequireAndVerifyClientCert,
		ClientCAs:              s.roots,
		SessionTicketsDisabled: true,
		Time:                   c.now,
		VerifyConnection: func(cs tls.ConnectionState) error {
			_, err := c.verify(s, cs, proto)
			return err
		},
	}
	if proto == ProtoJoin {
		cfg.ClientAuth, cfg.ClientCAs, cfg.VerifyConnection = tls.NoClientCert, nil, nil
	}
	return cfg
}

// server selects the configuration for a ClientHello, which must offer exactly one protocol, and one that has a listener.
func (c *Credentials) server(hello *tls.ClientHelloInfo, listened func(Proto) bool) (*tls.Config, error) {
	s := c.state.Load()
	if s == nil {
		return nil, errors.New("no certificate yet")
	}
	if len(hello.SupportedProtos) != 1 {
		return nil, fmt.Errorf("client offers %d protocols", len(hello.SupportedProtos))
	}
	proto := Proto(hello.SupportedProtos[0])
	cfg, ok := s.servers[proto]
	if !ok || !listened(proto) {
		return nil, fmt.Errorf("no listener for protocol %q", clip(string(proto)))
	}
	return cfg, nil
}

// client returns the TLS configuration for dialing a target.
func (c *Credentials) client(to Target, proto Proto) (*tls.Config, error) {
	s := c.state.Load()
	if s == nil {
		return nil, errors.New("no certificate yet")
	}
	name := clusterName(s.self.Cluster)
	if to.ID != "" {
		name = nodeName(s.self.Cluster, to.ID)
	}
	return &tls.Config{
		Certificates:           []tls.Certificate{s.cert},
		RootCAs:                s.roots,
		ServerName:             name,
		NextProtos:             []string{string(proto)},
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true,
		Time:                   c.now,
		// Without a list, Go also generates a P-384 key for servers that lack the hybrid exchange, which every agent has.
		CurvePreferences: []tls.CurveID{tls.X25519MLKEM768, tls.X25519, tls.CurveP256},
		VerifyConnection: func(cs tls.ConnectionState) error {
			got, err := c.verify(s, cs, proto)
			if err == nil && to.ID != "" && got.ID != to.ID {
				return &RefusedError{got, "not the expected node"}
			}
			return err
		},
	}, nil
}

// verify checks what crypto/tls does not: cluster, class, removed list, protocol.
func (c *Credentials) verify(s *credentialState, cs tls.ConnectionState, proto Proto) (Identity, error) {
	if len(cs.VerifiedChains) == 0 || len(cs.PeerCertificates) == 0 {
		return Identity{}, errors.New("no verified certificate")
	}
	id, err := IdentityOf(cs.PeerCertificates[0])
	switch {
	case err != nil:
		return Identity{}, err
	case cs.NegotiatedProtocol != string(proto):
		return Identity{}, &RefusedError{id, "protocol negotiation failed"}
	case id.Cluster != s.self.Cluster:
		return Identity{}, &RefusedError{id, "certificate of another cluster"}
	case !slices.Contains(classes(proto), id.Class):
		return Identity{}, &RefusedError{id, "class " + string(id.Class) + " may not use " + string(proto)}
	case c.removed(id.ID):
		return Identity{}, &RefusedError{id, "removed from the cluster"}
	}
	if want := c.key(id.ID); want != nil {
		if got := sha256.Sum256(cs.PeerCertificates[0].RawSubjectPublicKeyInfo); !bytes.Equal(got[:], want) {
			return Identity{}, &RefusedError{id, "its key differs from the one registered in the cluster"}
		}
	}
	return id, nil
}

// classes returns the node classes that may use a protocol, on either side.
func classes(p Proto) []peer.Class {
	switch p {
	case ProtoRaft, ProtoPulse, ProtoContent, ProtoJoin:
		return []peer.Class{peer.ClassServer}
	}
	return []peer.Class{peer.ClassServer, peer.ClassEdge}
}

func clip(s string) string {
	if len(s) > 64 {
		return s[:64]
	}
	return s
}

// Identity is who a node certificate says it is.
//
//	URI SAN  usher://CLUSTER/CLASS/NODE-ID
//	DNS SANs NODE-ID.CLUSTER.usher, CLUSTER.usher
//
// The DNS names exist so that crypto/tls itself verifies the dialed node.
type Identity struct {
	Cluster string // UUID, lower case
	Class   peer.Class
	ID      peer.ID
}

// URI is the identity as the URI SAN carries it.
func (i Identity) URI() *url.URL {
	return &url.URL{Scheme: "usher", Host: i.Cluster, Path: "/" + string(i.Class) + "/" + string(i.ID)}
}

// NodeName returns the TLS server name that is verified when this node is dialed.
func (i Identity) NodeName() string { return nodeName(i.Cluster, i.ID) }

// DNSNames are the certificate's DNS SANs.
func (i Identity) DNSNames() []string {
	return []string{i.NodeName(), clusterName(i.Cluster)}
}

func nodeName(cluster string, id peer.ID) string { return string(id) + "." + cluster + ".usher" }
func clusterName(cluster string) string          { return cluster + ".usher" }

// DoorName is a DNS name in every door certificate that the cluster's CA issues. The certificate
// also has a name of its own: the node's name, a dot, and DoorName.
func DoorName(cluster string) string { return "door." + clusterName(cluster) }

// ErrNoIdentity means that a certificate carries no well-formed node identity.
var ErrNoIdentity = errors.New("certificate carries no usher identity")

// IdentityOf reads the identity from a certificate. It checks the form only; the
// caller must have verified the chain.
func IdentityOf(cert *x509.Certificate) (Identity, error) {
	if len(cert.URIs) != 1 {
		return Identity{}, fmt.Errorf("%w: %d URI names", ErrNoIdentity, len(cert.URIs))
	}
	u := cert.URIs[0]
	class, id, ok := strings.Cut(strings.TrimPrefix(u.Path, "/"), "/")
	i := Identity{Cluster: u.Host, Class: peer.Class(class), ID: peer.ID(id)}
	known := i.Class == peer.ClassServer || i.Class == peer.ClassEdge
	if u.Scheme != "usher" || !ok || u.Host == "" || !known || !i.ID.Valid() {
		return Identity{}, fmt.Errorf("%w: %q", ErrNoIdentity, u)
	}
	return i, nil
}
