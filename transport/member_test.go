package transport_test

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// TestCAKeyHolderCannotImpersonateAMember checks that a holder of the CA's key, such as a removed node, cannot impersonate a member on
// either side of a connection.
func TestCAKeyHolderCannotImpersonateAMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestNetwork(t)
		genuine, roots := w.cert(w.ours, serverID('b'))
		forged, _ := w.cert(w.ours, serverID('b'))
		leaf, err := x509.ParseCertificate(genuine.Certificate[0])
		testkit.OK(t, err)
		sum := sha256.Sum256(leaf.RawSubjectPublicKeyInfo)
		pinned := transport.NewCredentials(nil, nil)
		pinned.Pin(func(id peer.ID) []byte {
			if id == nodeID('b') {
				return sum[:]
			}
			return nil
		})
		testkit.OK(t, pinned.Set(w.cert(w.ours, serverID('a'))))
		open := func(name string, creds *transport.Credentials) *transport.Port {
			p, err := transport.Open(t.Context(), transport.Config{
				Network: w.net.Host(name, "10.0.0."+name), Addr: ":14747", Credentials: creds, Log: zerolog.Nop(),
			})
			testkit.OK(t, err)
			go func() { _ = p.Run(context.WithoutCancel(t.Context())) }() // ends with the port
			t.Cleanup(func() { p.Close() })
			go greet(p.Listen(transport.ProtoRaft))
			return p
		}
		knows := open("1", pinned)
		other := transport.NewCredentials(nil, nil)
		testkit.OK(t, other.Set(genuine, roots))
		member := open("2", other)
		talk := func(from *transport.Port, to string, id peer.ID) error {
			c, err := from.Dial(t.Context(), transport.Target{ID: id, Addr: to + ":14747"}, transport.ProtoRaft)
			if err != nil {
				return err
			}
			defer c.Close()
			_ = c.SetDeadline(time.Now().Add(time.Second))
			// Read, because in TLS 1.3 the server's refusal arrives after the client's handshake has ended.
			_, err = c.Read(make([]byte, 1))
			return err
		}
		if err := errors.Join(talk(member, "10.0.0.1", nodeID('a')), talk(knows, "10.0.0.2", nodeID('b'))); err != nil {
			t.Fatalf("connecting with the member's own key: %v", err)
		}
		testkit.OK(t, other.Set(forged, roots))
		if err := talk(member, "10.0.0.1", nodeID('a')); err == nil {
			t.Error("a caller with another key was accepted as b, want it refused")
		}
		var refused *transport.RefusedError
		if err := talk(knows, "10.0.0.2", nodeID('b')); !errors.As(err, &refused) {
			t.Errorf("Dial to b with another key = %v, want a RefusedError", err)
		}
	})
}

func TestPortAcceptsOnlyAllowedNetworks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestNetwork(t)
		a, stopA := w.port(w.net.Host("a", "10.0.0.1"), w.ours, serverID('a'), nil)
		defer stopA()
		b, stopB := w.port(w.net.Host("b", "10.0.1.1"), w.ours, serverID('b'), nil)
		defer stopB()
		go greet(a.Listen(transport.ProtoRaft))
		quiet := a.Listen(transport.ProtoAPI)
		open, err := b.Dial(t.Context(), transport.Target{ID: nodeID('a'), Addr: "10.0.0.1:14747"}, transport.ProtoAPI)
		testkit.OK(t, err)
		defer open.Close()
		_, err = quiet.Accept()
		testkit.OK(t, err)
		dial := func() error {
			c, err := b.Dial(t.Context(), transport.Target{ID: nodeID('a'), Addr: "10.0.0.1:14747"}, transport.ProtoRaft)
			if err == nil {
				_, err = c.Read(make([]byte, 1))
			}
			return err
		}
		testkit.OK(t, dial())
		a.Allow([]netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")})
		synctest.Wait()
		if n := a.Conns(); n != 0 {
			t.Errorf("%d connections from other networks stay open, want 0", n)
		}
		if err := dial(); err == nil {
			t.Error("a dial from another network succeeded, want it refused")
		}
		a.Allow([]netip.Prefix{netip.MustParsePrefix("10.0.0.0/24"), netip.MustParsePrefix("10.0.1.1/32")})
		if err := dial(); err != nil {
			t.Errorf("dial from an allowed network: %v", err)
		}
		a.Allow(nil)
		if err := dial(); err != nil {
			t.Errorf("dial without a list of networks: %v", err)
		}
	})
}
