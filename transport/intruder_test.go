package transport_test

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"math/big"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// callers maps each kind of client to its certificate, which may be nil.
var callers = map[string]func(w *testNetwork) *tls.Certificate{
	"a server":       func(w *testNetwork) *tls.Certificate { return w.issue(w.ours, serverID('c'), time.Now()) },
	"an edge":        func(w *testNetwork) *tls.Certificate { return w.issue(w.ours, edgeID('c'), time.Now()) },
	"a removed node": func(w *testNetwork) *tls.Certificate { return w.issue(w.ours, serverID('r'), time.Now()) },
	"nobody":         func(*testNetwork) *tls.Certificate { return nil },
	"an expired one": func(w *testNetwork) *tls.Certificate {
		return w.issue(w.ours, serverID('c'), time.Now().Add(-48*time.Hour))
	},
	"one not yet valid": func(w *testNetwork) *tls.Certificate {
		return w.issue(w.ours, serverID('c'), time.Now().Add(48*time.Hour))
	},
	"another cluster":   func(w *testNetwork) *tls.Certificate { return w.issue(w.them, strangerID('c'), time.Now()) },
	"a CA of our name":  func(w *testNetwork) *tls.Certificate { return w.issue(newCA(w.t, clusterA), serverID('c'), time.Now()) },
	"a self-signed one": func(w *testNetwork) *tls.Certificate { return w.sign(nil, x509.ExtKeyUsageClientAuth) },
	"one for serving":   func(w *testNetwork) *tls.Certificate { return w.sign(w.ours, x509.ExtKeyUsageServerAuth) },
	"one for mail":      func(w *testNetwork) *tls.Certificate { return w.sign(w.ours, x509.ExtKeyUsageEmailProtection) },
	"a door":            (*testNetwork).door,
	"a stolen one":      (*testNetwork).stolen,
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

func TestEachProtocolAcceptsOnlyItsAllowedCallers(t *testing.T) {
	for _, proto := range transport.Protos() {
		in, ok := welcome[proto]
		if !ok {
			t.Errorf("protocol %s has no row in welcome; list the callers that it accepts", proto)
		}
		for name, show := range callers {
			t.Run(string(proto)+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					g := newPortUnderTest(t)
					cfg := &tls.Config{RootCAs: g.pool(), ServerName: serverID('b').NodeName(), NextProtos: []string{string(proto)}}
					// A callback forces the client to present its certificate. With Config.Certificates, it would withhold one whose CA
					// the server does not list.
					cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
						if cert := show(g.testNetwork); cert != nil {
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
func (w *testNetwork) issue(ca *pki.CA, id transport.Identity, at time.Time) *tls.Certificate {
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
func (w *testNetwork) sign(ca *pki.CA, use x509.ExtKeyUsage) *tls.Certificate {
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
func (w *testNetwork) door() *tls.Certificate {
	key := newKey(w.t)
	leaf, err := w.ours.IssueDoor(&key.PublicKey, pki.DoorSubject{Node: "c"}, time.Now(), time.Hour)
	if err != nil {
		w.t.Error(err)
	}
	return &tls.Certificate{Certificate: [][]byte{leaf, w.ours.CertDER()}, PrivateKey: key}
}

// stolen returns a valid certificate with the wrong private key.
func (w *testNetwork) stolen() *tls.Certificate {
	cert := w.issue(w.ours, serverID('c'), time.Now())
	cert.PrivateKey = newKey(w.t)
	return cert
}

// portUnderTest is a port that listens for every protocol, together with a raw client connection to it.
type portUnderTest struct {
	*testNetwork
	wire  *tap
	began time.Time
	took  time.Duration // until the port closed the connection
	shut  func()
	mu    sync.Mutex
	came  []transport.Proto // protocols of the accepted connections
}

func newPortUnderTest(t *testing.T) *portUnderTest {
	t.Helper()
	g := &portUnderTest{testNetwork: newTestNetwork(t)}
	p, closePort := g.port(g.net.Host("b", "10.0.0.2"), g.ours, serverID('b'), func(id peer.ID) bool { return id == nodeID('r') })
	for _, proto := range transport.Protos() {
		go g.greet(p.Listen(proto), proto)
	}
	raw, err := g.net.Host("c", "10.0.0.3").DialContext(t.Context(), "tcp", "10.0.0.2:14747")
	testkit.OK(t, err)
	g.wire, g.began, g.shut = &tap{Conn: raw}, time.Now(), closePort
	return g
}

func (g *portUnderTest) greet(ln net.Listener, proto transport.Proto) {
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		g.mu.Lock()
		g.came = append(g.came, proto)
		g.mu.Unlock()
		_, _ = io.WriteString(c, "hello "+string(proto))
		c.Close()
	}
}

func (g *portUnderTest) pool() *x509.CertPool {
	root, err := x509.ParseCertificate(g.ours.CertDER())
	testkit.OK(g.t, err)
	pool := x509.NewCertPool()
	pool.AddCert(root)
	return pool
}

// hello performs a TLS handshake and returns the data that the port sends. In TLS 1.3 the client finishes before the server has
// verified it, so only a read reveals a rejection.
func (g *portUnderTest) hello(cfg *tls.Config) (string, error) {
	got, err := io.ReadAll(tls.Client(g.wire, cfg))
	return string(got), err
}

// leave waits for the port to hang up, and closes everything.
func (g *portUnderTest) leave() {
	g.t.Helper()
	if _, err := io.Copy(io.Discard, g.wire); err != nil {
		g.t.Errorf("reading until the port closes the connection: %v", err)
	}
	g.took = time.Since(g.began)
	g.wire.Close()
	g.shut()
	if n := g.net.Conns(); n != 0 {
		g.t.Errorf("%d connections are left open, want 0", n)
	}
}

// wantRefused checks that a rejected client received only TLS protocol messages and was disconnected after the given time.
func (g *portUnderTest) wantRefused(got string, err error, after time.Duration) {
	g.t.Helper()
	if got != "" || err == nil {
		g.t.Errorf("the caller read %q, %v, want nothing and an error", got, err)
	}
	if len(g.came) != 0 {
		g.t.Errorf("listeners accepted the connection for %v, want none", g.came)
	}
	if err := onlyTLS(g.wire.got.Bytes()); err != nil {
		g.t.Errorf("the port sent %v, want only TLS records", err)
	}
	if g.took != after {
		g.t.Errorf("closed after %v, want %v", g.took, after)
	}
}

// tap records the bytes read from a connection.
type tap struct {
	net.Conn
	got bytes.Buffer
}

func (c *tap) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.got.Write(p[:n])
	return n, err
}

// onlyTLS checks that a server sent only TLS records, and only alerts before its ServerHello. The content of the encrypted records
// that follow is checked through the client's tls.Conn.
func onlyTLS(b []byte) error {
	const changeCipherSpec, alert, handshake, sealed, serverHello = 20, 21, 22, 23, 2
	for greeted := false; len(b) > 0; {
		if len(b) < 5 || len(b) < 5+int(b[3])<<8+int(b[4]) {
			return errors.New("something that is no TLS record")
		}
		kind, body := b[0], b[5:5+int(b[3])<<8+int(b[4])]
		switch {
		case kind == alert && len(body) == 2:
		case kind == handshake && !greeted && len(body) > 0 && body[0] == serverHello:
			greeted = true
		case greeted && (kind == changeCipherSpec || kind == sealed):
		default:
			return errors.New("a record that has no place there")
		}
		b = b[5+len(body):]
	}
	return nil
}

// TestUnusualHandshakesAreRejected sends the port handshakes that no agent would send, from a client with a valid certificate.
func TestUnusualHandshakesAreRejected(t *testing.T) {
	offer := func(change func(*tls.Config)) func(*portUnderTest) (string, error) {
		return func(g *portUnderTest) (string, error) {
			cfg := &tls.Config{
				RootCAs: g.pool(), ServerName: serverID('b').NodeName(), NextProtos: []string{string(transport.ProtoAPI)},
				Certificates: []tls.Certificate{*g.issue(g.ours, serverID('c'), time.Now())},
			}
			change(cfg)
			return g.hello(cfg)
		}
	}
	protos := func(names ...string) func(*portUnderTest) (string, error) {
		return offer(func(cfg *tls.Config) { cfg.NextProtos = names })
	}
	// say sends bytes as they are.
	say := func(b string) func(*portUnderTest) (string, error) {
		return func(g *portUnderTest) (string, error) {
			_, err := io.WriteString(g.wire, b)
			return "", errors.Join(err, errNoTLS)
		}
	}
	ssl3 := "\x16\x03\x00\x00\x2d\x01\x00\x00\x29\x03\x00" + strings.Repeat("r", 32) + "\x00\x00\x02\x00\x0a\x01\x00"
	cases := []struct {
		name  string
		say   func(*portUnderTest) (string, error)
		after time.Duration
	}{
		{"two protocols", protos(string(transport.ProtoAPI), string(transport.ProtoRaft)), 0},
		{"two protocols, one for a join", protos(string(transport.ProtoJoin), string(transport.ProtoRaft)), 0},
		{"the same twice", protos(string(transport.ProtoAPI), string(transport.ProtoAPI)), 0},
		{"no protocol", protos(), 0},
		{"an unknown protocol", protos("h2"), 0},
		{"a protocol of another version", protos("usher/api/2"), 0},
		{"TLS 1.2", offer(func(cfg *tls.Config) { cfg.MaxVersion = tls.VersionTLS12 }), 0},
		{"TLS 1.0", offer(func(cfg *tls.Config) { cfg.MinVersion, cfg.MaxVersion = tls.VersionTLS10, tls.VersionTLS10 }), 0},
		{"SSL 3", say(ssl3), 0},
		{"SSL 2", say("\x80\x2e\x01\x00\x02\x00\x15\x00\x00\x00\x10" + strings.Repeat("r", 37)), 0},
		{"HTTP", say("GET / HTTP/1.1\r\nHost: b\r\n\r\n"), 0},
		{"a record without end", say("\x16\x03\x01\xff\xff" + strings.Repeat("r", 1<<16)), 0},
		{"half a hello", say(ssl3[:20]), transport.HandshakeTimeout},
		{"silence", say(""), transport.HandshakeTimeout},
		{"a byte a second", trickle, transport.HandshakeTimeout},
		{"silence after the hello", func(g *portUnderTest) (string, error) {
			return offer(func(cfg *tls.Config) {
				cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
					time.Sleep(transport.HandshakeTimeout) // Stall in the middle of the handshake until the port's timeout has passed.
					return nil, errNoTLS
				}
			})(g)
		}, transport.HandshakeTimeout},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newPortUnderTest(t)
				got, err := tc.say(g)
				g.leave()
				g.wantRefused(got, err, tc.after)
			})
		})
	}
}

var errNoTLS = errors.New("this caller speaks no TLS")

// trickle sends a ClientHello one byte at a time, so that it is slow overall although no single read is.
func trickle(g *portUnderTest) (string, error) {
	for _, b := range []byte("\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03") {
		if _, err := g.wire.Write([]byte{b}); err != nil {
			break
		}
		if time.Sleep(time.Second); time.Since(g.began) >= transport.HandshakeTimeout {
			break
		}
	}
	return "", errNoTLS
}
