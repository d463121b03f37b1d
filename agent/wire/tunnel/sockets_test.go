package tunnel

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/transport/rawio"
)

// wrapped is a connection that exposes its socket only through NetConn.
type wrapped struct{ net.Conn }

func (w wrapped) NetConn() net.Conn { return w.Conn }

func (w wrapped) CloseWrite() error { return w.Conn.(*net.TCPConn).CloseWrite() }

// countingWrapper is a transparent wrapper that counts calls of Close.
type countingWrapper struct {
	net.Conn
	closed *atomic.Int32
}

func (s countingWrapper) Direct() net.Conn { return s.Conn }

func (s countingWrapper) Close() error {
	s.closed.Add(1)
	return s.Conn.Close()
}

// sockets are the two ends of a connection over loopback.
func sockets(tb testing.TB) (dialed, accepted net.Conn) {
	tb.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(tb, err)
	defer ln.Close()
	dialed, err = net.Dial("tcp", ln.Addr().String())
	testkit.OK(tb, err)
	accepted, err = ln.Accept()
	testkit.OK(tb, err)
	tb.Cleanup(func() { dialed.Close(); accepted.Close() })
	return dialed, accepted
}

// secured returns both ends of a connection after a TLS handshake. The tunnel's end is wrapped as the door does it.
func secured(t *testing.T, peer, own net.Conn) (_, _ net.Conn) {
	t.Helper()
	cert, roots := testkit.Certificate(t, time.Now().Add(time.Hour), "door.test")
	client := tls.Client(peer, &tls.Config{RootCAs: roots, ServerName: "door.test"})
	server := tls.Server(rawio.NewConn(own), &tls.Config{Certificates: []tls.Certificate{cert}})

	served := make(chan error, 1)
	go func() { served <- server.HandshakeContext(t.Context()) }()
	testkit.OK(t, errors.Join(client.HandshakeContext(t.Context()), <-served))
	return client, server
}

// reset ends a connection with a TCP reset.
func reset(nc net.Conn) {
	socket := tcpBelow(nc).(*net.TCPConn)
	_ = socket.SetLinger(0)
	socket.Close()
}

// clock moves only when the test advances it, so a busy machine cannot make a timeout expire.
type clock struct{ unixNano atomic.Int64 }

func (c *clock) now() time.Time { return time.Unix(0, c.unixNano.Load()) }

func (c *clock) pass(d time.Duration) { c.unixNano.Add(int64(d)) }

// socketTunnel is a tunnel on real sockets.
type socketTunnel struct {
	*testing.T
	*Tunnel
	clock           clock
	group           *Group
	browser, engine net.Conn
	done            chan struct{}
	stats           Stats
	err             error
	wrappers        atomic.Int32 // number of closed wrappers
}

// onSockets runs fn with a tunnel in an event loop ("polled"), with one whose ends both use TLS, and with one that has its own
// goroutines ("pumped").
func onSockets(t *testing.T, cfg Config, fn func(f *socketTunnel)) {
	onKinds(t, []string{"polled", "TLS", "pumped"}, cfg, fn)
}

func onKinds(t *testing.T, kinds []string, cfg Config, fn func(f *socketTunnel)) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			f := &socketTunnel{T: t, done: make(chan struct{})}
			f.clock.unixNano.Store(time.Now().Add(time.Hour).UnixNano()) // Socket deadlines derive from it and must not expire.
			f.group = Open(f.clock.now)
			cfg := cfg
			f.browser, cfg.Client = sockets(t)
			cfg.Server, f.engine = sockets(t)
			for _, nc := range []net.Conn{f.browser, cfg.Client, cfg.Server, f.engine} {
				// With fixed buffers, the amount of data in flight does not depend on how the kernel tunes them.
				_ = nc.(*net.TCPConn).SetReadBuffer(128 << 10)
				_ = nc.(*net.TCPConn).SetWriteBuffer(128 << 10)
			}
			if kind == "TLS" {
				f.browser, cfg.Client = secured(t, f.browser, cfg.Client)
				f.engine, cfg.Server = secured(t, f.engine, cfg.Server)
			}
			if kind != "pumped" {
				cfg.Client = countingWrapper{cfg.Client, &f.wrappers}
			} else {
				cfg.Client = wrapped{cfg.Client}
			}
			cfg.End = func(s Stats, err error) { f.stats, f.err = s, err; close(f.done) }
			for _, nc := range []net.Conn{f.browser, f.engine} {
				_ = nc.SetDeadline(time.Now().Add(patience))
			}
			f.group.Start(cfg, func(tun *Tunnel) { f.Tunnel = tun })
			fn(f)
			f.browser.Close()
			f.engine.Close()
			f.group.Close()
			<-f.done
			if kind != "pumped" && canPoll && f.wrappers.Load() != 1 {
				t.Errorf("the connection's wrapper was closed %d times, want once", f.wrappers.Load())
			}
		})
	}
}

// patience is how long a test waits for something that must happen. It only guards against a hang.
const patience = 2 * time.Minute

// ended waits for the end of the tunnel.
func (f *socketTunnel) ended() {
	f.Helper()
	select {
	case <-f.done:
	case <-time.After(patience):
		f.group.Close()
		f.Fatal("the tunnel is still running, want it ended")
	}
}

// endedByTimeout advances the clock in steps until the tunnel has ended, and returns by how much it has advanced.
// After each step it calls check, which makes the tunnel read the clock.
func (f *socketTunnel) endedByTimeout(step time.Duration, check func()) (passed time.Duration) {
	f.Helper()
	for hang := time.After(patience); ; passed += step {
		select {
		case <-f.done:
			return passed
		case <-time.After(10 * time.Millisecond):
			f.clock.pass(step)
			check()
		case <-hang:
			f.group.Close()
			f.Fatal("the tunnel is still running, want it to time out")
		}
	}
}

func (f *socketTunnel) send(c net.Conn, b []byte) {
	f.Helper()
	_, err := c.Write(b)
	testkit.OK(f, err)
}

func (f *socketTunnel) expect(c net.Conn, want []byte) {
	f.Helper()
	got := make([]byte, len(want))
	if n, err := io.ReadFull(c, got); err != nil || !bytes.Equal(got, want) {
		f.Fatalf("got %d bytes (%v), want %d", n, err, len(want))
	}
}

// closes reads a close frame and answers it.
func (f *socketTunnel) closes(c net.Conn, answer []byte) {
	f.Helper()
	head := make([]byte, 2)
	if _, err := io.ReadFull(c, head); err != nil || head[0] != 0x88 {
		f.Fatalf("read % x, %v; want a close frame", head, err)
	}
	f.send(c, answer)
}

func TestTunnelOnSocketsForwardsAndCountsFrames(t *testing.T) {
	onSockets(t, Config{ClientBuffered: clientText[:5], ServerBuffered: serverText[:1]}, func(f *socketTunnel) {
		f.send(f.browser, clientText[5:])
		f.expect(f.engine, clientText)
		f.send(f.engine, serverText[1:])
		f.expect(f.browser, serverText)
		f.send(f.engine, serverClose)
		f.expect(f.browser, serverClose)
		f.send(f.browser, clientClose)
		f.expect(f.engine, clientClose)
		f.engine.Close()
		f.browser.Close()
		f.ended()
		want := Stats{BytesToServer: int64(len(clientText) + len(clientClose)), FramesToServer: 2,
			BytesToClient: int64(len(serverText) + len(serverClose)), FramesToClient: 2}
		if d := cmp.Diff(want, f.stats); d != "" || f.err != nil {
			f.Errorf("the tunnel ended with %v, want nil and these statistics (-want +got):\n%s", f.err, d)
		}
	})
}

// Many frames go in both directions, in pieces of all sizes.
func TestSlowReadersGetAllFramesUnchanged(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	onSockets(t, Config{}, func(f *socketTunnel) {
		var work sync.WaitGroup
		way := func(from, to net.Conn, masked bool, seed uint64) {
			r := rand.New(rand.NewPCG(seed, 1))
			var all []byte
			for len(all) < testtier.Size(4<<20, 24<<20) {
				size := r.IntN(200)
				if r.IntN(4) == 0 {
					size = r.IntN(300_000)
				}
				all = append(all, frame(masked, 0x82, bytes.Repeat([]byte{byte(size)}, size))...)
			}
			full := make(chan struct{}) // closed when the buffers are full
			work.Go(func() {
				n := len(all) * 3 / 4
				stalled := time.AfterFunc(200*time.Millisecond, func() { close(full) }) // TLS could not go on after a deadline.
				if _, err := from.Write(all[:n]); stalled.Stop() {
					f.Errorf("writing to an end that does not read returned %v at once, want backpressure", err)
					close(full)
				}
				for b := all[n:]; len(b) > 0; {
					n := min(len(b), 1+r.IntN(200_000))
					if _, err := from.Write(b[:n]); err != nil {
						f.Error(err)
						return
					}
					b = b[n:]
				}
			})
			work.Go(func() {
				<-full
				got := make([]byte, len(all))
				s := rand.New(rand.NewPCG(seed, 2))
				for at := 0; at < len(got); {
					n, err := to.Read(got[at:min(len(got), at+1+s.IntN(100_000))])
					if err != nil {
						f.Error(err)
						return
					}
					at += n
				}
				if !bytes.Equal(got, all) {
					f.Error("the received bytes differ, want those that were sent")
				}
			})
		}
		way(f.browser, f.engine, true, 1)
		way(f.engine, f.browser, false, 2)
		work.Wait()
	})
}

func TestShutdownOnSocketsClosesBothEnds(t *testing.T) {
	onSockets(t, Config{}, func(f *socketTunnel) {
		f.Shutdown(1012, time.Minute)
		f.Shutdown(1001, 0) // A second call has no effect.
		f.closes(f.browser, clientClose)
		f.closes(f.engine, serverClose)
		f.ended()
		if f.err != nil {
			f.Error(f.err)
		}
	})
}

func TestUnacknowledgedShutdownEndsAfterGracePeriod(t *testing.T) {
	onSockets(t, Config{}, func(f *socketTunnel) {
		f.Shutdown(1012, 10*time.Second)
		f.expect(f.browser, frame(false, 0x88, []byte{0x03, 0xf4}))
		f.clock.pass(11 * time.Second)
		f.nudge()
		f.ended()
		if !errors.Is(f.err, ErrGrace) {
			f.Errorf("the tunnel ended with %v, want ErrGrace", f.err)
		}
	})
}

func TestTunnelOnSocketsPingsButNeedsNoPong(t *testing.T) {
	onSockets(t, Config{Ping: 20 * time.Second}, func(f *socketTunnel) {
		f.send(f.engine, serverText)
		f.expect(f.browser, serverText) // The forwarded frame shows that the tunnel has started.
		f.clock.pass(21 * time.Second)
		f.nudge()
		head := make([]byte, 2+pingPayload)
		if _, err := io.ReadFull(f.browser, head); err != nil || head[0] != 0x89 {
			f.Fatalf("read % x, %v; want a ping", head, err)
		}
		f.send(f.browser, append(frame(true, 0x8a, head[2:]), clientText...))
		f.expect(f.engine, clientText) // The pong is not forwarded.
		f.clock.pass(21 * time.Second)
		f.nudge()
		f.expect(f.browser, []byte{0x89})
		f.clock.pass(time.Hour)
		f.nudge()
		f.expect(f.browser, head[1:2])
		f.send(f.browser, clientText)
		f.expect(f.engine, clientText)
	})
}

func TestTunnelReportsWhyItsSocketsEnded(t *testing.T) {
	for _, tc := range []struct {
		name string
		do   func(f *socketTunnel)
		want string // part of the error; "" for none
	}{
		{"the engine goes", func(f *socketTunnel) { f.engine.Close(); f.expectEnd(f.browser, nil); f.browser.Close() }, ""},
		{"the client goes", func(f *socketTunnel) { f.browser.Close(); f.expectEnd(f.engine, nil); f.engine.Close() }, ""},
		{"the client goes half-way", func(f *socketTunnel) {
			halfClose(f.browser)
			f.expectEnd(f.engine, nil)
			f.send(f.engine, serverText)
			f.engine.Close()
			f.expectEnd(f.browser, serverText)
		}, ""},
		{"the client is reset", func(f *socketTunnel) { reset(f.browser) }, "read from client"},
		{"the engine is reset", func(f *socketTunnel) { reset(f.engine) }, "read from engine"},
		{"within a frame", func(f *socketTunnel) { f.send(f.engine, serverText[:4]); f.engine.Close() }, "unexpected EOF"},
		{"no frame", func(f *socketTunnel) { f.send(f.engine, []byte("HTTP/1.1 200 OK\r\n\r\n")) }, "framing broken"},
		{"gone before it is written to", func(f *socketTunnel) {
			f.browser.Close()
			f.expectEnd(f.engine, nil)
			for range 100 { // The first write may still succeed.
				if _, err := f.engine.Write(serverText); err != nil {
					break
				}
			}
			f.endedByTimeout(minPatience, f.nudge) // If all writes succeeded, only a timeout ends the tunnel.
		}, ""},
		{"the group", func(f *socketTunnel) { f.group.Close() }, ErrClosed.Error()},
	} {
		t.Run(tc.name, func(t *testing.T) {
			onSockets(t, Config{}, func(f *socketTunnel) {
				tc.do(f)
				f.ended()
				if tc.want == "" && f.err != nil || tc.want != "" && (f.err == nil || !strings.Contains(f.err.Error(), tc.want)) {
					f.Errorf("ended with %v, want %q", f.err, tc.want)
				}
			})
		})
	}
}

// expectEnd reads until the connection ends and expects exactly want.
func (f *socketTunnel) expectEnd(c net.Conn, want []byte) {
	f.Helper()
	if got, err := io.ReadAll(c); err != nil || !bytes.Equal(got, want) {
		f.Fatalf("got % x (%v) up to the end, want % x", got, err, want)
	}
}
