package pki

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"encoding/hex"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
	"github.com/ushercluster/usher/transport/memnet"
)

const (
	testCluster  = "5f1d3a0c-9b7e-4c62-8a11-2f40c9d6e7b3"
	otherCluster = "0d9e8f7a-1111-4222-9333-444455556666"
	testID       = peer.ID("abcdefghijklmnop")
	year         = 365 * 24 * time.Hour
)

func testTime() time.Time { return time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC) }

// stream returns a deterministic "random" source: the SHA-256 of a counter.
func stream(seed byte) io.Reader { return &streamReader{seed: seed} }

type streamReader struct {
	seed byte
	n    byte
	left bytes.Buffer
}

func (s *streamReader) Read(p []byte) (int, error) {
	for s.left.Len() < len(p) {
		sum := sha256.Sum256([]byte{s.seed, s.n})
		s.left.Write(sum[:])
		s.n++
	}
	return s.left.Read(p)
}

func testCA(t testing.TB, cluster, name string, now time.Time) *CA {
	t.Helper()
	ca, err := NewCA(cluster, name, now)
	testkit.OK(t, err)
	return ca
}

// testPending is a node before its join, without a directory.
func testPending(t testing.TB, id peer.ID) Pending {
	t.Helper()
	text, err := generateKey()
	testkit.OK(t, err)
	key, err := parseNodeKey(text)
	testkit.OK(t, err)
	seal, err := NewSealKey(rand.Reader)
	testkit.OK(t, err)
	return Pending{ID: id, Key: key, SealKey: seal}
}

// testNode is a node of ca, valid for a year.
func testNode(t testing.TB, ca *CA, p Pending, class peer.Class, now time.Time) Node {
	t.Helper()
	csr, err := p.CSR()
	testkit.OK(t, err)
	leaf, err := ca.Issue(csr, transport.Identity{Cluster: ca.Cluster(), Class: class, ID: p.ID}, now, year)
	testkit.OK(t, err)
	n, err := p.Node([][]byte{leaf, ca.CertDER()}, [][]byte{ca.CertDER()})
	testkit.OK(t, err)
	return n
}

// port returns the cluster port's TLS configuration for joins: TLS 1.3, the given ALPN protocol and no session tickets.
func port(chain [][]byte, n Node, proto string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{proto}, SessionTicketsDisabled: true,
		Certificates: []tls.Certificate{{Certificate: chain, PrivateKey: n.Key}},
	}
}

// fakeCluster is a one-node cluster that admits nodes and records their requests.
type fakeCluster struct {
	t     *testing.T
	ca    *CA
	node  Node
	token JoinToken

	mu      sync.Mutex
	seen    []JoinRequest
	keys    map[[32]byte]int // requests by public key
	refuse  []*JoinError     // errors with which to reject the next requests
	distort func(*JoinAnswer)

	refuseAfter time.Duration // how long each of those rejections takes
}

func newFakeCluster(t *testing.T, uuid, name string) *fakeCluster {
	t.Helper()
	ca := testCA(t, uuid, name, time.Now())
	token, err := NewJoinToken(stream(1), ca.Fingerprint())
	testkit.OK(t, err)
	return &fakeCluster{
		t: t, ca: ca, token: token, keys: make(map[[32]byte]int),
		node: testNode(t, ca, testPending(t, "ssssssssssssssss"), peer.ClassServer, time.Now()),
	}
}

func (c *fakeCluster) joinHandler() JoinHandler { return JoinHandler{Admit: c.admit, Removed: nobody} }

func nobody(peer.ID) bool { return false }

func (c *fakeCluster) admit(_ context.Context, r JoinRequest, _ net.Addr) (JoinAnswer, *JoinError) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.seen = append(c.seen, r)
	if !r.Time.Equal(time.Now()) {
		c.t.Errorf("the request is stamped %s, want the current time %s", r.Time, time.Now())
	}
	if len(c.refuse) > 0 {
		e := c.refuse[0]
		c.refuse = c.refuse[1:]
		time.Sleep(c.refuseAfter)
		return JoinAnswer{}, e
	}
	if hash := c.token.Hash(); !r.MatchHash(hash[:]) {
		return JoinAnswer{}, &JoinError{Code: JoinBadToken, Message: "the join token is unknown"}
	}
	hash, err := r.KeyHash()
	if err != nil {
		c.t.Error(err)
	}
	c.keys[hash]++
	leaf, err := c.ca.Issue(r.CSR, transport.Identity{Cluster: c.ca.Cluster(), Class: r.Class, ID: r.NodeID}, time.Now(), year)
	if err != nil {
		return JoinAnswer{}, &JoinError{Code: JoinInternal, Message: err.Error()}
	}
	a := JoinAnswer{
		ClusterID: c.ca.Cluster(), ClusterName: "renamed", NodeName: r.Name,
		Chain: [][]byte{leaf, c.ca.CertDER()}, Roots: [][]byte{c.ca.CertDER()},
		Contacts: []string{"10.0.0.1:14747"}, Warnings: []string{"mind the gap"},
	}
	if c.distort != nil {
		c.distort(&a)
	}
	return a, nil
}

// serve handles joins on a host until the test ends.
func (c *fakeCluster) serve(ctx context.Context, h *memnet.Host, wg *sync.WaitGroup) {
	c.t.Helper()
	raw, err := h.Listen(ctx, "tcp", ":"+transport.DefaultPort)
	testkit.OK(c.t, err)
	ln := tls.NewListener(raw, port(c.node.Chain, c.node, string(transport.ProtoJoin)))
	wg.Go(func() {
		if err := ServeJoins(ctx, ln, c.joinHandler(), zerolog.Nop()); err != nil {
			c.t.Errorf("serve joins: %v", err)
		}
	})
}

// joinTest is a joining machine and its network, in a synctest bubble.
type joinTest struct {
	t        *testing.T
	ctx      context.Context
	stop     context.CancelFunc
	net      *memnet.Net
	server   *memnet.Host
	joiner   *memnet.Host
	wg       sync.WaitGroup
	dir      *Dir
	progress []string

	mu      sync.Mutex
	sent    bytes.Buffer // everything that the joiner put on the wire
	secrets [][]byte     // the secrets of the tokens that it used
}

func testJoin(t *testing.T, test func(t *testing.T, l *joinTest)) {
	t.Helper()
	dir := testDir(t)
	synctest.Test(t, func(t *testing.T) {
		l := &joinTest{t: t, net: memnet.New(), dir: dir}
		l.server, l.joiner = l.net.Host("alpha", "10.0.0.1"), l.net.Host("beta", "10.0.0.2")
		l.ctx, l.stop = context.WithCancel(t.Context())
		test(t, l)
		l.stop()
		l.wg.Wait()
		if n := l.net.Conns(); n != 0 {
			t.Errorf("%d connection ends are left open, want 0", n)
		}
		for _, secret := range l.secrets {
			if containsSecret(l.sent.Bytes(), secret) {
				t.Error("the token's secret went over the wire in clear text")
			}
		}
	})
}

// containsSecret reports whether b contains the secret, raw or in a common encoding.
func containsSecret(b, secret []byte) bool {
	for skip := range 3 { // Try all three alignments, because the secret's base64 encoding depends on its offset in the data.
		text := base64.RawStdEncoding.EncodeToString(append(make([]byte, skip), secret...))
		text = text[(skip*8+5)/6 : len(text)-1]
		url := strings.NewReplacer("+", "-", "/", "_").Replace(text)
		if bytes.Contains(b, []byte(text)) || bytes.Contains(b, []byte(url)) {
			return true
		}
	}
	return bytes.Contains(b, secret) || bytes.Contains(bytes.ToLower(b), []byte(hex.EncodeToString(secret))) ||
		bytes.Contains(b, []byte(base32Lower().EncodeToString(secret)))
}

// recordedConn keeps what the joiner writes.
type recordedConn struct {
	net.Conn
	l *joinTest
}

func (c recordedConn) Write(p []byte) (int, error) {
	c.l.mu.Lock()
	c.l.sent.Write(p)
	c.l.mu.Unlock()
	return c.Conn.Write(p)
}

func (l *joinTest) config(token JoinToken, addrs ...string) JoinConfig {
	l.t.Helper()
	l.secrets = append(l.secrets, token.secret.bytes())
	p, err := l.dir.Prepare(token.ID(), time.Now())
	testkit.OK(l.t, err)
	return JoinConfig{
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := l.joiner.DialContext(ctx, "tcp", addr)
			if err != nil {
				return nil, err
			}
			return recordedConn{conn, l}, nil
		},
		Lookup: l.joiner.LookupHost, Addrs: addrs, Token: token, Pending: p,
		Request: JoinRequest{
			Name: "node-b", Class: peer.ClassServer, Advertise: "10.0.0.2:14747", Door: "10.0.0.2:8080",
			Boot: 1, Nonce: []byte{1}, FeatureLevel: 1, UsherVersion: "1.0.0",
		},
		Log: zerolog.Nop(), Progress: func(s string) { l.progress = append(l.progress, s) },
	}
}

// impostor handles the first connection to the cluster port, and then lets the real cluster serve that port.
func impostor(l *joinTest, handle func(net.Conn), then *fakeCluster) {
	ln, err := l.server.Listen(l.ctx, "tcp", ":"+transport.DefaultPort)
	testkit.OK(l.t, err)
	l.wg.Go(func() {
		conn, err := ln.Accept()
		if err != nil {
			l.t.Error(err)
			return
		}
		handle(conn)
		_ = conn.Close()
		_ = ln.Close()
		if then != nil {
			then.serve(l.ctx, l.server, &l.wg)
		}
	})
}
