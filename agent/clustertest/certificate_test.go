package clustertest

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/transport"
)

// offsetClock is a clock that can be set forward. Several machines may share one.
type offsetClock struct{ ahead atomic.Int64 }

func (l *offsetClock) use(n *Node) {
	n.Now = func() time.Time { return time.Now().Add(time.Duration(l.ahead.Load())) }
}
func (l *offsetClock) advance(d time.Duration) { l.ahead.Add(int64(d)) }

func authority(t *testing.T, n *Node) api.Authority {
	t.Helper()
	a, err := n.API().Authority(t.Context())
	testkit.OK(t, err)
	return a
}

// load runs users and a writer until stop is called, which returns the failures. Each user sends one request per pause, to each of
// the doors in turn.
func (c *Cluster) load(users int, pause time.Duration, doors ...*Node) (stop func() []string) {
	ctx, cancel := context.WithCancel(c.T.Context())
	var wg sync.WaitGroup
	var mu sync.Mutex
	var failed []string
	fails := func(text string) { mu.Lock(); failed = append(failed, text); mu.Unlock() }
	for i := range users {
		client := c.NewBrowser(nil).httpClient()
		wg.Go(func() {
			time.Sleep(pause * time.Duration(i) / time.Duration(users))
			for n := i; ctx.Err() == nil; n++ {
				resp, err := client.Get(doors[n%len(doors)].Door() + "/doc/sales")
				if err != nil {
					fails(err.Error())
					return
				}
				resp.Body.Close()
				if resp.StatusCode != 200 {
					fails(resp.Status)
				}
				time.Sleep(pause)
			}
		})
	}
	api := c.nodes[0].API()
	wg.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			if _, err := api.SetSetting(context.WithoutCancel(ctx), "session.max_life", []string{"23h", "24h"}[n%2]); err != nil {
				fails(err.Error())
			}
			time.Sleep(50 * time.Millisecond)
		}
	})
	return func() []string { cancel(); wg.Wait(); return failed }
}

func TestNodeCertificatesRenewWithoutFailedRequests(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var clock offsetClock
		c := New(t, 3, clock.use)
		c.Eventually(10*time.Second, "all certificates reported", func() bool { return len(authority(t, c.Node(1)).Members) == 3 })
		before := authority(t, c.Node(1))
		stop := c.load(5, 200*time.Millisecond, c.nodes...)
		for range 12 { // two months
			clock.advance(5 * 24 * time.Hour)
			time.Sleep(time.Second) // a second is enough, because the load's writes make the nodes check their certificates
			for _, m := range authority(t, c.Node(1)).Members {
				if left := m.Until.Sub(clock.now()); left < 5*24*time.Hour {
					t.Errorf("the certificate of %s expires in %s, want at least five days", m.Node.Name, left)
				}
			}
		}
		if failed := stop(); len(failed) > 0 {
			t.Errorf("%d requests failed, want none: %.200s", len(failed), strings.Join(failed, "; "))
		}
		if after := authority(t, c.Node(1)); after.Roots[0] != before.Roots[0] || after.Phase != string(fsm.CADone) {
			t.Errorf("after the renewals, the roots are %+v, want the original CA", after.Roots)
		}
	})
}

func (l *offsetClock) now() time.Time { return time.Now().Add(time.Duration(l.ahead.Load())) }

// Each node renews its certificate from the sealed CA key before it connects to others.
func TestClusterStartsAfterMonthsOffline(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var clock offsetClock
		c := New(t, 3, clock.use)
		set(t, c.Node(1), "session.scope", "document")
		c.WaitSame()
		time.Sleep(15 * time.Second) // until the state caches are written
		for _, n := range c.nodes {
			n.Stop()
		}
		clock.advance(100 * 24 * time.Hour)
		for _, n := range c.nodes {
			n.Start()
		}
		for _, n := range c.nodes {
			n.WaitReady()
		}
		c.WaitCentral()
		set(t, c.Node(2), "session.scope", "browser")
	})
}

// TestCertificateRenewedByWrongClockStaysValid checks that a certificate renewed by a node whose clock is 25 days ahead is accepted,
// even after the clock is corrected.
func TestCertificateRenewedByWrongClockStaysValid(t *testing.T) {
	testtier.Slow(t, "it simulates four minutes of three nodes")
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var clock offsetClock
		c := New(t, 3, func(n *Node) {
			if n.Name == "n3" {
				clock.use(n)
			}
		})
		wrong := c.Node(3)
		until := func() time.Time {
			t.Helper()
			var at time.Time
			c.Eventually(10*time.Second, "the certificate reported", func() bool {
				v := c.Node(1).Agent.View()
				if cr := v.Credential(wrong.Agent.ID()); cr != nil {
					at = cr.Until.Time()
				}
				return !at.IsZero()
			})
			return at
		}
		first := until()
		for i, ahead := range []time.Duration{25 * 24 * time.Hour, 0} {
			clock.ahead.Store(int64(ahead))
			time.Sleep(2 * time.Minute)
			if got := until().Sub(first).Round(time.Hour); got != ahead {
				t.Errorf("round %d: the certificate ends %s later than the first, want %s", i, got, ahead)
			}
			wrong.Stop()
			wrong.Start() // the restart forces new handshakes with the renewed certificate
			wrong.WaitReady()
		}
	})
}

func TestKeyRotationUnderLoadFailsNoRequest(t *testing.T) {
	testtier.Slow(t, "it sends ten thousand requests")
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var clock offsetClock
		c := New(t, 4, clock.use, func(n *Node) {
			if n.Name == "n4" {
				n.Config.Engines = []string{config.NoEngine}
			}
		})
		awaitReports := func(n int) { // waits until n nodes have reported their certificates
			c.Eventually(10*time.Second, "all certificates reported", func() bool { return len(authority(t, c.Node(1)).Members) == n })
		}
		awaitReports(4)
		old, seen := authority(t, c.Node(1)).Roots[0], c.Node(1).Agent.View()
		stop := c.load(500, 4*time.Second, c.nodes[:3]...)
		time.Sleep(4 * time.Second) // until all users have arrived

		// Replace the CA.
		_, err := c.Node(2).API().RotateCA(t.Context())
		testkit.OK(t, err)
		if _, err := c.Node(3).API().RotateCA(t.Context()); !isCode(err, fsm.CodeState) {
			t.Errorf("a second RotateCA during the first: %v, want the code state", err)
		}
		c.Eventually(time.Minute, "end of the replacement", func() bool { return authority(t, c.Node(1)).Phase == string(fsm.CADone) })

		// Remove a node, which replaces the data key.
		testkit.OK(t, c.Node(1).API().RemoveNode(t.Context(), "n4", false))
		if err := c.Node(4).Ended(); !errors.Is(err, agent.ErrRemoved) {
			t.Errorf("the removed node exited with %v, want ErrRemoved", err)
		}
		c.Eventually(30*time.Second, "another data key", func() bool {
			keys := c.Node(1).Agent.View().DataKeys()
			return len(keys) == 1 && keys[0].ID != seen.DataKeys()[0].ID
		})

		// Eight days pass, which renews the cookie keys.
		for range 8 {
			clock.advance(24 * time.Hour)
			time.Sleep(time.Second)
		}

		// No request has failed, and only the new CA is trusted.
		if failed := stop(); len(failed) > 0 {
			t.Errorf("%d requests failed, want none: %.200s", len(failed), strings.Join(failed, "; "))
		}
		if n := len(c.Node(1).Agent.View().Secrets("cookie-key/")); n < 2 {
			t.Errorf("there are %d cookie keys, want at least 2", n)
		}
		got := authority(t, c.Node(1))
		if len(got.Roots) != 1 || got.Roots[0].Fingerprint == old.Fingerprint || len(got.Waits) > 0 {
			t.Errorf("the roots are %+v, waiting for %v; want only the new CA", got.Roots, got.Waits)
		}
		for _, m := range got.Members {
			if m.Issuer != got.Roots[0].Fingerprint {
				t.Errorf("the certificate of %s was issued by %s, want the new CA", m.Node.Name, m.Issuer)
			}
		}

		// All nodes can restart, and a new one can join.
		for _, n := range c.Up() { // each node must be able to start from its files
			n.Stop()
			n.Start()
			n.WaitReady()
		}
		tok, err := c.Node(1).API().CreateJoinToken(t.Context(), api.JoinTokenSpec{})
		testkit.OK(t, err)
		n := c.Add()
		n.Config.Cluster.Join = []string{c.Node(1).Config.Cluster.Bind}
		if _, err := setup.Join(t.Context(), n.Config, setup.JoinOptions{Token: tok.Token, Network: n.Host, Now: clock.now}); err != nil {
			t.Errorf("join after the rotation: %v, want success", err)
		}
	})
}

func TestCARotationWaitsForOfflineNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.Eventually(10*time.Second, "all certificates reported", func() bool { return len(authority(t, c.Node(1)).Members) == 3 })
		away := c.Node(3)
		away.Crash() // the other nodes have not noticed the crash when the rotation begins
		_, err := c.Node(1).API().RotateCA(t.Context())
		testkit.OK(t, err)
		time.Sleep(time.Minute)
		a := authority(t, c.Node(1))
		if a.Phase != string(fsm.CATrust) || len(a.Waits) != 1 || a.Waits[0].Name != away.Name || len(a.Roots) != 2 {
			t.Fatalf("while a node is offline, the phase is %s, waiting for %v; want the phase trust with two roots, waiting for n3",
				a.Phase, a.Waits)
		}
		away.Start()
		away.WaitReady()
		c.Eventually(time.Minute, "end of the replacement", func() bool { return authority(t, c.Node(1)).Phase == string(fsm.CADone) })
	})
}

// The removed node knows the old keys, so they must not decrypt later secrets.
func TestRemovingNodeReplacesTheDataKey(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		gone := c.Node(3)
		seen := c.Node(1).Agent.View()
		testkit.OK(t, c.Node(1).API().RemoveNode(t.Context(), gone.Name, false))
		if err := gone.Ended(); !errors.Is(err, agent.ErrRemoved) {
			t.Errorf("the removed node exited with %v, want ErrRemoved", err)
		}
		c.Eventually(30*time.Second, "new keys", func() bool {
			v := c.Node(1).Agent.View()
			keys := v.DataKeys()
			return len(keys) == 1 && keys[0].ID > seen.DataKeys()[0].ID && len(v.Secrets("cookie-key/")) == 2
		})
		c.WaitSame()
		v := c.Node(2).Agent.View()
		for _, s := range v.Secrets("") {
			if s.KeyID != v.DataKeys()[0].ID {
				t.Errorf("secret %s is sealed under key %d, want the new key", s.Name, s.KeyID)
			}
		}

		// The new key survives a restart.
		for _, n := range c.Up() {
			n.Stop()
		}
		for _, n := range []*Node{c.Node(1), c.Node(2)} {
			n.Start()
		}
		c.WaitCentral()
		c.JoinNode(c.Add()) // proves that the CA's key can still be decrypted
	})
}

// The test opens connections to the cluster with one node's certificate, and keeps them open while that node is removed. The
// remaining nodes must close them.
func TestRemovedNodesConnectionsCloseWithinTwoSeconds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		gone := c.Node(3)
		dir, err := pki.OpenDir(gone.Config.DataDir)
		testkit.OK(t, err)
		node, err := dir.Load()
		testkit.OK(t, err)
		creds := transport.NewCredentials(nil, nil)
		testkit.OK(t, creds.Set(node.TLSCertificate(), node.Roots))
		port, err := transport.Open(t.Context(), transport.Config{
			Network: c.User, Addr: "10.9.9.9:14747", Credentials: creds, Log: zerolog.Nop(),
		})
		testkit.OK(t, err)
		defer port.Close()
		dial := func(n *Node, proto transport.Proto) (net.Conn, error) {
			return port.Dial(t.Context(), transport.Target{ID: n.Agent.ID(), Addr: n.Config.Cluster.Bind}, proto)
		}
		type held struct {
			node *Node
			conn net.Conn
		}
		var open []held
		for _, n := range []*Node{c.Node(1), c.Node(2)} {
			for _, proto := range []transport.Proto{transport.ProtoAPI, transport.ProtoRaft, transport.ProtoSession} {
				conn, err := dial(n, proto)
				testkit.OK(t, err)
				defer conn.Close()
				open = append(open, held{n, conn})
			}
		}

		// After the removal, the open connections close, and new ones are refused.
		testkit.OK(t, c.Node(1).API().RemoveNode(t.Context(), gone.Name, false))
		end := time.Now().Add(2 * time.Second)
		for _, h := range open {
			_ = h.conn.SetReadDeadline(end)
			if _, err := io.Copy(io.Discard, h.conn); errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("a connection to %s is still open two seconds after the removal, want it closed", h.node.Name)
			}
		}
		for _, h := range open {
			if conn, err := dial(h.node, transport.ProtoAPI); err == nil {
				_ = conn.SetReadDeadline(time.Now().Add(time.Second))
				if _, err := conn.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
					t.Errorf("%s accepted a new connection from the removed node, want it refused", h.node.Name)
				}
				conn.Close()
			}
		}
		if err := gone.Ended(); !errors.Is(err, agent.ErrRemoved) {
			t.Errorf("the removed node exited with %v, want ErrRemoved", err)
		}
	})
}

func isCode(err error, code fsm.Code) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Code == api.Code(code)
}

// An API token is revoked at each node in turn. All nodes must reject it 5 ms later, without waiting for the leader's next heartbeat.
func TestRevokedTokenIsRejectedEverywhereAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, func(n *Node) { n.Config.API.Listen = n.Host.IP() + ":14748" })
		client := func(n *Node, token string) *api.Client {
			client, err := api.NewClient(api.ClientConfig{Address: "http://" + n.Config.API.Listen, Dial: c.User.DialContext, Token: token})
			testkit.OK(t, err)
			t.Cleanup(client.Close)
			return client
		}
		for _, at := range c.nodes {
			tok, err := at.API().CreateToken(t.Context(), api.TokenSpec{Name: "bot", Role: "viewer"})
			testkit.OK(t, err)
			c.WaitSame()
			for _, n := range c.nodes {
				if _, err := client(n, tok.Secret).Whoami(t.Context()); err != nil {
					t.Fatalf("Whoami at %s with a valid token: %v, want success", n.Name, err)
				}
			}
			_, err = at.API().RevokeToken(t.Context(), tok.ID)
			testkit.OK(t, err)
			time.Sleep(5 * time.Millisecond)
			for _, n := range c.nodes {
				if _, err := client(n, tok.Secret).Whoami(t.Context()); err == nil {
					t.Errorf("a token that was revoked at %s is accepted at %s, want it rejected", at.Name, n.Name)
				}
			}
		}
	})
}
