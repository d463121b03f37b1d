package upstream

import (
	"bufio"
	"io"
	"strings"
	"testing"
	"time"
)

func post() *Request {
	return &Request{Method: "POST", Target: "/", Body: strings.NewReader("x"), ContentLength: 1}
}

// closingAfter simulates an engine that closes idle connections after a timeout.
func closingAfter(after time.Duration, fields string) func(*link) {
	return func(l *link) {
		for {
			_ = l.SetReadDeadline(time.Now().Add(after))
			l.br = bufio.NewReader(l.Conn)
			r := l.request()
			if r == nil {
				return
			}
			if _, err := io.Copy(io.Discard, r.Body); err != nil { // An unread body would corrupt the next request.
				return
			}
			l.say("HTTP/1.1 200 OK\r\n" + fields + "Content-Length: 1\r\n\r\n" + string(rune('0'+l.n)))
		}
	}
}

// A request that cannot be repeated never uses a connection that the engine may be about to close.
func TestRestedConnections(t *testing.T) {
	type step struct {
		rest time.Duration
		r    func() *Request
		conn string // the connection that the request must use
	}
	for _, tc := range []struct {
		name   string
		engine func(*link)
		steps  []step
	}{
		{"nothing is known", closingAfter(time.Hour, ""), []step{{0, get, "0"}, {900 * time.Millisecond, post, "0"}, {1500 * time.Millisecond, post, "1"}}},
		{"the engine says so", closingAfter(time.Hour, "Keep-Alive: timeout=5, max=100\r\n"),
			[]step{{0, get, "0"}, {3900 * time.Millisecond, post, "0"}, {4100 * time.Millisecond, post, "1"}, {4900 * time.Millisecond, get, "1"}, {5 * time.Second, get, "2"}}},
		{"it says little", closingAfter(time.Hour, "Keep-Alive: timeout=1\r\n"), []step{{0, get, "0"}, {400 * time.Millisecond, post, "0"}, {600 * time.Millisecond, post, "1"}}},
		{"learnt from others", closingAfter(time.Hour, ""), []step{{0, get, "0"}, {30 * time.Second, get, "0"}, {28 * time.Second, post, "0"}, {30 * time.Second, post, "1"}}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			inLab(t, Config{}, tc.engine, func(l *lab) {
				for i, s := range tc.steps {
					time.Sleep(s.rest)
					if _, got, err := l.do(s.r()); got != s.conn || err != nil {
						t.Errorf("request %d went out on connection %q, want %q, %v", i, got, s.conn, err)
					}
				}
			})
		})
	}
}

// The learned idle timeout is reset if a connection dies sooner, because the engine may have been replaced.
func TestRestIsLearntAnew(t *testing.T) {
	p := NewPool(Config{})
	defer p.Close()
	for _, s := range []struct {
		idle  time.Duration
		alive bool
		want  time.Duration
	}{{10 * time.Second, true, 9 * time.Second}, {5 * time.Second, true, 9 * time.Second}, {20 * time.Second, false, 9 * time.Second}, {6 * time.Second, false, time.Second}} {
		if p.learnIdleTimeout(s.idle, s.alive); p.maxIdleTime(&conn{}, false) != s.want {
			t.Errorf("after %s, alive %v: %s, want %s", s.idle, s.alive, p.maxIdleTime(&conn{}, false), s.want)
		}
	}
}
