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
	"syscall"
	"testing"
	"time"
)

// late calls do when c finds nothing to read for the first time.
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

func TestConnReads(t *testing.T) {
	for _, c := range []struct {
		name string
		do   func(here, there *net.TCPConn)
		want error
	}{
		{"what comes later", func(_, there *net.TCPConn) { _, _ = io.WriteString(there, said) }, nil},
		{"the end", func(_, there *net.TCPConn) { there.Close() }, io.EOF},
		{"a reset", func(_, there *net.TCPConn) { _ = there.SetLinger(0); there.Close() }, syscall.ECONNRESET},
		{"until a deadline", func(here, _ *net.TCPConn) { _ = here.SetReadDeadline(time.Unix(1, 0)) }, os.ErrDeadlineExceeded},
		{"until Close", func(here, _ *net.TCPConn) { go here.Close() }, net.ErrClosed}, // Close blocks until Read returns.
	} {
		t.Run(c.name, func(t *testing.T) {
			here, there := pair(t)
			r := NewConn(here).(*conn)
			late(r, func() { c.do(here, there) })
			p := make([]byte, 100)
			n, err := r.Read(p)
			if !errors.Is(err, c.want) || err == nil && string(p[:n]) != said || err != nil && n != 0 {
				t.Errorf("%q, %v, want %v", p[:n], err, c.want)
			}
		})
	}
}

// TestConnBelowTLS sends more than the socket takes, both ways at once.
func TestConnBelowTLS(t *testing.T) {
	srv := httptest.NewUnstartedServer(nil)
	srv.StartTLS() // for its certificate
	defer srv.Close()
	here, there := pair(t)
	server := tls.Server(NewConn(here), srv.TLS.Clone())
	client := tls.Client(NewConn(there), &tls.Config{RootCAs: srv.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs, ServerName: "example.com"})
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

func TestNewConnOfNoSocket(t *testing.T) {
	a, _ := net.Pipe()
	if NewConn(a) != a {
		t.Error("a pipe was wrapped")
	}
}
