package h2_test

import (
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/wire/h2"
)

// unserved is an Exchange for tests that use the Conn themselves.
type unserved struct{}

func (unserved) Gone() {}

// Another goroutine may close a Conn at any point of a request. Every later call must fail without a panic.
func TestClosedConnFailsEveryCallWithoutPanic(t *testing.T) {
	upload := []string{":method: POST", ":scheme: https", ":authority: a", ":path: /"}
	socket := []string{
		":method: CONNECT", ":protocol: websocket", ":scheme: https", ":authority: a", ":path: /", "sec-websocket-version: 13",
	}
	for _, c := range []struct {
		name   string
		fields []string
		read   int
	}{
		{"unread upload", upload, 0},
		{"within the headers", upload, 10},
		{"within the body", upload, 8 << 10},
		{"unread handshake", socket, 0},
		{"within the handshake", socket, 10},
	} {
		t.Run(c.name, func(t *testing.T) {
			conns := make(chan *h2.Conn, 1)
			start := func(x *h2.Conn) h2.Exchange { conns <- x; return unserved{} }
			withServer(t, nil, func(cfg *h2.Config) { cfg.Start = start }, func(u *frameClient) {
				u.head(1, false, c.fields...)
				testkit.OK(u.t, u.frames.WriteData(1, false, make([]byte, 16<<10)))
				synctest.Wait()
				x := <-conns
				if !x.NextRequest() {
					u.t.Fatal("NextRequest = false, want the request")
				}
				_, err := io.ReadFull(x, make([]byte, c.read))
				testkit.OK(u.t, errors.Join(err, x.Close(), x.CloseWrite()))
				if n, err := x.Read(make([]byte, 1)); n != 0 || !errors.Is(err, net.ErrClosed) {
					u.t.Errorf("Read = %d, %v, want net.ErrClosed", n, err)
				}
				if _, err := io.WriteString(x, "HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n"); err == nil {
					u.t.Error("Write after Close succeeded, want an error")
				}
				if x.NextRequest() {
					u.t.Error("NextRequest after Close = true, want false")
				}
				if a := u.answer(1); !a.isReset || len(a.heads) > 0 {
					u.t.Errorf("the client received %+v, want only a reset", a)
				}
			})
		})
	}
}
