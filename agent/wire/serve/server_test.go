package serve

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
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
func TestServeSurvivesTemporaryAcceptErrors(t *testing.T) {
	for _, last := range []error{syscall.EBADF, syscall.EINVAL, net.ErrClosed} {
		synctest.Test(t, func(t *testing.T) {
			s := New(nil, Config{Buffers: http1.NewBuffers(http1.Limits{})})
			defer s.Close()
			began := time.Now()
			errs := []error{syscall.ENOBUFS, syscall.EPROTO, syscall.ENOMEM, syscall.EPERM, syscall.EMFILE, last}
			err := s.Serve(&failingListener{errs: errs})
			if !errors.Is(err, last) || time.Since(began) == 0 {
				t.Errorf("Serve returned %v after %s, want %v after pauses", err, time.Since(began), last)
			}
		})
	}
}

func TestRefusedUploadIsDiscardedForLimitedTime(t *testing.T) {
	withHandler(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) }, func(w *testServer) {
		c := w.dial()
		defer c.Close()
		began := time.Now()
		_, err := io.WriteString(c, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9999999\r\n\r\n")
		for ; err == nil && time.Since(began) < time.Minute; time.Sleep(time.Second) {
			_, err = io.WriteString(c, "x")
		}
		if took := time.Since(began); took < 30*time.Second || took > 34*time.Second {
			t.Errorf("the connection ended after %s, want 30s to 34s", took)
		}
	})
}

// Shutdown closes a connection that was accepted but not started yet, and Config.Begin never sees it.
func TestShutdownWithAFarewellClosesConnectionBeforeItsHandshake(t *testing.T) {
	client, server := net.Pipe()
	defer client.Close()
	s := New(Handler(http.NotFoundHandler()), Config{
		Buffers: http1.NewBuffers(http1.Limits{}),
		Begin:   func(net.Conn) bool { t.Error("Begin was called, want the connection closed first"); return true },
	})
	s.Farewell = "farewell"
	c := newConn(s, server)
	s.conns[c] = struct{}{}
	c.closeIfIdle()
	go c.run()
	_ = client.SetReadDeadline(time.Now().Add(2 * time.Minute))
	if _, err := client.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the client's Read = %v, want io.EOF", err)
	}
	if err := s.Shutdown(t.Context()); err != nil {
		t.Error(err)
	}
}

// deadlineHookConn calls a hook whenever the read deadline is about to be cleared.
type deadlineHookConn struct {
	net.Conn
	before func()
}

func (u *deadlineHookConn) SetReadDeadline(at time.Time) error {
	if at.IsZero() {
		u.before()
	}
	return u.Conn.SetReadDeadline(at)
}

type deadlineHookListener struct {
	net.Listener
	before func()
}

func (l deadlineHookListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &deadlineHookConn{c, l.before}, nil
}

// At the end of a slow request, the server clears the read deadline. That must not undo a Shutdown that happens at the same moment.
func TestShutdownClosesConnectionWhoseRequestJustEnded(t *testing.T) {
	slow := func(http.ResponseWriter, *http.Request) { time.Sleep(5 * Tick) }
	withHandler(t, http.HandlerFunc(slow), func(w *testServer) {
		l, err := w.server.Listen(t.Context(), "tcp", ":81")
		testkit.OK(t, err)
		s := New(Handler(http.HandlerFunc(slow)), Config{Buffers: http1.NewBuffers(http1.Limits{})})
		retired := 0
		served := make(chan error, 1)
		go func() {
			served <- s.Serve(deadlineHookListener{l, func() {
				for _, c := range s.all() {
					c.closeIfIdle()
					retired++
				}
			}})
		}()
		c, err := w.client.DialContext(context.Background(), "tcp", "10.0.0.1:81")
		testkit.OK(t, err)
		defer c.Close()
		_, _ = io.WriteString(c, get)
		synctest.Sleep(10 * Tick)
		if n := s.Open(); n != 0 || retired != 1 {
			t.Errorf("%d connections are open after %d calls of closeIfIdle, want 0 and 1", n, retired)
		}
		s.Close()
		s.Wait()
		<-served
	})
}

func TestShutdownAwaitsTheFirstRequestOfANewConnection(t *testing.T) {
	for name, tt := range map[string]struct {
		handshake, pause time.Duration // Shutdown begins after a tick
		isServed         bool
	}{
		"it is still in its handshake": {handshake: 2 * Tick, pause: 2*Tick + firstRequestWithin, isServed: true},
		"it has finished that":         {pause: Tick + firstRequestWithin, isServed: true},
		"it sends nothing in time":     {pause: 4 * firstRequestWithin},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := New(Handler(http.NotFoundHandler()), Config{
				Buffers: http1.NewBuffers(http1.Limits{}), Begin: func(net.Conn) bool { time.Sleep(tt.handshake); return true },
			})
			client, server := net.Pipe()
			s.ServeConn(server)

			var stop sync.WaitGroup
			defer stop.Wait()
			defer client.Close()
			stop.Go(func() {
				time.Sleep(Tick)
				_ = s.Shutdown(context.Background()) // Only its context could make it fail.
				s.Close()
				s.Wait()
			})

			time.Sleep(tt.pause)
			_, _ = io.WriteString(client, get) // The response tells.
			response, _ := io.ReadAll(client)
			if isServed := len(response) > 0; isServed != tt.isServed {
				t.Errorf("%s: the client got %q, want a response: %t", name, response, tt.isServed)
			}
		})
	}
}
