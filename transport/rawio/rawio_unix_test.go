//go:build unix

package rawio

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// onceFull returns a Writer that calls do the first time its socket's buffer is full.
func onceFull(here, there *net.TCPConn, do func()) *Writer {
	_, _ = here.SetWriteBuffer(32<<10), there.SetReadBuffer(32<<10)
	w := NewWriter(here)
	try, full := w.attempt, false
	w.attempt = func(fd uintptr) bool {
		done := try(fd)
		if !done && !full {
			full = true
			do()
		}
		return done
	}
	return w
}

// large returns more data than the socket buffers hold, in a pattern that reveals misplaced bytes.
func large() []byte {
	p := make([]byte, 1<<20)
	for i := range p {
		p[i] = byte(i>>16 ^ i>>8 ^ i)
	}
	return p
}

func TestWriterWaitsForASlowReader(t *testing.T) {
	here, there := pair(t)
	sent, got := large(), make(chan []byte, 1)
	w := onceFull(here, there, func() { // Start reading only once the buffer is full.
		go func() {
			all, _ := io.ReadAll(there)
			got <- all
		}()
	})
	for _, p := range [][2][]byte{{sent, []byte("behind it")}, {[]byte("before it"), sent}} {
		if n, err := w.WriteBoth(p[0], p[1]); n != len(p[0])+len(p[1]) || err != nil {
			t.Fatalf("WriteBoth wrote %d bytes, want %d (%v)", n, len(p[0])+len(p[1]), err)
		}
	}
	here.Close()
	if all := <-got; !bytes.Equal(all, slices.Concat(sent, []byte("behind it"), []byte("before it"), sent)) {
		t.Errorf("%d bytes arrived, want exactly those that were sent", len(all))
	}
}

func TestInterruptedWriteReturnsTheBytesWritten(t *testing.T) {
	for _, c := range []struct {
		name string
		by   func(*net.TCPConn)
		want error
	}{
		{"by a deadline", func(c *net.TCPConn) { _ = c.SetWriteDeadline(time.Unix(1, 0)) }, os.ErrDeadlineExceeded},
		// Close needs its own goroutine, because it blocks until Write returns.
		{"by Close", func(c *net.TCPConn) { go c.Close() }, net.ErrClosed},
	} {
		t.Run(c.name, func(t *testing.T) {
			here, there := pair(t)
			sent := large()
			n, err := onceFull(here, there, func() { c.by(here) }).Write(sent)
			if n == 0 || n == len(sent) || !errors.Is(err, c.want) {
				t.Errorf("Write wrote %d of %d bytes and returned %v, want a part and %v", n, len(sent), err, c.want)
			}
			here.Close()
			if all, err := io.ReadAll(there); err != nil || !bytes.Equal(all, sent[:n]) {
				t.Errorf("%d bytes arrived, want exactly the first %d (%v)", len(all), n, err)
			}
		})
	}
}

func TestWriteToAResetConnectionReturnsEPIPE(t *testing.T) {
	here, there := pair(t)
	_ = there.SetLinger(0)
	there.Close()
	if _, err := here.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) { // Wait for the reset to arrive.
		t.Fatalf("Read = %v, want ECONNRESET", err)
	}
	n, err := NewWriter(here).Write([]byte("x"))
	if call := new(os.SyscallError); n != 0 || !errors.As(err, &call) || call.Syscall != "write" || !errors.Is(err, syscall.EPIPE) {
		t.Errorf("Write = %d, %v, want 0 and a SyscallError for EPIPE", n, err)
	}
}

func TestWriterAllocatesNothing(t *testing.T) {
	here, _ := pair(t)
	w, p := NewWriter(here), []byte("x")
	if n := testing.AllocsPerRun(100, func() { _, _ = w.Write(p); _, _ = w.WriteBoth(p, p) }); n != 0 {
		t.Errorf("Write and WriteBoth made %v allocations, want 0", n)
	}
}

// sockets returns a pair of non-blocking descriptors, and a function that closes the second.
func sockets(t *testing.T) (here, there uintptr, end func()) {
	t.Helper()
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	testkit.OK(t, err)
	for _, fd := range fds {
		testkit.OK(t, syscall.SetNonblock(fd, true))
	}
	end = sync.OnceFunc(func() { _ = syscall.Close(fds[1]) })
	t.Cleanup(func() { _ = syscall.Close(fds[0]); end() })
	return uintptr(fds[0]), uintptr(fds[1]), end
}

func TestRawReadAndWriteReturnTheSystemsResults(t *testing.T) {
	here, there, end := sockets(t)
	buf := make([]byte, 4)
	const none = ^uintptr(0)
	for _, c := range []struct {
		name string
		call func() (int, error)
		n    int
		err  error
	}{
		{"read nothing", func() (int, error) { return Read(here, buf) }, 0, syscall.EAGAIN},
		{"write", func() (int, error) { return Write(there, []byte("hello")) }, 5, nil},
		{"read what there is room for", func() (int, error) { return Read(here, buf) }, 4, nil},
		{"read the rest", func() (int, error) { return Read(here, buf) }, 1, nil},
		{"write no bytes", func() (int, error) { return Write(there, nil) }, 0, nil},
		{"read at the end", func() (int, error) { end(); return Read(here, buf) }, 0, nil},
		{"write to nobody", func() (int, error) { return Write(here, buf) }, 0, syscall.EPIPE},
		{"read from no descriptor", func() (int, error) { return Read(none, buf) }, 0, syscall.EBADF},
		{"write to no descriptor", func() (int, error) { return Write(none, buf) }, 0, syscall.EBADF},
	} {
		if n, err := c.call(); n != c.n || !errors.Is(err, c.err) {
			t.Errorf("%s: %d, %v, want %d, %v", c.name, n, err, c.n, c.err)
		}
	}
	if string(buf) != "oell" {
		t.Errorf("the buffer holds %q, want oell", buf)
	}
}

func TestWriteToAFullSocketReturnsEAGAIN(t *testing.T) {
	here, there, _ := sockets(t)
	sent, got, piece := 0, 0, make([]byte, 64<<10)
	for {
		n, err := Write(here, piece)
		if sent += n; err != nil {
			if n != 0 || !errors.Is(err, syscall.EAGAIN) {
				t.Errorf("Write to a full socket = %d, %v, want 0 and EAGAIN", n, err)
			}
			break
		}
	}
	for {
		n, err := Read(there, piece)
		if got += n; err != nil {
			break
		}
	}
	if sent == 0 || got != sent {
		t.Errorf("%d bytes arrived, want the %d that were written, and more than 0", got, sent)
	}
}

// TestWriteLastDeliversEverythingBeforeTheClose checks that WriteLast delivers all data before the close, even if it does not fit the
// socket's buffer at first.
func TestWriteLastDeliversEverythingBeforeTheClose(t *testing.T) {
	t.Run("with bytes unread", func(t *testing.T) {
		here, there := pair(t)
		_, err1 := io.WriteString(there, "ab")
		_, err2 := here.Read(make([]byte, 1))
		_, err3 := NewWriter(here).WriteLast([]byte(said))
		testkit.OK(t, errors.Join(err1, err2, err3, here.Close()))
		// Closing with unread input sends a reset. Systems other than Linux then discard the data that they have received.
		if got, _ := io.ReadAll(there); runtime.GOOS == "linux" && string(got) != said {
			t.Errorf("%q arrived, want %q", got, said)
		}
	})
	for _, sent := range [][]byte{[]byte(said), large()} {
		here, there := pair(t)
		written := make(chan error, 1)
		go func() {
			_, err := NewWriter(here).WriteLast(sent)
			written <- errors.Join(err, here.Close())
		}()
		got, err := io.ReadAll(there)
		if err = errors.Join(err, <-written); err != nil || !bytes.Equal(got, sent) {
			t.Errorf("%d bytes arrived, want exactly the %d that were sent (%v)", len(got), len(sent), err)
		}
	}
}

// late makes c call do the first time that a read finds no data.
func late(c *conn, do func()) {
	try, asked := c.attempt, false
	c.attempt = func(fd uintptr) bool {
		done := try(fd)
		if !done && !asked {
			asked = true
			do()
		}
		return done
	}
}

func TestWaitingReadEndsWithDataEOFOrAnError(t *testing.T) {
	for _, c := range []struct {
		name string
		do   func(here, there *net.TCPConn)
		want error
	}{
		{"what comes later", func(_, there *net.TCPConn) { _, _ = io.WriteString(there, said) }, nil},
		{"the end", func(_, there *net.TCPConn) { there.Close() }, io.EOF},
		{"a reset", func(_, there *net.TCPConn) { _ = there.SetLinger(0); there.Close() }, syscall.ECONNRESET},
		{"until a deadline", func(here, _ *net.TCPConn) { _ = here.SetReadDeadline(time.Unix(1, 0)) }, os.ErrDeadlineExceeded},
		// Close needs its own goroutine, because it blocks until Read returns.
		{"until Close", func(here, _ *net.TCPConn) { go here.Close() }, net.ErrClosed},
	} {
		t.Run(c.name, func(t *testing.T) {
			here, there := pair(t)
			r := NewConn(here).(*conn)
			late(r, func() { c.do(here, there) })
			p := make([]byte, 100)
			n, err := r.Read(p)
			if !errors.Is(err, c.want) || err == nil && string(p[:n]) != said || err != nil && n != 0 {
				t.Errorf("Read = %q, %v, want %v", p[:n], err, c.want)
			}
		})
	}
}

// TestConnCarriesTLSInBothDirectionsAtOnce sends more than the socket takes, both ways at once.
func TestConnCarriesTLSInBothDirectionsAtOnce(t *testing.T) {
	srv := httptest.NewUnstartedServer(nil)
	srv.StartTLS() // The server is started only to obtain its certificate.
	defer srv.Close()
	here, there := pair(t)
	server := tls.Server(NewConn(here), srv.TLS.Clone())
	client := tls.Client(NewConn(there), &tls.Config{
		RootCAs: srv.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs, ServerName: "example.com",
	})
	sent := large()
	errs := make(chan error, 3)
	go func() { _, err := server.Write(sent); errs <- err }()
	go func() { _, err := client.Write(sent); errs <- err }()
	read := func(c *tls.Conn) error {
		got := make([]byte, len(sent))
		if _, err := io.ReadFull(c, got); err != nil {
			return err
		}
		if !bytes.Equal(got, sent) {
			return errors.New("other bytes have come than were sent")
		}
		return nil
	}
	go func() { errs <- read(server) }()
	if err := read(client); err != nil {
		t.Error(err)
	}
	for range 3 {
		if err := <-errs; err != nil {
			t.Error(err)
		}
	}
}

func TestNewConnLeavesNonSocketsUnwrapped(t *testing.T) {
	a, _ := net.Pipe()
	if NewConn(a) != a {
		t.Error("NewConn wrapped a pipe, want it returned unchanged")
	}
}
