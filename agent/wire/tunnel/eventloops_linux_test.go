package tunnel

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport/rawio"
)

const canPoll = true

// An end that stops reading applies backpressure to the other, and is disconnected if it makes no progress.
func TestPolledTunnelDisconnectsStalledReader(t *testing.T) {
	const timeout = 4 * minPatience // It differs from the default, to show that the setting applies.
	for _, stalled := range []string{"client", "engine"} {
		t.Run(stalled, func(t *testing.T) {
			// Only polled tunnels measure this timeout with the fake clock. The other kinds use socket deadlines, which follow the real
			// one.
			onKinds(t, []string{"polled", "TLS"}, Config{Patience: timeout}, func(f *socketTunnel) {
				src, masked := f.engine, false
				if stalled == "engine" {
					src, masked = f.browser, true
				}
				written := make(chan error, 1)
				go func() { _, err := src.Write(frame(masked, 0x82, make([]byte, 8<<20))); written <- err }()
				check := func() {
					for _, lp := range f.group.loops.loops {
						lp.checkAll()
					}
				}
				if passed := f.endedByTimeout(10*time.Second, check); passed <= timeout {
					f.Errorf("the tunnel ended after %v with %v, want more than %v", passed, f.err, timeout)
				}
				if <-written == nil {
					f.Error("writing a frame that is never read succeeded, want an error")
				}
				if !strings.Contains(f.err.Error(), "write to "+stalled) || !errors.Is(f.err, os.ErrDeadlineExceeded) {
					f.Errorf("the tunnel ended with %v, want a timeout of the write to the %s", f.err, stalled)
				}
			})
		})
	}
}

// The engine resets its connection while the tunnel is not reading from it. That must not keep the event loop busy.
func TestEngineResetWhileClientLagsEndsTunnelWithError(t *testing.T) {
	onSockets(t, Config{}, func(f *socketTunnel) {
		_ = f.engine.SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
		_, _ = f.engine.Write(frame(false, 0x82, make([]byte, 8<<20)))
		reset(f.engine)
		_, _ = io.Copy(io.Discard, f.browser) // The reset takes effect after the data that arrived before it.
		f.ended()
		if f.err == nil {
			f.Error("the tunnel ended without an error, want the reset to be reported")
		}
	})
}

// The engine sends its last messages and disconnects, while the client has not read them yet and is still sending.
func TestClientGetsLastMessagesAfterWriteToEngineFails(t *testing.T) {
	for _, kind := range []string{"polled", "pumped"} {
		t.Run(kind, func(t *testing.T) {
			f := &socketTunnel{T: t, group: Open(nil), done: make(chan struct{})}
			defer f.group.Close()
			cfg := Config{Patience: patience, End: func(_ Stats, err error) { f.err = err; close(f.done) }}
			f.browser, cfg.Client = sockets(t)
			cfg.Server, f.engine = sockets(t)
			// With these buffer sizes, most of the data is still in the tunnel's socket to the engine when that connection fails.
			_ = f.browser.(*net.TCPConn).SetReadBuffer(32 << 10)
			_ = cfg.Client.(*net.TCPConn).SetWriteBuffer(4 << 10)
			_ = cfg.Server.(*net.TCPConn).SetReadBuffer(200 << 10)
			if kind == "pumped" {
				cfg.Client = wrapped{cfg.Client}
			}
			f.group.Start(cfg, func(tun *Tunnel) { f.Tunnel = tun })
			last := append(frame(false, 0x82, make([]byte, 200<<10)), serverClose...)
			f.send(f.engine, last)
			_ = f.engine.(*net.TCPConn).SetLinger(int(patience.Seconds())) // Close returns once the tunnel's kernel has everything.
			f.engine.Close()
			_ = f.browser.SetDeadline(time.Now().Add(patience))
			for f.up.failure.Load() == nil {
				f.send(f.browser, clientText)
			}
			f.expectEnd(f.browser, last)
			f.browser.Close()
			if f.ended(); f.err != nil {
				t.Errorf("the tunnel ended with %v, want an orderly close", f.err)
			}
		})
	}
}

func TestTCPUserTimeoutFollowsTunnelTimeout(t *testing.T) {
	g := Open(nil)
	defer g.Close()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	ln, err = rawio.NewListener(ln) // as in the door
	testkit.OK(t, err)
	defer ln.Close()
	browser, err := net.Dial("tcp", ln.Addr().String())
	testkit.OK(t, err)
	defer browser.Close()
	client, err := ln.Accept()
	testkit.OK(t, err)
	server, _ := sockets(t)
	g.Start(Config{Client: wrapped{client}, Server: wrapped{server}, Patience: 5 * time.Minute}, nil)
	for end, nc := range map[string]net.Conn{"client": client, "server": server} {
		if got := option(t, nc, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT); got != 300_000 {
			t.Errorf("the %s's TCP_USER_TIMEOUT is %d ms, want 300000", end, got)
		}
	}
}

func TestReusedEventLoopSlotsNeverMixTunnels(t *testing.T) {
	group := Open(nil)
	defer group.Close()
	for round := range 20 {
		type one struct {
			browser, engine net.Conn
			done            chan struct{}
		}
		var all []one
		for range 10 {
			o := one{done: make(chan struct{})}
			var cfg Config
			o.browser, cfg.Client = sockets(t)
			cfg.Server, o.engine = sockets(t)
			cfg.End = func(Stats, error) { close(o.done) }
			group.Start(cfg, nil)
			all = append(all, o)
		}
		for i, o := range all {
			text := frame(true, 0x82, []byte{byte(round), byte(i)})
			_, _ = o.browser.Write(text)
			got := make([]byte, len(text))
			if _, err := o.engine.Read(got); err != nil || string(got) != string(text) {
				t.Fatalf("round %d, tunnel %d: % x (%v), want % x", round, i, got, err, text)
			}
		}
		for i, o := range all {
			if i%2 == round%2 {
				o.browser.Close()
				o.engine.Close()
				<-o.done
			}
		}
	}
	for _, lp := range group.loops.loops {
		if n := len(lp.slots); n > 200 {
			t.Errorf("the loop has %d slots for 110 tunnels, want at most 200", n)
		}
	}
}

// A wrapper must not be mistaken for its socket. That includes TLS, unless the event loop can divert its reads and writes.
func TestOnlyConnectionsWithTheirOwnSocketArePolled(t *testing.T) {
	a, _ := sockets(t)
	divertible := tls.Client(rawio.NewConn(a), new(tls.Config))
	for name, tc := range map[string]struct {
		nc       net.Conn
		isPolled bool
	}{
		"a socket":             {a, true},
		"TLS that is diverted": {divertible, true},
		"other TLS":            {tls.Client(a, new(tls.Config)), false},
		"a wrapper":            {wrapped{a}, false},
		"a wrapper around TLS": {wrapped{divertible}, false},
		"TLS around no socket": {tls.Client(rawio.NewConn(wrapped{a}), new(tls.Config)), false},
	} {
		if got := ownSocket(tc.nc) != nil; got != tc.isPolled {
			t.Errorf("%s: polled = %t, want %t", name, got, tc.isPolled)
		}
	}
}

// The socket is silent, because TLS has read the frame together with the request.
func TestPolledTunnelForwardsWhatTLSHasAlreadyRead(t *testing.T) {
	f := &socketTunnel{T: t, group: Open(nil)}
	defer f.group.Close()

	var cfg Config
	f.browser, cfg.Client = sockets(t)
	cfg.Server, f.engine = sockets(t)
	f.browser, cfg.Client = secured(t, f.browser, cfg.Client)
	_ = f.engine.SetDeadline(time.Now().Add(patience))

	f.send(f.browser, append([]byte("request"), clientText...))
	f.expect(cfg.Client, []byte("request"))
	f.group.Start(cfg, nil)
	f.expect(f.engine, clientText)
}

func TestPolledTunnelWaitsForTheRestOfATLSRecord(t *testing.T) {
	f := &socketTunnel{T: t, group: Open(nil)}
	defer f.group.Close()

	var cfg Config
	socket, own := sockets(t)
	cfg.Server, f.engine = sockets(t)
	f.browser, cfg.Client = secured(t, byteByByte{socket}, own)
	_ = f.engine.SetDeadline(time.Now().Add(patience))

	f.group.Start(cfg, nil)
	message := frame(true, 0x82, make([]byte, 20<<10))
	f.send(f.browser, message)
	f.expect(f.engine, message)
}

// byteByByte sends each byte in its own packet.
type byteByByte struct{ net.Conn }

func (c byteByByte) Write(p []byte) (int, error) {
	for i := range p {
		if _, err := c.Conn.Write(p[i : i+1]); err != nil {
			return i, err
		}
	}
	return len(p), nil
}

func TestPolledTunnelStopsReadingAPeerWhoseOwnOutputPilesUp(t *testing.T) {
	lp, err := newLoop(Open(nil))
	testkit.OK(t, err)
	defer lp.ep.Close()
	defer unix.Close(lp.wakeFD)

	p := &polledTunnel{loop: lp}
	for i := range p.ends {
		nc, _ := sockets(t)
		fd, err := duplicate(nc.(rawio.Socket))
		testkit.OK(t, err)
		t.Cleanup(func() { unix.Close(fd) })
		p.ends[i] = end{p: p, fd: int32(fd), hung: true}
	}

	for queued, want := range map[int]uint32{maxQueued: unix.EPOLLIN | unix.EPOLLOUT, maxQueued + 1: unix.EPOLLOUT} {
		p.ends[atClient].out = make([]byte, queued)
		if p.interest(); p.ends[atClient].mask != want {
			t.Errorf("with %d bytes queued, the events are %#x, want %#x", queued, p.ends[atClient].mask, want)
		}
	}
}

func TestKernelWatchesBothConnections(t *testing.T) {
	g := Open(nil)
	defer g.Close()
	for _, ping := range []time.Duration{0, time.Hour} {
		_, client := sockets(t)
		server, _ := sockets(t)
		g.Start(Config{Client: countingWrapper{wrapped{client}, new(atomic.Int32)}, Server: wrapped{server}, Ping: ping}, nil)
		for _, nc := range []net.Conn{server, client} {
			timeout, probes := option(t, nc, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT), option(t, nc, unix.IPPROTO_TCP, unix.TCP_KEEPCNT)
			if timeout != 60_000 || probes != 3 || option(t, nc, unix.SOL_SOCKET, unix.SO_KEEPALIVE) == 0 {
				t.Errorf("ping %v, client %t: a timeout of %d ms and %d probes; want 60000 and 3", ping, nc == client, timeout, probes)
			}
		}
	}
}

func option(t *testing.T, nc net.Conn, level, name int) int {
	t.Helper()
	raw, err := nc.(rawio.Socket).SyscallConn()
	testkit.OK(t, err)
	var got int
	if cerr := raw.Control(func(fd uintptr) {
		got, err = unix.GetsockoptInt(int(fd), level, name)
	}); cerr != nil || err != nil {
		t.Fatalf("getsockopt = %v, %v; want no error", cerr, err)
	}
	return got
}

func TestTunnelShowsTheAcknowledgmentsOfItsServerUntilItEnds(t *testing.T) {
	onSockets(t, Config{}, func(f *socketTunnel) {
		if got := f.Server().Watch(); !got.IsOpen || !got.IsKnown {
			f.Errorf("Watch = %+v for a running tunnel, want those of an open socket", got)
		}

		f.group.Close()
		f.ended()
		if got := f.Server().Watch(); got.IsOpen {
			f.Errorf("Watch = %+v after the tunnel's end, want it closed", got)
		}
	})
}
