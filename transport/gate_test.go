package transport_test

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// gate is a port that listens for every protocol, together with a raw client connection to it.
type gate struct {
	*world
	wire  *tap
	began time.Time
	took  time.Duration // until the port closed the connection
	shut  func()
	mu    sync.Mutex
	came  []transport.Proto // protocols of the accepted connections
}

func newGate(t *testing.T) *gate {
	t.Helper()
	g := &gate{world: newWorld(t)}
	p, closePort := g.port(g.net.Host("b", "10.0.0.2"), g.ours, serverID('b'), func(id peer.ID) bool { return id == nodeID('r') })
	for _, proto := range transport.Protos() {
		go g.greet(p.Listen(proto), proto)
	}
	raw, err := g.net.Host("c", "10.0.0.3").DialContext(t.Context(), "tcp", "10.0.0.2:14747")
	if err != nil {
		t.Fatal(err)
	}
	g.wire, g.began, g.shut = &tap{Conn: raw}, time.Now(), closePort
	return g
}

func (g *gate) greet(ln net.Listener, proto transport.Proto) {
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

func (g *gate) pool() *x509.CertPool {
	root, err := x509.ParseCertificate(g.ours.CertDER())
	if err != nil {
		g.t.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(root)
	return pool
}

// hello performs a TLS handshake and returns the data that the port sends. In TLS 1.3 the client finishes before the server has
// verified it, so only a read reveals a rejection.
func (g *gate) hello(cfg *tls.Config) (string, error) {
	got, err := io.ReadAll(tls.Client(g.wire, cfg))
	return string(got), err
}

// leave waits for the port to hang up, and closes everything.
func (g *gate) leave() {
	g.t.Helper()
	if _, err := io.Copy(io.Discard, g.wire); err != nil {
		g.t.Errorf("the port does not hang up in order: %v", err)
	}
	g.took = time.Since(g.began)
	g.wire.Close()
	g.shut()
	if n := g.net.Conns(); n != 0 {
		g.t.Errorf("%d connections are left", n)
	}
}

// wantRefused checks that a rejected client received only TLS protocol messages and was disconnected after the given time.
func (g *gate) wantRefused(got string, err error, after time.Duration) {
	g.t.Helper()
	if got != "" || err == nil {
		g.t.Errorf("the refused caller got %q, %v", got, err)
	}
	if len(g.came) != 0 {
		g.t.Errorf("listeners were handed the refused connection: %v", g.came)
	}
	if err := onlyTLS(g.wire.got.Bytes()); err != nil {
		g.t.Errorf("on the wire: %v", err)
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
