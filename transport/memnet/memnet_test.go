package memnet

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport"
)

var _ transport.Network = (*Host)(nil)

// pair is two hosts and one connection between them.
type pair struct {
	net            *Net
	a, b           *Host
	client, server net.Conn
}

// run runs fn in a bubble with a fresh pair and checks that closing both ends
// leaves nothing behind.
func run(t *testing.T, fn func(t *testing.T, p pair)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		n := New()
		p := pair{net: n, a: n.Host("a", "10.0.0.1"), b: n.Host("b", "10.0.0.2")}
		ln := listen(t, p.b, "tcp", "10.0.0.2:80")
		p.client, p.server = connect(t, p.a, ln)
		fn(t, p)
		p.client.Close()
		p.server.Close()
		ln.Close()
		if got := n.Conns(); got != 0 {
			t.Errorf("%d connection ends are left open, want 0", got)
		}
		if len(n.links) != 0 {
			t.Errorf("%d closed connections are remembered, want 0", len(n.links))
		}
	})
}

func listen(t *testing.T, h *Host, network, addr string) net.Listener {
	t.Helper()
	ln, err := h.Listen(t.Context(), network, addr)
	testkit.OK(t, err)
	t.Cleanup(func() { ln.Close() })
	return ln
}

func connect(t *testing.T, from *Host, ln net.Listener) (client, server net.Conn) {
	t.Helper()
	client, err := from.DialContext(t.Context(), ln.Addr().Network(), ln.Addr().String())
	testkit.OK(t, err)
	server, err = ln.Accept()
	testkit.OK(t, err)
	return client, server
}

func write(t *testing.T, c net.Conn, s string) {
	t.Helper()
	if n, err := c.Write([]byte(s)); n != len(s) || err != nil {
		t.Fatalf("Write(%q) = %d, %v, want all of it written", s, n, err)
	}
}

func read(t *testing.T, c net.Conn, want string) {
	t.Helper()
	c.SetReadDeadline(time.Now().Add(time.Minute))
	defer c.SetReadDeadline(time.Time{})
	got := make([]byte, len(want))
	if _, err := io.ReadFull(c, got); err != nil || string(got) != want {
		t.Fatalf("read %q, %v; want %q", got, err, want)
	}
}

// silent fails when c has something to read within a minute.
func silent(t *testing.T, c net.Conn) {
	t.Helper()
	c.SetReadDeadline(time.Now().Add(time.Minute))
	defer c.SetReadDeadline(time.Time{})
	if n, err := c.Read(make([]byte, 1)); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("read %d bytes, %v; want silence", n, err)
	}
}

// wantOp fails unless err is a *net.OpError of op around target.
func wantOp(t *testing.T, err error, op string, target error) {
	t.Helper()
	if oe, ok := errors.AsType[*net.OpError](err); !ok || oe.Op != op || !errors.Is(err, target) {
		t.Fatalf("got %#v (%v); want a *net.OpError of %q around %v", err, err, op, target)
	}
}

func TestDataFlowsInBothDirections(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		write(t, p.client, "hello ")
		write(t, p.client, "world")
		read(t, p.server, "hello world")
		write(t, p.server, "and back")
		read(t, p.client, "and back")
	})
}

func TestBothEndsAgreeOnTheirAddresses(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		remote, ok := p.client.RemoteAddr().(*net.TCPAddr)
		if !ok || remote.String() != "10.0.0.2:80" {
			t.Errorf("the client's RemoteAddr = %v, want 10.0.0.2:80", p.client.RemoteAddr())
		}
		local, ok := p.server.RemoteAddr().(*net.TCPAddr)
		if !ok || local.IP.String() != "10.0.0.1" || local.Port < firstEphemeral {
			t.Errorf("the server's RemoteAddr = %v, want 10.0.0.1 with an ephemeral port", p.server.RemoteAddr())
		}
		if diff := cmp.Diff(p.client.LocalAddr().String(), p.server.RemoteAddr().String()); diff != "" {
			t.Errorf("the client's address differs between the ends (-client +server):\n%s", diff)
		}
	})
}

func TestCloseGivesEOFThenBrokenPipe(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		write(t, p.client, "last words")
		p.client.Close()
		read(t, p.server, "last words")
		if n, err := p.server.Read(make([]byte, 1)); n != 0 || err != io.EOF {
			t.Fatalf("read %d, %v; want a bare io.EOF", n, err)
		}
		_, err := p.server.Write([]byte("x"))
		wantOp(t, err, "write", syscall.EPIPE)
		_, err = p.client.Read(make([]byte, 1))
		wantOp(t, err, "read", net.ErrClosed)
		wantOp(t, p.client.Close(), "close", net.ErrClosed)
	})
}

func TestHalfClosedConnectionStillReceives(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		write(t, p.client, "question")
		testkit.OK(t, p.client.(interface{ CloseWrite() error }).CloseWrite())
		if got, err := io.ReadAll(p.server); err != nil || string(got) != "question" {
			t.Fatalf("ReadAll = %q, %v, want question", got, err)
		}
		write(t, p.server, "answer")
		read(t, p.client, "answer")
		_, err := p.client.Write([]byte("x"))
		wantOp(t, err, "write", syscall.EPIPE)
	})
}

func TestCloseWakesReaderAndWriter(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		var wg sync.WaitGroup
		wg.Go(func() {
			_, err := p.client.Read(make([]byte, 1))
			wantOp(t, err, "read", net.ErrClosed)
		})
		wg.Go(func() {
			_, err := p.client.Write(make([]byte, window+1))
			wantOp(t, err, "write", net.ErrClosed)
		})
		synctest.Wait()
		p.client.Close()
		wg.Wait()
	})
}

func TestFullWindowBlocksTheWriter(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		sent := bytes.Repeat([]byte("0123456789abcdef"), window/8) // two windows
		done := make(chan error, 1)
		go func() {
			_, err := p.client.Write(sent)
			done <- err
		}()
		synctest.Wait()
		select {
		case err := <-done:
			t.Fatalf("a write of two windows returned %v, want it to block", err)
		default:
		}
		got := make([]byte, len(sent))
		if _, err := io.ReadFull(p.server, got); err != nil || !bytes.Equal(got, sent) {
			t.Fatalf("ReadFull = %v, data intact: %v, want it intact", err, bytes.Equal(got, sent))
		}
		testkit.OK(t, <-done)
	})
}

func TestDeadlinesAreExact(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		for name, step := range map[string]func() error{
			"read": func() error {
				p.client.SetReadDeadline(time.Now().Add(1500 * time.Millisecond))
				_, err := p.client.Read(make([]byte, 1))
				return err
			},
			"write": func() error {
				p.client.SetWriteDeadline(time.Now().Add(1500 * time.Millisecond))
				_, err := p.client.Write(make([]byte, window+1))
				return err
			},
		} {
			began := time.Now()
			err := step()
			wantOp(t, err, name, os.ErrDeadlineExceeded)
			if ne, ok := errors.AsType[net.Error](err); !ok || !ne.Timeout() {
				t.Errorf("%s = %v, want a timeout", name, err)
			}
			if took := time.Since(began); took != 1500*time.Millisecond {
				t.Errorf("%s took %v, want 1.5s", name, took)
			}
		}
		p.server.SetDeadline(time.Now().Add(-time.Second))
		_, err := p.server.Read(make([]byte, 1)) // It must fail although data is available.
		wantOp(t, err, "read", os.ErrDeadlineExceeded)
		p.server.SetDeadline(time.Time{})
		if _, err := p.server.Read(make([]byte, 1)); err != nil {
			t.Errorf("Read after clearing the deadline: %v", err)
		}
	})
}

func TestNewDeadlineAppliesToABlockedRead(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		began := time.Now()
		p.client.SetReadDeadline(began.Add(time.Hour))
		time.AfterFunc(time.Second, func() { p.client.SetReadDeadline(time.Now().Add(time.Second)) })
		_, err := p.client.Read(make([]byte, 1))
		wantOp(t, err, "read", os.ErrDeadlineExceeded)
		if took := time.Since(began); took != 2*time.Second {
			t.Errorf("Read took %v, want 2s", took)
		}
	})
}

func TestConcurrentWritesAreNotInterleaved(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		const writers, each = 8, 1000
		var wg sync.WaitGroup
		for range writers {
			wg.Go(func() {
				for range each {
					if _, err := p.client.Write([]byte("abcd")); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		got := make([]byte, writers*each*4)
		_, err := io.ReadFull(p.server, got)
		testkit.OK(t, err)
		if !bytes.Equal(got, bytes.Repeat([]byte("abcd"), writers*each)) {
			t.Error("the writes were interleaved, want each one whole")
		}
		wg.Wait()
	})
}

func TestDialsFailAsOnARealNetwork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		a, b := n.Host("a", "10.0.0.1"), n.Host("b", "10.0.0.2")
		_, err := a.DialContext(t.Context(), "tcp", "10.0.0.2:80")
		wantOp(t, err, "dial", syscall.ECONNREFUSED)
		_, err = a.DialContext(t.Context(), "unix", "/run/x.sock")
		wantOp(t, err, "dial", syscall.ECONNREFUSED)

		var dns *net.DNSError
		if _, err = a.DialContext(t.Context(), "tcp", "nobody:80"); !errors.As(err, &dns) || !dns.IsNotFound {
			t.Errorf("dial to an unknown name = %v, want a DNSError that it was not found", err)
		}
		if _, err = a.DialContext(t.Context(), "tcp", "10.0.0.2:http"); err == nil {
			t.Error("dial to a named port succeeded, want an error")
		}

		listen(t, b, "tcp", ":80")
		n.Cut(a, b)
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		_, err = a.DialContext(ctx, "tcp", "10.0.0.2:80")
		wantOp(t, err, "dial", context.DeadlineExceeded)
		if took := time.Since(began); took != 3*time.Second {
			t.Errorf("the dial through a cut took %v, want 3s", took)
		}
		_, err = a.DialContext(t.Context(), "tcp", "10.0.0.2:80")
		wantOp(t, err, "dial", syscall.ETIMEDOUT)

		time.AfterFunc(time.Second, func() { n.Heal(a, b) })
		began = time.Now()
		c, err := a.DialContext(t.Context(), "tcp", "10.0.0.2:80")
		if err != nil || time.Since(began) != time.Second {
			t.Fatalf("dial during a cut = %v after %v, want success after 1s, when it healed", err, time.Since(began))
		}
		c.Close()
	})
}
