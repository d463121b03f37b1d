package upstream

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// numbered responds with the connection's number.
func numbered(l *engineConn) {
	for r := l.request(); r != nil; r = l.request() {
		l.say("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n" + strconv.Itoa(l.n))
	}
}

// hold opens n responses at once and then finishes them in order.
func (l *poolWithEngine) hold(n int) {
	l.Helper()
	var open []*Response
	for range n {
		resp, err := l.pool.RoundTrip(l.Context(), get())
		testkit.OK(l, err)
		open = append(open, resp)
	}
	for _, resp := range open {
		_, _ = io.Copy(io.Discard, resp.Body)
	}
}

func TestNewestConnectionIsReusedAndOthersExpire(t *testing.T) {
	withEngine(t, Config{IdleTimeout: 10 * time.Second}, numbered, func(l *poolWithEngine) {
		l.hold(3)
		for range 4 {
			time.Sleep(4 * time.Second)
			l.mustDo(get(), 200, "2")
		}
		if got := l.pool.Idle(); got != 1 {
			t.Errorf("%d idle, want 1", got)
		}
		time.Sleep(11 * time.Second)
		if got := l.pool.Idle(); got != 0 {
			t.Errorf("%d idle after the timeout, want 0", got)
		}
		l.mustDo(get(), 200, "3")
	})
}

func TestIdleConnectionsAreLimitedToMaxIdle(t *testing.T) {
	withEngine(t, Config{MaxIdle: 2}, numbered, func(l *poolWithEngine) {
		l.hold(5)
		if got := l.pool.Idle(); got != 2 {
			t.Errorf("%d idle, want 2", got)
		}
	})
}

func TestDeadIdleConnectionLeavesThePool(t *testing.T) {
	for _, tc := range []struct{ name, unasked string }{
		{"closed", ""},
		{"says something unasked", "HTTP/1.1 408 Request Timeout\r\nConnection: close\r\n\r\n"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			reg := prometheus.NewRegistry()
			m, err := NewMetrics(reg)
			testkit.OK(t, err)
			withEngine(t, Config{Metrics: m}, func(l *engineConn) {
				l.request()
				l.say(ok2)
				if l.n == 0 {
					time.Sleep(5 * time.Second)
					l.say(tc.unasked)
					return
				}
				l.drain()
			}, func(l *poolWithEngine) {
				l.mustDo(get(), 200, "ok")
				time.Sleep(6 * time.Second)
				if l.pool.Idle() != 0 {
					t.Error("the dead connection is still in the pool, want it removed")
				}
				l.mustDo(&Request{Method: "POST", Target: "/"}, 200, "ok")
			})
			for name, want := range map[string]float64{"connections_stale_total": 1, "retries_total": 0, "idle_connections": 0} {
				if got := value(t, reg, "usher_upstream_"+name); got != want {
					t.Errorf("%s is %v, want %v", name, got, want)
				}
			}
		})
	}
}

func value(t *testing.T, reg *prometheus.Registry, name string) float64 {
	t.Helper()
	families, err := reg.Gather()
	testkit.OK(t, err)
	for _, f := range families {
		if f.GetName() == name {
			m := f.GetMetric()[0]
			return m.GetCounter().GetValue() + m.GetGauge().GetValue()
		}
	}
	t.Fatalf("the registry lacks %s, want it registered", name)
	return 0
}

func TestMetricsPassLintAndRegisterOnlyOnce(t *testing.T) {
	reg := prometheus.NewRegistry()
	m, err := NewMetrics(reg)
	testkit.OK(t, err)
	m.countDial(nil)
	m.countExchange(t.Context(), nil)
	problems, err := testutil.GatherAndLint(reg)
	if err != nil || len(problems) != 0 {
		t.Errorf("GatherAndLint = %v, %v; want no problems", problems, err)
	}
	if _, err := NewMetrics(reg); err == nil {
		t.Error("a second NewMetrics on one registry succeeded, want an error")
	}
}

func TestCloseLetsRunningRequestsFinish(t *testing.T) {
	withEngine(t, Config{}, func(l *engineConn) {
		if l.request() == nil {
			return
		}
		l.say("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n")
		time.Sleep(time.Second)
		l.say("ok")
		l.drain()
	}, func(l *poolWithEngine) {
		resp, err := l.pool.RoundTrip(l.Context(), get())
		testkit.OK(l, err)
		l.pool.Close()
		if b, err := io.ReadAll(resp.Body); string(b) != "ok" || err != nil {
			t.Errorf("the body after Close is %q, %v; want ok", b, err)
		}
		if l.pool.Idle() != 0 {
			t.Errorf("Idle after Close = %d, want 0", l.pool.Idle())
		}
		_, _, err = l.do(get())
		wantIs(l.T, err, ErrPoolClosed)
		isErr[*NotSentError](l.T, err)
	})
}

func TestClosedPoolClosesReturnedPinnedConnection(t *testing.T) {
	withEngine(t, Config{}, func(l *engineConn) {
		l.request()
		l.say("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
		l.drain()
	}, func(l *poolWithEngine) {
		r := get()
		r.Header = http.Header{"Authorization": {"NTLM abc"}}
		resp, err := l.pool.RoundTrip(l.Context(), r)
		testkit.OK(l, err)
		l.pool.Close()
		_, _ = io.Copy(io.Discard, resp.Body)
		if len(l.pool.live) != 0 {
			t.Error("the pinned connection is open after Close, want it closed")
		}
		resp.Pinned.Close()
	})
}

func TestCloseAllAbortsRunningRequests(t *testing.T) {
	withEngine(t, Config{}, func(l *engineConn) { l.drain() }, func(l *poolWithEngine) {
		time.AfterFunc(time.Second, func() { l.pool.CloseAll() })
		began := time.Now()
		if _, _, err := l.do(get()); err == nil || time.Since(began) != time.Second {
			t.Errorf("the request ended with %v after %v, want an error after 1s", err, time.Since(began))
		}
	})
}

func TestConcurrentRequestsGetTheirOwnResponses(t *testing.T) {
	withEngine(t, Config{}, func(l *engineConn) {
		for r := l.request(); r != nil; r = l.request() {
			b, _ := io.ReadAll(r.Body)
			l.say("HTTP/1.1 200 OK\r\nContent-Length: " + strconv.Itoa(len(b)) + "\r\n\r\n" + string(b))
		}
	}, func(l *poolWithEngine) {
		var wg sync.WaitGroup
		for i := range 20 {
			wg.Go(func() {
				for range 20 {
					text := strings.Repeat(strconv.Itoa(i), 1000)
					r := &Request{Method: "PUT", Target: "/", Body: strings.NewReader(text), ContentLength: int64(len(text))}
					_, got, err := l.do(r)
					if err != nil || got != text {
						t.Errorf("client %d got %.20q, %v; want its own body echoed", i, got, err)
					}
				}
			})
		}
		wg.Wait()
	})
}

func TestAuthenticatedConnectionIsPinnedToItsClient(t *testing.T) {
	negotiate := http.Header{"Authorization": {"negotiate abc"}}
	withEngine(t, Config{}, numbered, func(l *poolWithEngine) {
		l.mustDo(get(), 200, "0")
		r := get()
		r.Header = negotiate
		pinned := l.mustDo(r, 200, "0").Pinned
		if pinned == nil || l.pool.Idle() != 0 {
			l.Fatal("a connection that carried Negotiate went back to the pool, want it pinned")
		}
		l.mustDo(get(), 200, "1") // Another client's request must get a new connection, not the pinned one.
		for range 2 {
			r = get()
			r.Pin = pinned
			if resp := l.mustDo(r, 200, "0"); resp.Pinned != pinned {
				t.Error("the response has another Pin, want the request's")
			}
		}
		pinned.Close()
		pinned.Close()
		_, _, err := l.do(r)
		wantIs(l.T, err, net.ErrClosed)
		l.mustDo(get(), 200, "1")
	})
}

func TestNTLMOrNegotiateChallengePinsConnection(t *testing.T) {
	for _, tc := range []struct {
		name, answer string
		pinned       bool
	}{
		{"ntlm", "401 U\r\nWWW-Authenticate: Basic realm=\"a, b\", NTLM\r\n", true},
		{"negotiate on its own line", "401 U\r\nWWW-Authenticate: Basic realm=x\r\nwww-authenticate: Negotiate\r\n", true},
		{"proxy", "407 P\r\nProxy-Authenticate: NTLM abc=\r\n", true},
		{"basic", "401 U\r\nWWW-Authenticate: Basic realm=NTLMish\r\n", false},
		{"not on success", "200 OK\r\nWWW-Authenticate: Negotiate abc\r\n", false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withEngine(t, Config{}, answering("HTTP/1.1 "+tc.answer+"Content-Length: 0\r\n\r\n"), func(l *poolWithEngine) {
				resp, _, err := l.do(get())
				testkit.OK(l, err)
				defer resp.Pinned.Close()
				if got := resp.Pinned != nil; got != tc.pinned || got == (l.pool.Idle() == 1) {
					t.Errorf("pinned %v, want %v; %d idle", got, tc.pinned, l.pool.Idle())
				}
			})
		})
	}
}

func TestPinRedialsAfterEngineClosesConnection(t *testing.T) {
	for _, tc := range []struct{ name, says string }{
		{"closed while idle", ""},
		{"closed after the answer", "Connection: close\r\n"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withEngine(t, Config{}, func(l *engineConn) {
				l.request()
				if l.n == 0 {
					l.say("HTTP/1.1 200 OK\r\n" + tc.says + "Content-Length: 1\r\n\r\n0")
					return
				}
				l.say("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n1")
				l.drain()
			}, func(l *poolWithEngine) {
				r := get()
				r.Header = http.Header{"Authorization": {"NTLM abc"}}
				pin := l.mustDo(r, 200, "0").Pinned
				r = get()
				r.Pin = pin
				synctest.Wait()
				if resp := l.mustDo(r, 200, "1"); resp.Pinned != pin || l.pool.Idle() != 0 {
					t.Error("the new connection does not belong to the Pin, want it pinned")
				}
				pin.Close()
			})
		})
	}
}

func TestPinnedConnectionServesOneRequestAtATime(t *testing.T) {
	withEngine(t, Config{}, func(l *engineConn) {
		l.request()
		l.say("HTTP/1.1 200 OK\r\n\r\n")
		l.drain()
	}, func(l *poolWithEngine) {
		r := get()
		r.Header = http.Header{"Authorization": {"NTLM abc"}}
		resp, err := l.pool.RoundTrip(l.Context(), r)
		testkit.OK(l, err)
		r.Pin = resp.Pinned
		_, _, err = l.do(r)
		wantIs(l.T, err, ErrPinBusy)
		resp.Pinned.Close() // This aborts the response.
		if _, err := io.ReadAll(resp.Body); err == nil {
			t.Error("reading the response after its Pin was closed succeeded, want an error")
		}
	})
}

func TestConnectionPinnedInAnotherPoolIsNotUsed(t *testing.T) {
	withEngine(t, Config{}, numbered, func(l *poolWithEngine) {
		other := NewPool(Config{Dial: func(context.Context) (net.Conn, error) { panic("not asked") }})
		r := get()
		r.Pin = newPin(&conn{pool: other})
		if resp := l.mustDo(r, 200, "0"); resp.Pinned != nil {
			t.Error("the response has a Pin, want another pool's to be ignored")
		}
	})
}

func post() *Request {
	return &Request{Method: "POST", Target: "/", Body: strings.NewReader("x"), ContentLength: 1}
}

// closingAfter simulates an engine that closes idle connections after a timeout.
func closingAfter(after time.Duration, fields string) func(*engineConn) {
	return func(l *engineConn) {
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
func TestPOSTAvoidsConnectionsNearEngineIdleTimeout(t *testing.T) {
	type step struct {
		rest time.Duration
		r    func() *Request
		conn string // the connection that the request must use
	}
	for _, tc := range []struct {
		name   string
		engine func(*engineConn)
		steps  []step
	}{
		{"nothing is known", closingAfter(time.Hour, ""),
			[]step{{0, get, "0"}, {900 * time.Millisecond, post, "0"}, {1500 * time.Millisecond, post, "1"}}},
		{"the engine announces its timeout", closingAfter(time.Hour, "Keep-Alive: timeout=5, max=100\r\n"),
			[]step{{0, get, "0"}, {3900 * time.Millisecond, post, "0"}, {4100 * time.Millisecond, post, "1"},
				{4900 * time.Millisecond, get, "1"}, {5 * time.Second, get, "2"}}},
		{"the engine announces a short timeout", closingAfter(time.Hour, "Keep-Alive: timeout=1\r\n"),
			[]step{{0, get, "0"}, {400 * time.Millisecond, post, "0"}, {600 * time.Millisecond, post, "1"}}},
		{"learned from earlier connections", closingAfter(time.Hour, ""),
			[]step{{0, get, "0"}, {30 * time.Second, get, "0"}, {28 * time.Second, post, "0"}, {30 * time.Second, post, "1"}}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withEngine(t, Config{}, tc.engine, func(l *poolWithEngine) {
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

// The pool learns how long the engine keeps idle connections open. If a connection later dies sooner than that, the pool discards what
// it has learned, because the engine may have been replaced.
func TestLearnedIdleTimeoutResetsAfterEarlyClose(t *testing.T) {
	p := NewPool(Config{})
	defer p.Close()
	for _, s := range []struct {
		idle  time.Duration
		alive bool
		want  time.Duration
	}{
		{10 * time.Second, true, 9 * time.Second}, {5 * time.Second, true, 9 * time.Second},
		{20 * time.Second, false, 9 * time.Second}, {6 * time.Second, false, time.Second},
	} {
		if p.learnIdleTimeout(s.idle, s.alive); p.maxIdleTime(&conn{}, false) != s.want {
			t.Errorf("after %s, alive %v: %s, want %s", s.idle, s.alive, p.maxIdleTime(&conn{}, false), s.want)
		}
	}
}
