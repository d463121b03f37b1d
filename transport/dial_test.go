package transport_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
	"github.com/ushercluster/usher/transport/memnet"
)

// dialFrom opens ports a and b, and counts the pulse connections that b accepts.
func dialFrom(t *testing.T, do func(t *testing.T, w *testNetwork, a *transport.Port, came *atomic.Int32)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := newTestNetwork(t)
		a, closeA := w.port(w.net.Host("a", "10.0.0.1"), w.ours, serverID('a'), nil)
		defer closeA()
		b, closeB := w.port(w.net.Host("b", "10.0.0.2"), w.ours, serverID('b'), nil)
		defer closeB()
		var came atomic.Int32
		ln := b.Listen(transport.ProtoPulse)
		go func() {
			for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
				came.Add(1)
				defer c.Close()
			}
		}()
		do(t, w, a, &came)
	})
}

func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

var targetB = transport.Target{ID: nodeID('b'), Addr: "10.0.0.2:14747"}

// TestSlowHandshakeContinuesForTheNextCaller checks that a single handshake is enough even if it takes longer than any caller waits.
func TestSlowHandshakeContinuesForTheNextCaller(t *testing.T) {
	dialFrom(t, func(t *testing.T, w *testNetwork, a *transport.Port, came *atomic.Int32) {
		w.net.SetDelay(500 * time.Millisecond)
		tries := 0
		for began := time.Now(); ; tries++ {
			c, err := a.Dial(within(t, 400*time.Millisecond), targetB, transport.ProtoPulse)
			if err == nil {
				defer c.Close()
				break
			}
			if !errors.Is(err, context.DeadlineExceeded) || time.Since(began) > 4*time.Second {
				t.Fatalf("after %v, Dial = %v, want only timeouts and a connection within 4s", time.Since(began), err)
			}
		}
		time.Sleep(5 * time.Second)
		if got := came.Load(); tries < 2 || got != 1 {
			t.Errorf("%d tries made %d connections, want one of several", tries, got)
		}
	})
}

func TestConnectionOfAbandonedDialIsClosedIfNoCallerTakesIt(t *testing.T) {
	dialFrom(t, func(t *testing.T, w *testNetwork, a *transport.Port, came *atomic.Int32) {
		w.net.SetDelay(100 * time.Millisecond)
		if _, err := a.Dial(within(t, 150*time.Millisecond), targetB, transport.ProtoPulse); err == nil {
			t.Fatal("Dial succeeded before the handshake could finish, want a timeout")
		}
		time.Sleep(time.Second)
		if a.Conns() != 1 || came.Load() != 1 {
			t.Errorf("after a second, %d connections are open and %d accepted, want 1 and 1", a.Conns(), came.Load())
		}
		time.Sleep(5 * time.Second)
		if a.Conns() != 0 {
			t.Errorf("%d unclaimed connections stay open, want 0", a.Conns())
		}
	})
}

// TestSilentNodesDoNotDelayDialsToVoters dials forty machines that accept connections but never respond. A voter must still be reached at
// once.
func TestSilentNodesDoNotDelayDialsToVoters(t *testing.T) {
	dialFrom(t, func(t *testing.T, w *testNetwork, a *transport.Port, _ *atomic.Int32) {
		a.PreferVoters(func(peer.ID) bool { return true })
		for i := range 40 {
			ip := fmt.Sprintf("10.0.1.%d", i+1)
			ln, err := w.net.Host(ip, ip).Listen(t.Context(), "tcp", ":14747")
			testkit.OK(t, err)
			defer ln.Close()
			go func() {
				_, _ = a.Dial(t.Context(), transport.Target{ID: nodeID('s'), Addr: ip + ":14747"}, transport.ProtoSession)
			}()
		}
		synctest.Wait()
		began := time.Now()
		c, err := a.Dial(t.Context(), targetB, transport.ProtoPulse)
		if err != nil || time.Since(began) > 0 {
			t.Fatalf("Dial to a voter took %v and returned %v, want success at once", time.Since(began), err)
		}
		c.Close()
	})
}

// Raft and session dials may exceed the limit per address, and they pile up while their target hangs.
func TestHangingVoterDoesNotDelayOtherDials(t *testing.T) {
	dialFrom(t, func(t *testing.T, w *testNetwork, a *transport.Port, _ *atomic.Int32) {
		a.PreferVoters(func(id peer.ID) bool { return id != targetB.ID })
		ln, err := w.net.Host("hung", "10.0.1.1").Listen(t.Context(), "tcp", ":14747")
		testkit.OK(t, err)
		defer ln.Close()
		for _, proto := range slices.Repeat([]transport.Proto{transport.ProtoRaft, transport.ProtoSession}, 20) {
			go func() {
				_, _ = a.Dial(t.Context(), transport.Target{ID: nodeID('s'), Addr: "10.0.1.1:14747"}, proto)
			}()
		}
		synctest.Wait()
		began := time.Now()
		c, err := a.Dial(t.Context(), targetB, transport.ProtoPulse)
		if err != nil || time.Since(began) > 0 {
			t.Fatalf("Dial to a healthy node took %v and returned %v, want success at once", time.Since(began), err)
		}
		c.Close()
	})
}

// TestWrongNodeAtAnAddressIsRememberedBriefly checks that searching for a missing node at another node's address costs only one handshake.
func TestWrongNodeAtAnAddressIsRememberedBriefly(t *testing.T) {
	dialFrom(t, func(t *testing.T, w *testNetwork, a *transport.Port, _ *atomic.Int32) {
		missed := transport.Target{ID: nodeID('c'), Addr: targetB.Addr}
		if _, err := a.Dial(t.Context(), missed, transport.ProtoPulse); err == nil {
			t.Fatal("Dial for node c at b's address succeeded, want an error")
		}
		w.net.SetDelay(time.Second)
		began := time.Now()
		var other *transport.RefusedError
		if _, err := a.Dial(t.Context(), missed, transport.ProtoPulse); !errors.As(err, &other) ||
			other.Peer.ID != nodeID('b') || time.Since(began) > 0 {
			t.Errorf("second Dial took %v and returned %v, want a RefusedError that names b at once", time.Since(began), err)
		}
		w.net.SetDelay(0)
		if c, err := a.Dial(t.Context(), targetB, transport.ProtoPulse); err != nil {
			t.Errorf("Dial for b itself: %v", err)
		} else {
			c.Close()
		}
		time.Sleep(6 * time.Second) // Let the port forget which node it found at the address.
		w.net.SetDelay(time.Second)
		began = time.Now()
		if _, err := a.Dial(t.Context(), missed, transport.ProtoPulse); err == nil || time.Since(began) == 0 {
			t.Errorf("Dial after the cache expired took %v and returned %v, want a new, failing handshake", time.Since(began), err)
		}
	})
}

func TestSilentNodeIsDialedWithBackoff(t *testing.T) {
	dialFrom(t, func(t *testing.T, w *testNetwork, a *transport.Port, _ *atomic.Int32) {
		ln, err := w.net.Host("s", "10.0.0.9").Listen(t.Context(), "tcp", ":14747")
		testkit.OK(t, err)
		defer ln.Close()
		var dials atomic.Int32
		go func() {
			for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
				dials.Add(1)
				defer c.Close()
			}
		}()
		silent := transport.Target{ID: nodeID('s'), Addr: "10.0.0.9:14747"}
		spared := 0
		for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(10 * time.Millisecond) {
			at := time.Now()
			_, err := a.Dial(within(t, time.Second), silent, transport.ProtoSession)
			if ne, ok := errors.AsType[net.Error](err); !ok || !ne.Timeout() {
				t.Fatalf("Dial to a silent node = %v, want a timeout", err)
			}
			if time.Since(at) == 0 {
				spared++
			}
		}
		if n := dials.Load(); n > 7 || spared == 0 {
			t.Errorf("%d connections were made in a minute and %d dials failed at once, want at most 7 and at least 1", n, spared)
		}
	})
}

// resettingNetwork breaks its first connections to a peer before their handshakes.
type resettingNetwork struct {
	*memnet.Host
	reset func()
	times int
}

func (r *resettingNetwork) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := r.Host.DialContext(ctx, network, addr)
	if r.times--; r.times >= 0 {
		r.reset()
	}
	return c, err
}

func TestDialIsRepeatedOnceAfterAReset(t *testing.T) {
	for resets, want := range map[int]error{1: nil, 2: syscall.ECONNRESET} {
		synctest.Test(t, func(t *testing.T) {
			w := newTestNetwork(t)
			hostA, hostB := w.net.Host("a", "10.0.0.1"), w.net.Host("b", "10.0.0.2")
			a, closeA := w.port(&resettingNetwork{hostA, func() { w.net.Break(hostA, hostB) }, resets}, w.ours, serverID('a'), nil)
			defer closeA()
			b, closeB := w.port(hostB, w.ours, serverID('b'), nil)
			defer closeB()
			go greet(b.Listen(transport.ProtoSession))
			if _, err := a.Dial(t.Context(), targetB, transport.ProtoSession); !errors.Is(err, want) {
				t.Errorf("Dial after %d resets = %v, want %v", resets, err, want)
			}
		})
	}
}

// loopbackPort opens a port on a real socket.
func (w *testNetwork) loopbackPort(nw transport.Network, id byte) *transport.Port {
	w.t.Helper()
	creds := transport.NewCredentials(nil, nil)
	testkit.OK(w.t, creds.Set(w.cert(w.ours, serverID(id))))
	p, err := transport.Open(w.t.Context(), transport.Config{Network: nw, Addr: "127.0.0.1:0", Credentials: creds, Log: zerolog.Nop()})
	testkit.OK(w.t, err)
	w.t.Cleanup(func() { _ = p.Close() })
	return p
}

// cancelingNetwork is the system's network, but cancels the caller's context as soon as the TCP connection is established.
type cancelingNetwork struct {
	transport.System
	leave func()
}

func (l *cancelingNetwork) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := l.System.DialContext(ctx, network, addr)
	l.leave()
	return c, err
}

// TestAbandonedConnectionIsNotReusedOnceClosed checks that an abandoned connection is not reused if the peer has closed it, as after a
// restart.
func TestAbandonedConnectionIsNotReusedOnceClosed(t *testing.T) {
	w := newTestNetwork(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	// The handshake waits until the first caller has returned. Otherwise that caller could still take the connection.
	returned := make(chan struct{})
	leave := func() { cancel(); <-returned }
	a, b := w.loopbackPort(&cancelingNetwork{leave: leave}, 'a'), w.loopbackPort(transport.System{}, 'b')
	go func() { _ = b.Run(t.Context()) }()
	ln, target := b.Listen(transport.ProtoSession), transport.Target{ID: nodeID('b'), Addr: b.Addr().String()}
	_, err := a.Dial(ctx, target, transport.ProtoSession)
	close(returned)
	if !errors.Is(err, context.Canceled) {
		t.Fatalf("Dial = %v, want context.Canceled", err)
	}
	first, err := ln.Accept()
	testkit.OK(t, err)
	first.Close()
	go greet(ln)
	c, err := a.Dial(within(t, 2*time.Minute), target, transport.ProtoSession)
	testkit.OK(t, err)
	defer c.Close()
	if got, err := io.ReadAll(c); err != nil || len(got) == 0 {
		t.Errorf("ReadAll = %q, %v, want a greeting on a new connection", got, err)
	}
}

func TestWithPortBracketsIPv6Addresses(t *testing.T) {
	for addr, want := range map[string]string{"fd00::1": "[fd00::1]:14747", "[fd00::1]": "[fd00::1]:14747", "[fd00::1]:7": "[fd00::1]:7"} {
		if got := transport.WithPort(addr); got != want {
			t.Errorf("%s became %s, want %s", addr, got, want)
		}
	}
}

func TestListenerEndsWithTheLastHandshakeAfterRejectNew(t *testing.T) {
	const delay = 10 * time.Millisecond
	for _, tt := range []struct {
		name         string
		before       time.Duration // from the end of the client's handshake to RejectNew
		vanishes     bool
		wantAccepted int
		wantWait     time.Duration
	}{
		{name: "queued", before: 2 * delay, wantAccepted: 1},
		{name: "in progress", wantAccepted: 1, wantWait: delay},
		{name: "client vanishes", vanishes: true, wantWait: transport.HandshakeTimeout},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newTestNetwork(t)
				client := w.net.Host("a", "10.0.0.1")
				a, closeA := w.port(client, w.ours, serverID('a'), nil)
				defer closeA()
				b, closeB := w.port(w.net.Host("b", "10.0.0.2"), w.ours, serverID('b'), nil)
				defer closeB()
				w.net.SetDelay(delay)
				ln := b.Listen(transport.ProtoSession)
				_, err := a.Dial(t.Context(), targetB, transport.ProtoSession)
				testkit.OK(t, err)
				if tt.vanishes {
					w.net.Isolate(client)
				}
				time.Sleep(tt.before)

				b.RejectNew(transport.ProtoSession)
				began := time.Now()
				for range tt.wantAccepted {
					_, err := ln.Accept()
					testkit.OK(t, err)
				}
				_, err = ln.Accept()
				if waited := time.Since(began); !errors.Is(err, net.ErrClosed) || waited > tt.wantWait {
					t.Errorf("the last Accept = %v after %s, want net.ErrClosed within %s", err, waited, tt.wantWait)
				}
			})
		})
	}
}

// TestRejectNewStillAcceptsHandshakesInProgress checks that a connection which the client already regards as open is still accepted.
func TestRejectNewStillAcceptsHandshakesInProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestNetwork(t)
		a, closeA := w.port(w.net.Host("a", "10.0.0.1"), w.ours, serverID('a'), nil)
		defer closeA()
		b, closeB := w.port(w.net.Host("b", "10.0.0.2"), w.ours, serverID('b'), nil)
		defer closeB()
		w.net.SetDelay(10 * time.Millisecond) // the client's handshake ends this much before the server's
		ln := b.Listen(transport.ProtoSession)
		early, err := a.Dial(t.Context(), targetB, transport.ProtoSession)
		testkit.OK(t, err)
		defer early.Close()

		b.RejectNew(transport.ProtoSession)
		go greet(ln)
		if got, err := io.ReadAll(early); err != nil || len(got) == 0 {
			t.Errorf("ReadAll on the earlier connection = %q, %v, want a greeting", got, err)
		}
		if late, err := a.Dial(t.Context(), targetB, transport.ProtoSession); err == nil {
			late.Close()
			t.Error("Dial after RejectNew succeeded, want an error")
		} else if !transport.IsAlert(err) {
			t.Errorf("Dial after RejectNew = %v, want a TLS alert", err)
		}
		nobody := transport.Target{ID: targetB.ID, Addr: "10.0.0.2:1"}
		if _, err := a.Dial(t.Context(), nobody, transport.ProtoSession); err == nil || transport.IsAlert(err) {
			t.Errorf("Dial to a closed port = %v, want an error that is not a TLS alert", err)
		}
	})
}
