package clustertest

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// Raft trusts anything that can connect to it. So a certificate from the cluster's CA must not be enough, whether it belongs to an
// edge node or to a non-member.
func TestRaftHearsMembersOnly(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name string
		as   func(c *Cluster) tls.Certificate
		hurt bool
	}{
		{"an edge", func(c *Cluster) tls.Certificate { return c.certify(peer.ClassEdge) }, false},
		{"a server that was never added", func(c *Cluster) tls.Certificate { return c.certify(peer.ClassServer) }, false},
		{"a member, to see that this test sees something", func(c *Cluster) tls.Certificate { return c.identity(c.Node(3)).TLSCertificate() }, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := New(t, 3)
				m := c.meddler(tc.as(c))
				defer m.close()
				if hurt := c.meddle(m, c.Up()); hurt != tc.hurt {
					t.Errorf("Raft was moved: %v, want %v", hurt, tc.hurt)
				}
			})
		})
	}
}

// A removed node may still have open connections, on which its certificate is not verified again.
func TestRaftHearsNoRemovedServer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 4)
		goes := c.Node(4)
		m := c.meddler(c.identity(goes).TLSCertificate())
		defer m.close()
		for _, n := range c.Up() {
			if err := m.knock(n); err != nil {
				t.Fatal(err)
			}
		}
		if err := c.Node(1).API().RemoveNode(t.Context(), goes.Name, false); err != nil {
			t.Fatal(err)
		}
		if err := goes.Ended(); !errors.Is(err, agent.ErrRemoved) {
			t.Errorf("the removed node ended with %v", err)
		}
		c.Eventually(time.Minute, "configuration without it", func() bool {
			for _, n := range c.Up() {
				if st := n.Agent.Status(); len(st.Voters)+len(st.Nonvoters) != 3 {
					return false
				}
			}
			return true
		})
		if c.meddle(m, c.Up()) {
			t.Error("a removed server moved Raft")
		}
	})
}

// meddler speaks Raft's own protocol with a certificate that it was given.
type meddler struct {
	*raft.NetworkTransport
}

// meddlerStream dials with the certificate.
type meddlerStream struct {
	net.Listener
	c    *Cluster
	cert tls.Certificate
}

func (s meddlerStream) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	raw, err := s.c.User.DialContext(ctx, "tcp", string(to))
	if err != nil {
		return nil, err
	}
	conn := tls.Client(raw, &tls.Config{
		InsecureSkipVerify: true, NextProtos: []string{string(transport.ProtoRaft)}, Certificates: []tls.Certificate{s.cert},
	})
	if err := conn.HandshakeContext(ctx); err != nil {
		raw.Close()
		return nil, err
	}
	return conn, nil
}

func (c *Cluster) meddler(cert tls.Certificate) meddler {
	c.T.Helper()
	ln, err := c.User.Listen(c.T.Context(), "tcp", ":14747")
	if err != nil {
		c.T.Fatal(err)
	}
	return meddler{raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: meddlerStream{ln, c, cert}, MaxPool: 3, Timeout: time.Second,
	})}
}

func (m meddler) close() {
	m.CloseStreams()
	m.Close()
}

// knock makes a call that has no effect, and leaves its connection open.
func (m meddler) knock(n *Node) error {
	return m.RequestVote("", raft.ServerAddress(n.Config.Cluster.Bind), &raft.RequestVoteRequest{RPCHeader: header(n.ID())}, new(raft.RequestVoteResponse))
}

// header returns an RPC header that claims the given ID. Raft does not authenticate it.
func header(id peer.ID) raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(id)}
}

// meddle has a meddler that claims to be a member ask for votes and send an entry, and
// reports whether that changed a term, a leader or the state. Raft takes no entry without
// taking its term.
func (c *Cluster) meddle(m meddler, nodes []*Node) (hurt bool) {
	c.T.Helper()
	before := c.WaitCentral().Agent.Status()
	cmd, err := fsm.Encode(&fsm.SetSetting{Key: "session.scope", Value: "document"})
	if err != nil {
		c.T.Fatal(err)
	}
	entry, err := fsm.EncodeEntry(fsm.Entry{Now: fsm.StampOf(time.Now()), Items: []fsm.Item{{ID: fsm.CommandID{9}, Command: cmd}}})
	if err != nil {
		c.T.Fatal(err)
	}
	for i, n := range nodes {
		to, st, as := raft.ServerAddress(n.Config.Cluster.Bind), n.Agent.Status(), header(nodes[(i+1)%len(nodes)].ID())
		term := before.Term + 10
		err := m.RequestVote("", to, &raft.RequestVoteRequest{
			RPCHeader: as, Term: term, LastLogIndex: st.LastIndex + 100, LastLogTerm: term, LeadershipTransfer: true,
		}, new(raft.RequestVoteResponse))
		err2 := m.AppendEntries("", to, &raft.AppendEntriesRequest{
			RPCHeader: as, Term: term, PrevLogEntry: st.LastIndex, PrevLogTerm: before.Term, LeaderCommitIndex: st.LastIndex + 1,
			Entries: []*raft.Log{{Index: st.LastIndex + 1, Term: term, Type: raft.LogCommand, Data: entry}},
		}, new(raft.AppendEntriesResponse))
		c.T.Logf("%s: vote %v, entries %v", n.Name, err, err2)
	}
	for range 20 {
		for _, n := range nodes {
			st := n.Agent.Status()
			hurt = hurt || st.Term != before.Term || st.Leader != before.Leader || fsm.SessionScope.In(n.Agent.View()) == "document"
		}
		time.Sleep(100 * time.Millisecond)
	}
	return hurt
}

// identity is what a machine has on its disk.
func (c *Cluster) identity(n *Node) pki.Node {
	c.T.Helper()
	dir, err := pki.OpenDir(n.Config.DataDir)
	if err != nil {
		c.T.Fatal(err)
	}
	node, err := dir.Load()
	if err != nil {
		c.T.Fatal(err)
	}
	return node
}

// certify has the cluster's authority sign for a node that the cluster knows nothing of.
func (c *Cluster) certify(class peer.Class) tls.Certificate {
	c.T.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		c.T.Fatal(err)
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		c.T.Fatal(err)
	}
	ca := c.authority()
	leaf, err := ca.Issue(csr, transport.Identity{Cluster: ca.Cluster(), Class: class, ID: peer.ID(strings.Repeat("z", 16))}, time.Now(), time.Hour)
	if err != nil {
		c.T.Fatal(err)
	}
	return tls.Certificate{Certificate: [][]byte{leaf, ca.CertDER()}, PrivateKey: key}
}

// authority opens the signing key as a member can.
func (c *Cluster) authority() *pki.CA {
	c.T.Helper()
	view, self := c.Node(1).Agent.View(), c.identity(c.Node(1))
	secret := view.Secret("ca-key")
	for _, k := range view.DataKeys() {
		for _, w := range k.Wraps {
			if k.ID != secret.KeyID || w.Node != self.Identity.ID {
				continue
			}
			dk, err := self.SealKey.Unwrap(w.Sealed, fmt.Sprintf("usher data-key %d", k.ID))
			if err != nil {
				c.T.Fatal(err)
			}
			plain, err := dk.Open(secret.Name, secret.Sealed)
			if err != nil {
				c.T.Fatal(err)
			}
			ca, err := pki.ParseCA(view.Cluster().Roots[0], plain)
			if err != nil {
				c.T.Fatal(err)
			}
			return ca
		}
	}
	c.T.Fatal("the first node cannot open the authority's key")
	return nil
}
