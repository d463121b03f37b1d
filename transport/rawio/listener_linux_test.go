package rawio

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/nettest"
	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

func lazyListener(t *testing.T, addr string) net.Listener {
	t.Helper()
	ln, err := net.Listen("tcp", addr)
	if err == nil {
		ln, err = NewListener(ln)
	}
	testkit.OK(t, err)
	t.Cleanup(func() { ln.Close() })
	return ln
}

func connect(t *testing.T, ln net.Listener, addr string) (here *lazyConn, there *net.TCPConn) {
	t.Helper()
	out, err := net.Dial("tcp", addr)
	testkit.OK(t, err)
	in, err := ln.Accept()
	testkit.OK(t, err)
	t.Cleanup(func() { in.Close(); out.Close() })
	return in.(*lazyConn), out.(*net.TCPConn)
}

func lazyPair(t *testing.T) (here *lazyConn, there *net.TCPConn) {
	t.Helper()
	ln := lazyListener(t, "127.0.0.1:0")
	return connect(t, ln, ln.Addr().String())
}

// watched asks the system whether a poller of this process watches a descriptor.
func watched(t *testing.T, fd int) bool {
	t.Helper()
	files, err := os.ReadDir("/proc/self/fdinfo")
	testkit.OK(t, err)
	for _, f := range files {
		// The error is ignored, because the descriptor that listed the directory is already closed.
		info, _ := os.ReadFile("/proc/self/fdinfo/" + f.Name())
		for line := range strings.Lines(string(info)) {
			if w := strings.Fields(line); len(w) > 1 && w[0] == "tfd:" && w[1] == strconv.Itoa(fd) {
				return true
			}
		}
	}
	return false
}

// awaitBytes waits until a socket is readable, without using Go's poller.
func awaitBytes(t *testing.T, fd int) {
	t.Helper()
	for {
		_, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, -1)
		if err == nil {
			return
		}
		if !errors.Is(err, unix.EINTR) {
			t.Fatal(err)
		}
	}
}

func TestLazyConnBehavesLikeANetConn(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, wrap := range map[string]func(net.Conn) net.Conn{
		"by itself":     func(nc net.Conn) net.Conn { return nc },
		"below NewConn": func(nc net.Conn) net.Conn { return &inTurn{Conn: NewConn(nc)} },
	} {
		t.Run(name, func(t *testing.T) {
			nettest.TestConn(t, func() (net.Conn, net.Conn, func(), error) {
				here, there := lazyPair(t)
				return wrap(here), there, func() { here.Close(); there.Close() }, nil
			})
		})
	}
}

// inTurn serializes reads and serializes writes, as NewConn requires.
type inTurn struct {
	net.Conn
	reading, writing sync.Mutex
}

func (c *inTurn) Read(p []byte) (int, error) {
	c.reading.Lock()
	defer c.reading.Unlock()
	return c.Conn.Read(p)
}

func (c *inTurn) Write(p []byte) (int, error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	return c.Conn.Write(p)
}

func TestConnectionIsRegisteredWithPollerOnlyWhenItMustWait(t *testing.T) {
	here, there := lazyPair(t)
	c, p := NewConn(here).(*conn), make([]byte, 100)
	_, _ = io.WriteString(there, said)
	awaitBytes(t, here.fd)
	if n, err := c.Read(p); err != nil || string(p[:n]) != said {
		t.Fatalf("Read = %q, %v, want %q", p[:n], err, said)
	}
	_, err := c.Write([]byte(said))
	testkit.OK(t, err)
	testkit.OK(t, c.CloseWrite())
	if got, err := io.ReadAll(there); err != nil || string(got) != said {
		t.Fatalf("ReadAll = %q, %v, want %q", got, err, said)
	}
	if watched(t, here.fd) {
		t.Error("the poller watches the connection although nothing had to wait, want it unwatched")
	}
	late(c, func() { _, _ = io.WriteString(there, "more") })
	if n, err := c.Read(p); err != nil || string(p[:n]) != "more" {
		t.Fatalf("Read = %q, %v, want more", p[:n], err)
	}
	if !watched(t, here.fd) {
		t.Error("the poller does not watch the connection after a read had to wait, want it watched")
	}
}

// A write that starts on the bare descriptor continues correctly after the switch to the poller.
func TestLazyConnWritesMoreThanTheSocketBuffer(t *testing.T) {
	here, there := lazyPair(t)
	want := bytes.Repeat([]byte(said), 1<<19)
	var writer sync.WaitGroup
	writer.Go(func() {
		if n, err := NewWriter(here).WriteBoth(want[:7:7], want[7:]); n != len(want) || err != nil {
			t.Errorf("WriteBoth wrote %d bytes, want %d (%v)", n, len(want), err)
		}
		here.Close()
	})
	defer writer.Wait()
	if got, err := io.ReadAll(there); err != nil || !bytes.Equal(got, want) {
		t.Errorf("ReadAll returned %d bytes, want exactly the %d that were written (%v)", len(got), len(want), err)
	}
}

// ReadFrom splices like that of net.TCPConn, and obeys the source's deadline.
func TestLazyConnReadFromObeysLimitAndDeadline(t *testing.T) {
	here, there := lazyPair(t)
	src, engine := pair(t)
	_, _ = io.WriteString(engine, said)
	if n, err := here.ReadFrom(&io.LimitedReader{R: src, N: 3}); n != 3 || err != nil {
		t.Fatalf("ReadFrom with a limit of 3 = %d, %v, want 3", n, err)
	}
	_ = src.SetReadDeadline(time.Unix(1, 0))
	if n, err := here.ReadFrom(src); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("ReadFrom after the deadline = %d, %v, want 0 and ErrDeadlineExceeded", n, err)
	}
	here.Close()
	if got, err := io.ReadAll(there); err != nil || string(got) != said[:3] {
		t.Errorf("ReadAll = %q, %v, want %q", got, err, said[:3])
	}
}

func TestLazyConnReportsDeadlinesAndCloseAsNetErrors(t *testing.T) {
	read := func(c net.Conn) error { _, err := c.Read(make([]byte, 1)); return err }
	write := func(c net.Conn) error { _, err := c.Write([]byte(said)); return err }
	calls := map[string]func(*lazyConn) error{
		"Read": func(c *lazyConn) error { return read(c) }, "raw read": func(c *lazyConn) error { return read(NewConn(c)) },
		"Write": func(c *lazyConn) error { return write(c) }, "raw write": func(c *lazyConn) error { return write(NewConn(c)) },
	}
	check := func(t *testing.T, prepare func(*lazyConn), want error) {
		t.Helper()
		for name, call := range calls {
			here, _ := lazyPair(t)
			prepare(here)
			err := call(here)
			if ne, ok := err.(net.Error); !ok || !errors.Is(err, want) || ne.Timeout() != errors.Is(want, os.ErrDeadlineExceeded) { //nolint:errorlint // as crypto/tls asks
				t.Errorf("%s = %#v, want a net.Error for %v", name, err, want)
			}
		}
	}
	t.Run("late", func(t *testing.T) {
		check(t, func(c *lazyConn) { _ = c.SetDeadline(time.Unix(1, 0)) }, os.ErrDeadlineExceeded)
	})
	calls["Close"], calls["CloseWrite"] = (*lazyConn).Close, (*lazyConn).CloseWrite
	calls["SetDeadline"] = func(c *lazyConn) error { return c.SetDeadline(time.Time{}) }
	calls["ReadFrom"] = func(c *lazyConn) error { _, err := c.ReadFrom(strings.NewReader(said)); return err }
	t.Run("closed bare", func(t *testing.T) { check(t, func(c *lazyConn) { c.Close() }, net.ErrClosed) })
	t.Run("closed polled", func(t *testing.T) {
		check(t, func(c *lazyConn) { _ = c.SetDeadline(time.Time{}); c.Close() }, net.ErrClosed)
	})
}

// The next connection reuses a closed descriptor's number. Operations that race with Close must not affect that connection.
func TestClosedLazyConnNeverTouchesAReusedDescriptor(t *testing.T) {
	ln := lazyListener(t, "127.0.0.1:0")
	for i := range 300 {
		old, gone := connect(t, ln, ln.Addr().String())
		there, err := net.Dial("tcp", ln.Addr().String())
		testkit.OK(t, err)
		var others sync.WaitGroup
		others.Go(func() {
			for w := NewWriter(old); ; {
				if _, err := w.Write([]byte("old")); err != nil {
					return
				}
			}
		})
		others.Go(func() { old.Close() })
		if i%2 == 0 {
			others.Go(func() { _ = old.SetDeadline(time.Time{}) })
		}
		old.Close()
		next, err := ln.Accept()
		testkit.OK(t, err)
		others.Wait()
		_, err = io.WriteString(next, "next")
		next.Close()
		got, _ := io.ReadAll(there)
		there.Close()
		gone.Close()
		if err != nil || string(got) != "next" {
			t.Fatalf("round %d: the next connection carried %.20q (%v), want only next", i, got, err)
		}
	}
}

func TestLazyConnKnowsItsAddressesEvenAfterClose(t *testing.T) {
	for _, host := range []string{"127.0.0.1", "::1"} {
		t.Run(host, func(t *testing.T) {
			if host == "::1" && !nettest.SupportsIPv6() {
				t.Skip("no IPv6")
			}
			ln := lazyListener(t, net.JoinHostPort(host, "0"))
			here, there := connect(t, ln, ln.Addr().String())
			for range 2 {
				got := here.RemoteAddr().String() + " " + here.LocalAddr().String()
				if want := there.LocalAddr().String() + " " + there.RemoteAddr().String(); got != want {
					t.Errorf("the remote and local addresses are %s, want %s", got, want)
				}
				here.Close()
			}
		})
	}
}

func TestSockaddrDecodesMappedAndLinkLocalAddresses(t *testing.T) {
	for want, in := range map[string]unix.RawSockaddrInet6{
		"192.0.2.7:0":   {Family: unix.AF_INET6, Addr: [16]byte(net.ParseIP("::ffff:192.0.2.7"))},
		"[fe80::1%3]:0": {Family: unix.AF_INET6, Addr: [16]byte(net.ParseIP("fe80::1")), Scope_id: 3},
	} {
		var s sockaddr
		_, err := binary.Encode(s[:], binary.NativeEndian, in)
		testkit.OK(t, err)
		if got := s.tcpAddr(); got.String() != want {
			t.Errorf("tcpAddr = %s, want %s", &got, want)
		}
	}
}

// Tasks start programs, which must not keep a user's connection open.
func TestChildProcessesDoNotInheritLazyConns(t *testing.T) {
	here, _ := lazyPair(t)
	if flags, err := unix.FcntlInt(uintptr(here.fd), unix.F_GETFD, 0); err != nil || flags&unix.FD_CLOEXEC == 0 {
		t.Errorf("the descriptor's flags are %#x (%v), want FD_CLOEXEC", flags, err)
	}
}

func TestCloseWakesABlockedAccept(t *testing.T) {
	ln := lazyListener(t, "127.0.0.1:0")
	own := ln.(*listener)
	waits := make(chan struct{})
	tell := sync.OnceFunc(func() { close(waits) })
	own.attempt = func(fd uintptr) bool { defer tell(); return own.try(fd) }
	go func() { <-waits; ln.Close() }()
	if _, err := ln.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Accept = %v, want ErrClosed", err)
	}
	if err := ln.Close(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("second Close = %v, want ErrClosed", err)
	}
}

// Closing the listener frees the port, so no descriptor of the original listener may stay open.
func TestListenerFreesItsPort(t *testing.T) {
	ln := lazyListener(t, "127.0.0.1:0")
	there, err := net.Dial("tcp", ln.Addr().String())
	testkit.OK(t, err)
	defer there.Close()
	ln.Close()
	_ = there.SetDeadline(time.Now().Add(time.Minute))
	if _, err := there.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("Read on a connection that was never accepted = %v, want ECONNRESET", err)
	}
}

// Running out of descriptors is a temporary error, and the pending connection can be accepted afterwards.
func TestAcceptRecoversFromRunningOutOfDescriptors(t *testing.T) {
	ln := lazyListener(t, "127.0.0.1:0")
	there, err := net.Dial("tcp", ln.Addr().String())
	testkit.OK(t, err)
	defer there.Close()
	var limit syscall.Rlimit
	testkit.OK(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit))
	testkit.OK(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Max: limit.Max}))
	_, err = ln.Accept()
	testkit.OK(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit))
	var temporary interface{ Temporary() bool }
	if !errors.Is(err, syscall.EMFILE) || !errors.As(err, &temporary) || !temporary.Temporary() {
		t.Fatalf("Accept = %#v, want a temporary EMFILE", err)
	}
	here, err := ln.Accept()
	testkit.OK(t, err)
	here.Close()
}
