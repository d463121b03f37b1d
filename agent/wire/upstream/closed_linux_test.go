package upstream

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// Only a real kernel resets a connection whose data is unread.
func TestClosedErrorTellsAStoppingServerFromOneThatReadTheRequest(t *testing.T) {
	for name, c := range map[string]struct {
		reads, stops bool
		method       string
		queued       time.Duration
		wantUnread   bool
	}{
		"stops before it has read":  {stops: true, method: http.MethodGet, wantUnread: true},
		"stops after a long queue":  {stops: true, method: http.MethodGet, queued: time.Minute, wantUnread: true},
		"dies long after reading":   {reads: true, stops: true, method: http.MethodGet, queued: time.Minute},
		"dies on the request":       {reads: true, stops: true, method: http.MethodGet},
		"resets, but still listens": {method: http.MethodGet},
		"a POST":                    {stops: true, method: http.MethodPost},
	} {
		t.Run(name, func(t *testing.T) {
			l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
			testkit.OK(t, err)
			defer l.Close()
			go func() {
				conn, err := l.Accept()
				if err != nil {
					return
				}
				defer conn.Close()

				// One byte shows that the request has arrived, and leaves the rest unread.
				buffer := make([]byte, 1)
				if c.reads {
					buffer = make([]byte, 4096)
				}
				_, _ = conn.Read(buffer)
				if c.stops {
					_ = l.Close()
				}
			}()

			p := NewPool(Config{
				Dial: func(ctx context.Context) (net.Conn, error) {
					return new(net.Dialer).DialContext(ctx, "tcp", l.Addr().String())
				},
				Now: steppingClock(c.queued),
			})
			defer p.Close()
			_, err = p.RoundTrip(t.Context(), &Request{Method: c.method, Target: "/", Host: "a", ReportsClose: true})
			if closed, ok := errors.AsType[*ClosedError](err); !ok || closed.Stale || closed.Unread != c.wantUnread {
				t.Errorf("RoundTrip = %#v, want a ClosedError that is not stale, with Unread %v", err, c.wantUnread)
			}
		})
	}
}

// steppingClock advances by step with each reading, however busy the machine is.
func steppingClock(step time.Duration) func() time.Time {
	start := time.Now()
	var readings atomic.Int64
	return func() time.Time { return start.Add(time.Duration(readings.Add(1)) * step) }
}
