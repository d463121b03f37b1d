package serve

import (
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// failingListener returns its errors one after the other.
type failingListener struct {
	net.Listener
	errs []error
}

func (l *failingListener) Accept() (net.Conn, error) {
	err := l.errs[0]
	l.errs = l.errs[1:]
	return nil, &net.OpError{Op: "accept", Err: os.NewSyscallError("accept4", err)}
}

func (*failingListener) Close() error { return nil }

// Only an error that says that the listener itself is unusable ends Serve.
func TestAcceptErrorsPass(t *testing.T) {
	for _, last := range []error{syscall.EBADF, syscall.EINVAL, net.ErrClosed} {
		synctest.Test(t, func(t *testing.T) {
			s := New(nil, Config{Buffers: http1.NewBuffers(http1.Limits{})})
			defer s.Close()
			began := time.Now()
			err := s.Serve(&failingListener{errs: []error{syscall.ENOBUFS, syscall.EPROTO, syscall.ENOMEM, syscall.EPERM, syscall.EMFILE, last}})
			if !errors.Is(err, last) || time.Since(began) == 0 {
				t.Errorf("Serve returned %v after %s, want %v after pauses", err, time.Since(began), last)
			}
		})
	}
}

// The rest of a refused upload is discarded for a limited time.
func TestDiscardingEnds(t *testing.T) {
	bubble(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) }, func(w *world) {
		c := w.dial()
		defer c.Close()
		began := time.Now()
		_, err := io.WriteString(c, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9999999\r\n\r\n")
		for ; err == nil && time.Since(began) < time.Minute; time.Sleep(time.Second) {
			_, err = io.WriteString(c, "x")
		}
		if took := time.Since(began); took < 30*time.Second || took > 34*time.Second {
			t.Errorf("the connection ended after %s", took)
		}
	})
}
