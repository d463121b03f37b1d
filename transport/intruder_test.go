package transport_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"math/big"
	"net/url"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// callers maps each kind of client to its certificate, which may be nil.
var callers = map[string]func(w *world) *tls.Certificate{
	"a server":          func(w *world) *tls.Certificate { return w.issue(w.ours, serverID('c'), time.Now()) },
	"an edge":           func(w *world) *tls.Certificate { return w.issue(w.ours, edgeID('c'), time.Now()) },
	"a removed node":    func(w *world) *tls.Certificate { return w.issue(w.ours, serverID('r'), time.Now()) },
	"nobody":            func(*world) *tls.Certificate { return nil },
	"an expired one":    func(w *world) *tls.Certificate { return w.issue(w.ours, serverID('c'), time.Now().Add(-48*time.Hour)) },
	"one not yet valid": func(w *world) *tls.Certificate { return w.issue(w.ours, serverID('c'), time.Now().Add(48*time.Hour)) },
	"another cluster":   func(w *world) *tls.Certificate { return w.issue(w.them, strangerID('c'), time.Now()) },
	"a CA of our name":  func(w *world) *tls.Certificate { return w.issue(newCA(w.t, clusterA), serverID('c'), time.Now()) },
	"a self-signed one": func(w *world) *tls.Certificate { return w.sign(nil, x509.ExtKeyUsageClientAuth) },
	"one for serving":   func(w *world) *tls.Certificate { return w.sign(w.ours, x509.ExtKeyUsageServerAuth) },
	"one for mail":      func(w *world) *tls.Certificate { return w.sign(w.ours, x509.ExtKeyUsageEmailProtection) },
	"a door":            (*world).door,
	"a stolen one":      (*world).stolen,
}

// welcome lists the callers that each protocol accepts. All others must be rejected. The join protocol requests no certificate, so
// it accepts any caller.
var welcome = map[transport.Proto][]string{
	transport.ProtoGossip:       {"a server", "an edge"},
	transport.ProtoGossipStream: {"a server", "an edge"},
	transport.ProtoRaft:         {"a server"},
	transport.ProtoPulse:        {"a server"},
	transport.ProtoAPI:          {"a server", "an edge"},
	transport.ProtoTrunk:        {"a server", "an edge"},
	transport.ProtoSession:      {"a server", "an edge"},
	transport.ProtoContent:      {"a server"},
	transport.ProtoJoin: {
		"a server", "an edge", "a removed node", "nobody", "an expired one", "one not yet valid", "another cluster", "a CA of our name",
		"a self-signed one", "one for serving", "one for mail", "a door", "a stolen one",
	},
}

// TestIntruders has every caller try every protocol.
func TestIntruders(t *testing.T) {
	for _, proto := range transport.Protos() {
		in, ok := welcome[proto]
		if !ok {
			t.Errorf("protocol %s has no row in welcome: say who gets in", proto)
		}
		for name, show := range callers {
			t.Run(string(proto)+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					g := newGate(t)
					cfg := &tls.Config{RootCAs: g.pool(), ServerName: serverID('b').NodeName(), NextProtos: []string{string(proto)}}
					// With Certificates, the client would withhold any whose CA the server does not list.
					cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
						if cert := show(g.world); cert != nil {
							return cert, nil
						}
						return new(tls.Certificate), nil
					}
					got, err := g.hello(cfg)
					g.leave()
					if slices.Contains(in, name) {
						if want := "hello " + string(proto); got != want || err != nil {
							t.Errorf("got %q, %v, want %q", got, err, want)
						}
						return
					}
					g.wantRefused(got, err, 0)
				})
			})
		}
	}
}

func edgeID(c byte) transport.Identity {
	return transport.Identity{Cluster: clusterA, Class: peer.ClassEdge, ID: nodeID(c)}
}

func strangerID(c byte) transport.Identity {
	return transport.Identity{Cluster: clusterB, Class: peer.ClassServer, ID: nodeID(c)}
}

func newCA(t *testing.T, cluster string) *pki.CA {
	ca, err := pki.NewCA(cluster, "a", time.Now())
	if err != nil {
		t.Error(err)
	}
	return ca
}

func newKey(t *testing.T) *ecdsa.PrivateKey {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Error(err)
	}
	return key
}

// issue returns a node certificate from ca that is valid for an hour from the given time.
func (w *world) issue(ca *pki.CA, id transport.Identity, at time.Time) *tls.Certificate {
	key := newKey(w.t)
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		w.t.Error(err)
	}
	leaf, err := ca.Issue(csr, id, at, time.Hour)
	if err != nil {
		w.t.Error(err)
	}
	return &tls.Certificate{Certificate: [][]byte{leaf, ca.CertDER()}, PrivateKey: key}
}

// sign creates a node certificate like Issue, but with a single key usage. It is self-signed if ca is nil.
func (w *world) sign(ca *pki.CA, use x509.ExtKeyUsage) *tls.Certificate {
	key, id := newKey(w.t), serverID('c')
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{use},
		BasicConstraintsValid: true, DNSNames: id.DNSNames(), URIs: []*url.URL{id.URI()},
	}
	parent, signer := leaf, any(key)
	if ca != nil {
		var err, err2 error
		parent, err = x509.ParseCertificate(ca.CertDER())
		signer, err2 = x509.ParsePKCS8PrivateKey(ca.KeyDER())
		if err := errors.Join(err, err2); err != nil {
			w.t.Error(err)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, leaf, parent, key.Public(), signer)
	if err != nil {
		w.t.Error(err)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// door returns a door certificate, which is signed by the cluster's CA but has no node identity.
func (w *world) door() *tls.Certificate {
	key := newKey(w.t)
	leaf, err := w.ours.IssueDoor(&key.PublicKey, pki.DoorSubject{Node: "c"}, time.Now(), time.Hour)
	if err != nil {
		w.t.Error(err)
	}
	return &tls.Certificate{Certificate: [][]byte{leaf, w.ours.CertDER()}, PrivateKey: key}
}

// stolen returns a valid certificate with the wrong private key.
func (w *world) stolen() *tls.Certificate {
	cert := w.issue(w.ours, serverID('c'), time.Now())
	cert.PrivateKey = newKey(w.t)
	return cert
}
