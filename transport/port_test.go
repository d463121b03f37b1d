package transport_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
	"github.com/ushercluster/usher/transport/memnet"
)

// testNetwork is an in-memory network with the CAs of two clusters.
type testNetwork struct {
	t    *testing.T
	net  *memnet.Net
	ours *pki.CA
	them *pki.CA
}

const (
	clusterA = "11111111-1111-4111-8111-111111111111"
	clusterB = "22222222-2222-4222-8222-222222222222"
)

func newTestNetwork(t *testing.T) *testNetwork {
	w := &testNetwork{t: t, net: memnet.New()}
	var err, err2 error
	w.ours, err = pki.NewCA(clusterA, "a", time.Now())
	w.them, err2 = pki.NewCA(clusterB, "b", time.Now())
	testkit.OK(t, errors.Join(err, err2))
	return w
}

func nodeID(c byte) peer.ID { return peer.ID(strings.Repeat(string(c), 16)) }

// cert issues a certificate and the roots that go with it.
func (w *testNetwork) cert(ca *pki.CA, id transport.Identity) (tls.Certificate, []*x509.Certificate) {
	w.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	testkit.OK(w.t, err)
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	testkit.OK(w.t, err)
	leaf, err := ca.Issue(csr, id, time.Now(), time.Hour)
	testkit.OK(w.t, err)
	root, err := x509.ParseCertificate(ca.CertDER())
	testkit.OK(w.t, err)
	return tls.Certificate{Certificate: [][]byte{leaf, ca.CertDER()}, PrivateKey: key}, []*x509.Certificate{root}
}

// port opens and runs a port. The caller must close it.
func (w *testNetwork) port(
	host transport.Network, ca *pki.CA, id transport.Identity, removed func(peer.ID) bool,
) (*transport.Port, func()) {
	w.t.Helper()
	creds := transport.NewCredentials(removed, nil)
	testkit.OK(w.t, creds.Set(w.cert(ca, id)))
	p, err := transport.Open(w.t.Context(), transport.Config{Network: host, Addr: ":14747", Credentials: creds, Log: zerolog.Nop()})
	testkit.OK(w.t, err)
	done := make(chan error)
	ctx, cancel := context.WithCancel(context.Background())
	go func() { done <- p.Run(ctx) }()
	return p, func() {
		cancel()
		if err := <-done; err != nil {
			w.t.Error(err)
		}
		if err := p.Close(); err != nil {
			w.t.Error(err)
		}
	}
}

func serverID(c byte) transport.Identity {
	return transport.Identity{Cluster: clusterA, Class: peer.ClassServer, ID: nodeID(c)}
}

// greet accepts connections and writes the peer's identity to each. It reads nothing.
func greet(ln net.Listener) {
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		id, _ := transport.PeerOf(c)
		_, _ = io.WriteString(c, "hello "+string(id.ID))
		c.Close()
	}
}

func TestPortConnectsNodesOfOneCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestNetwork(t)
		a, closeA := w.port(w.net.Host("a", "10.0.0.1"), w.ours, serverID('a'), nil)
		b, closeB := w.port(w.net.Host("b", "10.0.0.2"), w.ours, serverID('b'), nil)
		go greet(b.Listen(transport.ProtoAPI))
		c, err := a.Dial(t.Context(), transport.Target{ID: nodeID('b'), Addr: "10.0.0.2:14747"}, transport.ProtoAPI)
		testkit.OK(t, err)
		got, _ := io.ReadAll(c)
		if string(got) != "hello "+string(nodeID('a')) {
			t.Fatalf("the greeting is %q, want it to name the caller a", got)
		}
		if id, ok := transport.PeerOf(c); !ok || id.ID != nodeID('b') {
			t.Fatalf("PeerOf = %v, want node b", id)
		}
		c.Close()
		closeA()
		closeB()
		if n := w.net.Conns(); n != 0 || a.Conns()+b.Conns() != 0 {
			t.Fatalf("%d connections are left open, want 0, also in both ports", n)
		}
	})
}

func TestNodesAgreeOnTheHybridKeyExchangeInOneRoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestNetwork(t)
		a, closeA := w.port(w.net.Host("a", "10.0.0.1"), w.ours, serverID('a'), nil)
		defer closeA()
		b, closeB := w.port(w.net.Host("b", "10.0.0.2"), w.ours, serverID('b'), nil)
		defer closeB()
		go greet(b.Listen(transport.ProtoAPI))

		c, err := a.Dial(t.Context(), transport.Target{ID: nodeID('b'), Addr: "10.0.0.2:14747"}, transport.ProtoAPI)
		testkit.OK(t, err)
		defer c.Close()

		state := c.(*transport.Conn).NetConn().(*tls.Conn).ConnectionState()
		if state.CurveID != tls.X25519MLKEM768 || state.HelloRetryRequest {
			t.Errorf("the key exchange is %v, with a second hello: %t; want %v without", state.CurveID, state.HelloRetryRequest, tls.X25519MLKEM768)
		}
	})
}

func TestPortRefusesWrongClusterProtocolOrNode(t *testing.T) {
	cases := []struct {
		name  string
		ca    func(w *testNetwork) *pki.CA
		id    transport.Identity
		proto transport.Proto
		to    transport.Target
	}{
		{
			"another cluster", func(w *testNetwork) *pki.CA { return w.them },
			transport.Identity{Cluster: clusterB, Class: peer.ClassServer, ID: nodeID('c')}, transport.ProtoAPI,
			transport.Target{},
		},
		{"a protocol that nobody listens for", func(w *testNetwork) *pki.CA { return w.ours }, serverID('c'), transport.ProtoPulse, transport.Target{}},
		{"another node than was meant", func(w *testNetwork) *pki.CA { return w.ours }, serverID('c'), transport.ProtoAPI, transport.Target{ID: nodeID('x')}},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newTestNetwork(t)
				b, closeB := w.port(w.net.Host("b", "10.0.0.2"), w.ours, serverID('b'), nil)
				var accepted atomic.Int32
				for _, proto := range []transport.Proto{transport.ProtoAPI, transport.ProtoRaft} {
					ln := b.Listen(proto)
					go func() {
						for {
							c, err := ln.Accept()
							if err != nil {
								return
							}
							if tc.to.ID == "" {
								accepted.Add(1)
							}
							c.Close()
						}
					}()
				}
				c, closeC := w.port(w.net.Host("c", "10.0.0.3"), tc.ca(w), tc.id, nil)
				tc.to.Addr = "10.0.0.2:14747"
				conn, err := c.Dial(t.Context(), tc.to, tc.proto)
				if err == nil {
					// In TLS 1.3, the client finishes its handshake before the server has verified it.
					_, err = io.ReadFull(conn, make([]byte, 1))
					conn.Close()
				}
				if err == nil || errors.Is(err, io.EOF) {
					t.Fatalf("error %v, want a refusal", err)
				}
				closeC()
				closeB()
				if accepted.Load() != 0 {
					t.Fatal("a listener accepted the refused connection, want none")
				}
			})
		})
	}
}

func TestCloseConnsDisconnectsARemovedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestNetwork(t)
		a, closeA := w.port(w.net.Host("a", "10.0.0.1"), w.ours, serverID('a'), nil)
		b, closeB := w.port(w.net.Host("b", "10.0.0.2"), w.ours, serverID('b'), nil)
		ln := b.Listen(transport.ProtoAPI)
		go func() { _, _ = ln.Accept() }()
		c, err := a.Dial(t.Context(), transport.Target{ID: nodeID('b'), Addr: "10.0.0.2:14747"}, transport.ProtoAPI)
		testkit.OK(t, err)
		synctest.Wait()
		b.CloseConns(nodeID('a'))
		if _, err := c.Read(make([]byte, 1)); err == nil {
			t.Fatal("Read after CloseConns succeeded, want an error")
		}
		closeA()
		closeB()
	})
}
