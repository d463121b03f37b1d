package upstream

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"math/big"
	"net"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport/memnet"
)

// tcp returns a pair of real sockets on loopback.
func tcp(tb testing.TB) (dialed, accepted net.Conn) {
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

// wrapped hides a socket as *tls.Conn does.
type wrapped struct{ net.Conn }

func (w wrapped) NetConn() net.Conn { return w.Conn }

// hidden hides a socket completely.
type hidden struct{ net.Conn }

func TestIdleSocketIsReusableOnlyIfOpenAndQuiet(t *testing.T) {
	for _, tc := range []struct {
		name string
		wrap func(net.Conn) net.Conn
		peek bool
	}{
		{"socket", func(c net.Conn) net.Conn { return c }, runtime.GOOS != "windows"},
		{"wrapped", func(c net.Conn) net.Conn { return wrapped{c} }, false},
	} {
		for _, fault := range []struct {
			name   string
			make   func(net.Conn)
			health bool
		}{
			{"quiet", func(net.Conn) {}, true},
			{"closed", func(c net.Conn) { c.Close() }, false},
			{"reset", func(c net.Conn) { _ = c.(*net.TCPConn).SetLinger(0); c.Close() }, false},
			{"unasked bytes", func(c net.Conn) { _, _ = c.Write([]byte("x")) }, false},
		} {
			t.Run(tc.name+" "+fault.name, func(t *testing.T) {
				ours, theirs := tcp(t)
				p := NewPool(Config{})
				nc := tc.wrap(ours)
				c := &conn{nc: nc, pool: p, peek: newPeeker(nc)}
				if got := c.peek != nil; got != tc.peek {
					t.Fatalf("peeks: %v, want %v", got, tc.peek)
				}
				gone := make(chan struct{})
				c.becomeIdle(p.watchers.Go, func(*conn) { close(gone) })
				fault.make(theirs)
				if !fault.health { // Wait for the fault to arrive, without consuming it.
					if tc.peek {
						waitReadable(t, ours)
					} else {
						<-gone
					}
				}
				if got := c.leaveIdle(); got != fault.health {
					t.Errorf("healthy: %v, want %v", got, fault.health)
				}
				p.watchers.Wait()
			})
		}
	}
}

func TestTCPSocketIsFoundBelowWrappers(t *testing.T) {
	ours, _ := tcp(t)
	if tcpBelow(wrapped{wrapped{ours}}) != ours || tcpBelow(hidden{ours}) != nil {
		t.Error("tcpBelow is wrong, want the socket below wrappers with NetConn and nil below others")
	}
}

// Connections between agents look like this in tests: TLS over an in-memory network, without a socket to poll.
func TestUnpollableTLSConnectionsAreReusedUntilClosed(t *testing.T) {
	cert, _ := testkit.Certificate(t, time.Now().AddDate(100, 0, 0), "10.0.0.1")
	config := &tls.Config{Certificates: []tls.Certificate{cert}}
	synctest.Test(t, func(t *testing.T) {
		h := memnet.New().Host("h", "10.0.0.1")
		ln, err := h.Listen(t.Context(), "tcp", ":443")
		testkit.OK(t, err)
		dials := 0
		p := NewPool(Config{Dial: func(ctx context.Context) (net.Conn, error) {
			dials++
			c, err := h.DialContext(ctx, "tcp", "10.0.0.1:443")
			if err != nil {
				return nil, err
			}
			return tls.Client(c, &tls.Config{InsecureSkipVerify: true}), nil // The peer's identity is irrelevant here.
		}})
		go func() {
			for n := 0; ; n++ {
				c, err := ln.Accept()
				if err != nil {
					return
				}
				go func() {
					l := &engineConn{T: t, Conn: tls.Server(c, config)}
					defer l.Close()
					l.br = bufio.NewReader(l.Conn)
					for range 3 {
						if l.request() == nil {
							return
						}
						l.say(ok2)
					}
				}()
			}
		}()
		client := &poolWithEngine{T: t, pool: p}
		for range 5 {
			client.mustDo(get(), 200, "ok")
			time.Sleep(20 * time.Second)
		}
		if dials != 2 {
			t.Errorf("%d dials, want 2", dials)
		}
		p.CloseAll()
		ln.Close()
	})
}

// engineOnLoopback starts a minimal engine that always sends the same response, and returns a pool for it.
func engineOnLoopback(b *testing.B, answer string) *Pool {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(b, err)
	b.Cleanup(func() { ln.Close() })
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				buf := make([]byte, 4096)
				for {
					n, err := c.Read(buf)
					if err != nil {
						return
					}
					if strings.HasSuffix(string(buf[:n]), "\r\n\r\n") {
						_, _ = io.WriteString(c, answer)
					}
				}
			}()
		}
	}()
	var d net.Dialer
	p := NewPool(Config{Dial: func(ctx context.Context) (net.Conn, error) {
		return d.DialContext(ctx, "tcp", ln.Addr().String())
	}})
	b.Cleanup(func() { p.CloseAll() })
	return p
}

func BenchmarkRoundTrip(b *testing.B) {
	for _, size := range []int{1 << 10, 64 << 10} {
		b.Run(map[int]string{1 << 10: "1KiB", 64 << 10: "64KiB"}[size], func(b *testing.B) {
			var head strings.Builder
			head.WriteString("HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nDate: Thu, 01 Jan 1970 00:00:00 GMT\r\nServer: engine\r\n")
			head.WriteString("Content-Length: " + big.NewInt(int64(size)).String() + "\r\n\r\n")
			p := engineOnLoopback(b, head.String()+strings.Repeat("x", size))
			r := get()
			r.Header = map[string][]string{"Accept": {"*/*"}, "Cookie": {"a=b"}, "User-Agent": {"benchmark"}}
			buf := make([]byte, 32<<10)
			ctx, cancel := context.WithCancel(b.Context())
			defer cancel()
			b.ReportAllocs()
			for b.Loop() {
				resp, err := p.RoundTrip(ctx, r)
				testkit.OK(b, err)
				for err == nil {
					_, err = resp.Body.Read(buf)
				}
				if err != io.EOF {
					b.Fatal(err)
				}
				resp.Body.Close()
			}
		})
	}
}

// slowToClose reports a Close while its socket is open. With TLS and a full send buffer, that blocks for five seconds.
type slowToClose struct {
	wrapped
	t *testing.T
}

func (c slowToClose) Close() error {
	if c.Conn.Close() == nil {
		c.t.Error("the connection was closed through its wrapper, want the socket closed first")
	}
	return nil
}

func TestAbortingExchangesDoesNotWaitForTLSShutdown(t *testing.T) {
	for name, cut := range map[string]func(*Pool){"silent": func(p *Pool) { p.CutSilent(Outage{}) }, "movable": (*Pool).CutMovable} {
		ours, theirs := tcp(t)
		p := NewPool(Config{Dial: func(context.Context) (net.Conn, error) { return slowToClose{wrapped{ours}, t}, nil }})
		var wg sync.WaitGroup
		wg.Go(func() {
			_, _ = theirs.Read(make([]byte, 1))
			cut(p)
		})
		r := get()
		r.Movable = true
		if _, err := p.RoundTrip(t.Context(), r); !errors.Is(err, ErrCut) {
			t.Errorf("%s: RoundTrip = %v, want ErrCut", name, err)
		}
		wg.Wait()
	}
}
