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
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// Raft trusts anything that can connect to it. So a certificate from the cluster's CA must not be enough, whether it belongs to an
// edge node or to a non-member.
func TestRaftAcceptsOnlyMembers(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name string
		as   func(c *Cluster) tls.Certificate
		hurt bool
	}{
		{"an edge", func(c *Cluster) tls.Certificate { return c.certify(peer.ClassEdge) }, false},
		{"a server that was never added", func(c *Cluster) tls.Certificate { return c.certify(peer.ClassServer) }, false},
		{"a member, as a control", func(c *Cluster) tls.Certificate { return c.identity(c.Node(3)).TLSCertificate() }, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := New(t, 3)
				m := c.newRaftImpostor(tc.as(c))
				defer m.close()
				if hurt := c.disturbsRaft(m, c.Up()); hurt != tc.hurt {
					t.Errorf("Raft's state changed: %v, want %v", hurt, tc.hurt)
				}
			})
		})
	}
}

// A removed node may still have open connections, on which its certificate is not verified again.
func TestRaftIgnoresRemovedNodeOnOpenConnections(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 4)
		goes := c.Node(4)
		m := c.newRaftImpostor(c.identity(goes).TLSCertificate())
		defer m.close()
		for _, n := range c.Up() {
			testkit.OK(t, m.connect(n))
		}
		testkit.OK(t, c.Node(1).API().RemoveNode(t.Context(), goes.Name, false))
		if err := goes.Ended(); !errors.Is(err, agent.ErrRemoved) {
			t.Errorf("the removed node exited with %v, want ErrRemoved", err)
		}
		c.Eventually(time.Minute, "configuration without it", func() bool {
			for _, n := range c.Up() {
				if st := n.Agent.Status(); len(st.Voters)+len(st.Nonvoters) != 3 {
					return false
				}
			}
			return true
		})
		if c.disturbsRaft(m, c.Up()) {
			t.Error("the removed node changed Raft's state, want no effect")
		}
	})
}

// raftImpostor speaks Raft's own protocol with a certificate that it was given.
type raftImpostor struct {
	*raft.NetworkTransport
}

// impostorStream dials with the certificate.
type impostorStream struct {
	net.Listener
	c    *Cluster
	cert tls.Certificate
}

func (s impostorStream) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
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

func (c *Cluster) newRaftImpostor(cert tls.Certificate) raftImpostor {
	c.T.Helper()
	ln, err := c.User.Listen(c.T.Context(), "tcp", ":14747")
	testkit.OK(c.T, err)
	return raftImpostor{raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: impostorStream{ln, c, cert}, MaxPool: 3, Timeout: time.Second,
	})}
}

func (m raftImpostor) close() {
	m.CloseStreams()
	m.Close()
}

// connect makes a call that has no effect, and leaves its connection open.
func (m raftImpostor) connect(n *Node) error {
	return m.RequestVote("", raft.ServerAddress(n.Config.Cluster.Bind), &raft.RequestVoteRequest{RPCHeader: rpcHeader(n.ID())},
		new(raft.RequestVoteResponse))
}

// rpcHeader returns an RPC header that claims the given ID. Raft does not authenticate it.
func rpcHeader(id peer.ID) raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(id)}
}

// disturbsRaft has the impostor request votes and send an entry in a member's name. It reports whether that changed a term, a
// leader or the state. Raft accepts no entry without adopting its term.
func (c *Cluster) disturbsRaft(m raftImpostor, nodes []*Node) (hurt bool) {
	c.T.Helper()
	before := c.WaitCentral().Agent.Status()
	cmd, err := fsm.Encode(&fsm.SetSetting{Key: "session.scope", Value: "document"})
	testkit.OK(c.T, err)
	entry, err := fsm.EncodeEntry(fsm.Entry{Now: fsm.StampOf(time.Now()), Items: []fsm.Item{{ID: fsm.CommandID{9}, Command: cmd}}})
	testkit.OK(c.T, err)
	for i, n := range nodes {
		to, st, as := raft.ServerAddress(n.Config.Cluster.Bind), n.Agent.Status(), rpcHeader(nodes[(i+1)%len(nodes)].ID())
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

// identity loads a machine's keys and certificate from its disk.
func (c *Cluster) identity(n *Node) pki.Node {
	c.T.Helper()
	dir, err := pki.OpenDir(n.Config.DataDir)
	testkit.OK(c.T, err)
	node, err := dir.Load()
	testkit.OK(c.T, err)
	return node
}

// certify returns a certificate from the cluster's CA for a node that is not a member.
func (c *Cluster) certify(class peer.Class) tls.Certificate {
	c.T.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	testkit.OK(c.T, err)
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	testkit.OK(c.T, err)
	ca := c.authority()
	leaf, err := ca.Issue(csr, transport.Identity{
		Cluster: ca.Cluster(), Class: class, ID: peer.ID(strings.Repeat("z", 16)),
	}, time.Now(), time.Hour)
	testkit.OK(c.T, err)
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
			testkit.OK(c.T, err)
			plain, err := dk.Open(secret.Name, secret.Sealed)
			testkit.OK(c.T, err)
			ca, err := pki.ParseCA(view.Cluster().Roots[0], plain)
			testkit.OK(c.T, err)
			return ca
		}
	}
	c.T.Fatal("n1 cannot decrypt the CA's key")
	return nil
}
