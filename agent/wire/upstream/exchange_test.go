package upstream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport/memnet"
)

// stalled is a request body that returns its text and then blocks until it is stopped.
type stalled struct {
	text string
	gone chan struct{}
}

func newStalled(text string) *stalled { return &stalled{text: text, gone: make(chan struct{})} }

func (s *stalled) stop() { close(s.gone) }

func (s *stalled) Read(p []byte) (int, error) {
	if s.text != "" {
		n := copy(p, s.text)
		s.text = s.text[n:]
		return n, nil
	}
	<-s.gone
	return 0, os.ErrDeadlineExceeded
}

func TestEarlyErrorResponseStopsTheUpload(t *testing.T) {
	withEngine(t, Config{}, func(l *engineConn) {
		l.request()
		l.say("HTTP/1.1 413 Too Large\r\nContent-Length: 2\r\n\r\nno")
		l.drain()
	}, func(l *poolWithEngine) {
		body := newStalled("begin")
		began := time.Now()
		l.mustDo(&Request{Method: "POST", Target: "/", Body: body, ContentLength: 1 << 20, StopBody: body.stop}, 413, "no")
		if d := time.Since(began); d != 0 {
			t.Errorf("the request took %v, want it to end at once", d)
		}
		if l.pool.Idle() != 0 {
			t.Error("the connection is in the pool after a partial upload, want it closed")
		}
	})
}

// The engine responds while the request body is still being sent, or even before the body is first read. Whenever that happens, the
// goroutine that sends the body must end instead of waiting for more data.
func TestEarlyResponseNeverLeavesSenderBlocked(t *testing.T) {
	withEngine(t, Config{}, func(l *engineConn) {
		l.request()
		l.say("HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n")
		l.drain()
	}, func(l *poolWithEngine) {
		began := time.Now()
		for range 2000 {
			body := newStalled("")
			l.mustDo(&Request{Method: "POST", Target: "/", Body: body, ContentLength: 9, StopBody: body.stop}, 413, "")
		}
		if d := time.Since(began); d != 0 {
			t.Errorf("the requests took %v, want them to end at once", d)
		}
	})
}

// Sending stops as soon as the response headers show that the engine does not want the body.
func TestUploadStopsAtHeadersOfErrorResponse(t *testing.T) {
	for _, head := range []string{"413 Too Large\r\n", "200 OK\r\nConnection: close\r\n"} {
		withEngine(t, Config{}, func(l *engineConn) {
			_, _ = io.ReadFull(l.request().Body, make([]byte, len("begin")))
			l.say("HTTP/1.1 " + head + "Content-Length: 2\r\n\r\n")
			time.Sleep(10 * time.Second)
			l.say("no")
			l.drain()
		}, func(l *poolWithEngine) {
			body := newStalled("begin")
			r := &Request{Method: "POST", Target: "/", Body: body, ContentLength: 99, StopBody: body.stop}
			resp, err := l.pool.RoundTrip(l.Context(), r)
			testkit.OK(l, err)
			select {
			case <-body.gone:
			default:
				t.Error("StopBody was not called, want it called before RoundTrip returns")
			}
			if b, err := io.ReadAll(resp.Body); string(b) != "no" || err != nil {
				t.Errorf("the response body is %q, %v; want no", b, err)
			}
		})
	}
}

// A response may stall for as long as the request is still being sent, and for AnswerIdle after that.
func TestUploadProgressExtendsResponseTimeout(t *testing.T) {
	withEngine(t, Config{}, func(l *engineConn) {
		l.request()
		l.say("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
		l.drain()
	}, func(l *poolWithEngine) {
		pr, pw := io.Pipe()
		done := make(chan struct{})
		go func() {
			defer close(done)
			for range 6 {
				time.Sleep(10 * time.Second)
				if _, err := io.WriteString(pw, "x"); err != nil {
					return
				}
			}
		}()
		began := time.Now()
		_, _, err := l.do(&Request{
			Method: "POST", Target: "/", Body: pr, ContentLength: -1, StopBody: func() { pr.Close() }, AnswerIdle: 30 * time.Second,
		})
		if got := isErr[*TimeoutError](l.T, err); got.Phase != PhaseBody || time.Since(began) != 90*time.Second+slack {
			t.Errorf("the request failed with %v after %v, want a body timeout after %v", err, time.Since(began), 90*time.Second+slack)
		}
		<-done
	})
}

func TestStoppedUploadPreventsConnectionReuse(t *testing.T) {
	s := &sender{quit: make(chan struct{}), done: make(chan struct{}), sent: true}
	close(s.done)
	if !s.settle() {
		t.Error("settle after a complete body = false, want true")
	}
	close(s.quit)
	if s.settle() {
		t.Error("settle of a stopped sender = true, want false, because its write deadline has passed")
	}
}

func TestResponseStreamsWhileRequestIsSent(t *testing.T) {
	withEngine(t, Config{}, func(l *engineConn) {
		r := l.request()
		l.say("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
		b := make([]byte, 1)
		for {
			n, err := r.Body.Read(b)
			if n > 0 {
				l.say("1\r\n" + string(b) + "\r\n")
			}
			if err != nil {
				break
			}
		}
		l.say("0\r\n\r\n")
		l.drain()
	}, func(l *poolWithEngine) {
		pr, pw := io.Pipe()
		resp, err := l.pool.RoundTrip(l.Context(), &Request{Method: "POST", Target: "/", Body: pr, ContentLength: -1})
		testkit.OK(l, err)
		defer resp.Body.Close()
		for _, want := range "echo" {
			fmt.Fprintf(pw, "%c", want)
			b := make([]byte, 1)
			if _, err := io.ReadFull(resp.Body, b); err != nil || b[0] != byte(want) {
				l.Fatalf("got %q, %v; want %c", b, err, want)
			}
		}
		pw.Close()
		if _, err := resp.Body.Read(make([]byte, 1)); err != io.EOF {
			l.Fatalf("Read at the end = %v, want io.EOF", err)
		}
		if l.pool.Idle() != 1 {
			t.Errorf("Idle = %d, want the connection kept", l.pool.Idle())
		}
	})
}

func TestBodyWaitsFor100ContinueOrTimeout(t *testing.T) {
	for _, tc := range []struct {
		name, before, answer string
		wait                 time.Duration
		status               int
		kept, read           bool
	}{
		{name: "engine says 100", before: "HTTP/1.1 100 Continue\r\nA: b\r\n\r\n", answer: ok2, status: 200, kept: true, read: true},
		{name: "engine says nothing", answer: ok2, wait: continueWait, status: 200, kept: true, read: true},
		{name: "engine refuses", before: "HTTP/1.1 417 No\r\nContent-Length: 2\r\n\r\nok", status: 417},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withEngine(t, Config{}, func(l *engineConn) {
				r := l.request()
				synctest.Wait()
				if l.br.Buffered() > 0 {
					t.Error("the body was sent before 100, want it held back")
				}
				l.say(tc.before)
				if tc.answer != "" {
					_, _ = io.Copy(io.Discard, r.Body)
					l.say(tc.answer)
				}
				l.drain()
			}, func(l *poolWithEngine) {
				body := strings.NewReader("body")
				var seen []string
				began := time.Now()
				l.mustDo(&Request{Method: "POST", Target: "/", Header: http.Header{"Expect": {"100-Continue"}},
					Body: body, ContentLength: 4,
					On1xx: func(status int, h http.Header) { seen = append(seen, fmt.Sprint(status, h.Get("A"))) }}, tc.status, "ok")
				if d := time.Since(began); d != tc.wait {
					t.Errorf("took %v, want %v", d, tc.wait)
				}
				if read := body.Len() == 0; read != tc.read {
					t.Errorf("body read: %v, want %v", read, tc.read)
				}
				if kept := l.pool.Idle() == 1; kept != tc.kept {
					t.Errorf("connection kept: %v, want %v", kept, tc.kept)
				}
				if tc.name == "engine says 100" && len(seen) != 1 || tc.name != "engine says 100" && len(seen) != 0 {
					t.Errorf("On1xx got %v, want only a 100 that the engine has sent", seen)
				}
			})
		})
	}
}

func TestInterimResponsesReachTheCallback(t *testing.T) {
	const interim = "HTTP/1.1 103 Early Hints\r\nLink: a\r\nConnection: x\r\nX: 1\r\n\r\nHTTP/1.1 102 P\r\n\r\n"
	withEngine(t, Config{}, answering(interim+ok2), func(l *poolWithEngine) {
		var got []any
		r := get()
		r.On1xx = func(status int, h http.Header) { got = append(got, status, h) }
		l.mustDo(r, 200, "ok")
		if d := cmp.Diff([]any{103, http.Header{"Link": {"a"}}, 102, http.Header{}}, got); d != "" {
			t.Errorf("calls of On1xx (-want +got):\n%s", d)
		}
	})
}

func TestTimeoutsNameThePhaseThatStalled(t *testing.T) {
	for _, tc := range []struct {
		name  string
		serve func(*engineConn)
		r     func() *Request
		phase Phase
		after time.Duration
	}{
		{"head", func(l *engineConn) { l.drain() }, get, PhaseHead, 300 * time.Second},
		{"half a head", func(l *engineConn) { l.request(); l.say("HTTP/1.1 200 OK\r\n"); l.drain() }, get, PhaseHead, 300 * time.Second},
		{"head of this request", func(l *engineConn) { l.drain() }, func() *Request { r := get(); r.HeadTimeout = 5 * time.Second; return r },
			PhaseHead, 5 * time.Second},
		{"body", func(l *engineConn) { l.request(); l.say("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc"); l.drain() },
			func() *Request { r := get(); r.AnswerIdle = 40 * time.Second; return r }, PhaseBody, 40 * time.Second},
		{"body of this request", func(l *engineConn) { l.request(); l.say("HTTP/1.1 200 OK\r\n\r\nabc"); l.drain() },
			func() *Request { r := get(); r.AnswerIdle = 3 * time.Second; return r }, PhaseBody, 3 * time.Second},
		{"engine does not read", func(l *engineConn) { time.Sleep(time.Hour) },
			func() *Request {
				return &Request{Method: "POST", Target: "/", Body: zeros{}, ContentLength: 8 << 20}
			}, PhaseSend, 300 * time.Second},
		{"client does not send", func(l *engineConn) { l.drain() }, func() *Request {
			s := newStalled("abc")
			return &Request{Method: "POST", Target: "/", Body: s, StopBody: s.stop, ContentLength: 8}
		}, PhaseSend, 30 * time.Second},
		{"client sends nothing at all", func(l *engineConn) { l.drain() }, func() *Request {
			s := newStalled("")
			return &Request{Method: "POST", Target: "/", Body: s, StopBody: s.stop, ContentLength: 8}
		}, PhaseSend, 30 * time.Second},
		{"head after a body", func(l *engineConn) { l.drain() }, func() *Request {
			return &Request{Method: "POST", Target: "/", Body: strings.NewReader("x"), ContentLength: 1}
		}, PhaseHead, 300 * time.Second},
		{"no header timeout, but a body timeout", func(l *engineConn) { l.request(); time.Sleep(time.Hour); l.say("HTTP/1.1 200 OK\r\n\r\n"); l.drain() },
			func() *Request { r := get(); r.HeadTimeout, r.AnswerIdle = -1, 30*time.Second; return r },
			PhaseBody, time.Hour + 30*time.Second},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withEngine(t, Config{}, tc.serve, func(l *poolWithEngine) {
				began := time.Now()
				_, _, err := l.do(tc.r())
				if got := isErr[*TimeoutError](l.T, err); got.Phase != tc.phase {
					t.Errorf("phase %s, want %s", got.Phase, tc.phase)
				}
				wantIs(l.T, err, os.ErrDeadlineExceeded)
				if d := time.Since(began); d < tc.after || d > tc.after+slack {
					t.Errorf("after %v, want %v and at most %v more", d, tc.after, slack)
				}
			})
		})
	}
}

// Engine and client have separate timeouts: here the engine may stall for an hour when reading or responding, while the body's
// source gets 30 seconds.
func TestBodyTimeoutDoesNotApplyToSlowEngine(t *testing.T) {
	withEngine(t, Config{HeadTimeout: 2 * time.Hour}, func(l *engineConn) {
		time.Sleep(time.Hour)
		b, err := io.ReadAll(l.request().Body)
		if len(b) != 8<<20 || err != nil {
			t.Errorf("the engine read %d bytes, %v; want 8 MiB", len(b), err)
		}
		l.say("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n")
		time.Sleep(time.Hour)
		l.say("ok")
		l.drain()
	}, func(l *poolWithEngine) {
		l.mustDo(&Request{Method: "POST", Target: "/", Body: zeros{}, ContentLength: 8 << 20}, 200, "ok")
	})
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { return len(p), nil }

func TestSlowButSteadyBodiesDoNotTimeOut(t *testing.T) {
	withEngine(t, Config{}, func(l *engineConn) {
		r := l.request()
		b, err := io.ReadAll(r.Body)
		if len(b) != 20 || err != nil {
			t.Errorf("the engine read %d bytes, %v; want 20", len(b), err)
		}
		l.say("HTTP/1.1 200 OK\r\nContent-Length: 20\r\n\r\n")
		for range 20 {
			time.Sleep(29 * time.Second)
			l.say("x")
		}
		l.drain()
	}, func(l *poolWithEngine) {
		pr, pw := io.Pipe()
		go func() {
			for range 20 {
				time.Sleep(29 * time.Second)
				_, _ = io.WriteString(pw, "x")
			}
		}()
		l.mustDo(&Request{Method: "POST", Target: "/", Body: pr, ContentLength: 20}, 200, strings.Repeat("x", 20))
	})
}

func TestCancellationClosesEngineConnectionAtOnce(t *testing.T) {
	errGone := errors.New("client is gone")
	for _, tc := range []struct {
		name, answer string
	}{
		{"before the answer", ""},
		{"within the head", "HTTP/1.1 200"},
		{"within the body", "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var closedAt time.Duration
			withEngine(t, Config{}, func(l *engineConn) {
				began := time.Now()
				l.request()
				l.say(tc.answer)
				l.drain()
				closedAt = time.Since(began)
			}, func(l *poolWithEngine) {
				ctx, cancel := context.WithCancelCause(l.Context())
				time.AfterFunc(10*time.Second, func() { cancel(errGone) })
				resp, err := l.pool.RoundTrip(ctx, get())
				if err == nil {
					_, err = io.ReadAll(resp.Body)
					resp.Body.Close()
				}
				wantIs(l.T, err, errGone)
			})
			if closedAt != 10*time.Second {
				t.Errorf("the engine saw the end after %v, want 10s", closedAt)
			}
		})
	}
}

func TestAlreadyCanceledRequestIsNotSent(t *testing.T) {
	var received atomic.Int64
	count := func(l *engineConn) {
		for l.request() != nil {
			received.Add(1)
			l.say(ok2)
		}
	}
	withEngine(t, Config{}, count, func(l *poolWithEngine) {
		ctx, cancel := context.WithCancel(l.Context())
		cancel()

		// The second round finds an idle connection, so no dial can notice the cancellation.
		for sent := range int64(2) {
			_, err := l.pool.RoundTrip(ctx, get())
			isErr[*NotSentError](l.T, err)
			wantIs(l.T, err, context.Canceled)
			synctest.Wait()
			if got := received.Load(); got != sent {
				l.Errorf("the engine has received %d requests, want %d", got, sent)
			}

			_, _, err = l.do(get())
			testkit.OK(l.T, err)
		}
	})
}

func TestDialErrorsDistinguishRefusalFromTimeout(t *testing.T) {
	for _, tc := range []struct {
		name    string
		dial    func(context.Context) (net.Conn, error)
		refused bool
		limit   bool
	}{
		{name: "refused", dial: func(ctx context.Context) (net.Conn, error) {
			return memnet.New().Host("a", "10.0.0.9").DialContext(ctx, "tcp", "10.0.0.9:1")
		}, refused: true},
		{name: "no answer", dial: func(ctx context.Context) (net.Conn, error) { <-ctx.Done(); return nil, ctx.Err() }, limit: true},
		{name: "timed out by the kernel", dial: func(context.Context) (net.Conn, error) { return nil, syscall.ETIMEDOUT }, limit: true},
		{name: "other", dial: func(context.Context) (net.Conn, error) { return nil, errors.New("no") }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withEngine(t, Config{Dial: tc.dial}, answering(ok2), func(l *poolWithEngine) {
				_, _, err := l.do(&Request{Method: "POST", Target: "/", Body: zeros{}, ContentLength: 1})
				isErr[*NotSentError](l.T, err)
				if got := Refused(err); got != tc.refused {
					t.Errorf("refused: %v, want %v (%v)", got, tc.refused, err)
				}
				var limit *TimeoutError
				if got := errors.As(err, &limit); got != tc.limit || got && limit.Phase != PhaseDial {
					t.Errorf("timeout %v, want %v", err, tc.limit)
				}
			})
		})
	}
}

// dyingOnReuse responds to the first request on a connection and closes it during the second.
func dyingOnReuse(l *engineConn) {
	if l.request() != nil {
		l.say(ok2)
	}
	if l.n == 0 {
		if r := l.request(); r != nil && r.Header.Get("Expect") == "" {
			_, _ = io.Copy(io.Discard, r.Body)
		}
		return // Close without a response.
	}
	l.drain()
}

func TestOnlyRepeatableRequestsAreRetriedAfterStaleConnection(t *testing.T) {
	for _, tc := range []struct {
		name  string
		r     *Request
		again bool
	}{
		{"get", get(), true},
		{"post", &Request{Method: "POST", Target: "/"}, false},
		{"put with content", &Request{Method: "PUT", Target: "/", Content: []byte("x")}, true},
		{"delete, once", &Request{Method: "DELETE", Target: "/", Once: true}, false},
		{"put whose body has gone", &Request{Method: "PUT", Target: "/", Body: strings.NewReader("x"), ContentLength: 1}, false},
		{"put whose body waits", &Request{Method: "PUT", Target: "/", Header: http.Header{"Expect": {"100-continue"}},
			Body: strings.NewReader("x"), ContentLength: 1}, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withEngine(t, Config{}, dyingOnReuse, func(l *poolWithEngine) {
				l.mustDo(get(), 200, "ok")
				if tc.again {
					l.mustDo(tc.r, 200, "ok")
					if l.dials.Load() != 2 {
						t.Errorf("%d dials, want 2", l.dials.Load())
					}
					return
				}
				_, _, err := l.do(tc.r)
				wantIs(l.T, err, ErrNoAnswer)
				if l.dials.Load() != 1 {
					t.Errorf("%d dials, want 1", l.dials.Load())
				}
			})
		})
	}
}

func TestRequestThatFailsOnNewConnectionIsNotRetried(t *testing.T) {
	withEngine(t, Config{}, func(l *engineConn) { l.request() }, func(l *poolWithEngine) {
		_, _, err := l.do(get())
		wantIs(l.T, err, ErrNoAnswer)
		if l.dials.Load() != 1 {
			t.Errorf("%d dials, want 1", l.dials.Load())
		}
	})
}

func TestPartialResponseIsNotRetried(t *testing.T) {
	withEngine(t, Config{}, func(l *engineConn) {
		l.request()
		l.say(ok2)
		l.request()
		l.say("HTTP/1.1")
	}, func(l *poolWithEngine) {
		l.mustDo(get(), 200, "ok")
		_, _, err := l.do(get())
		wantIs(l.T, err, io.ErrUnexpectedEOF)
		if l.dials.Load() != 1 {
			t.Errorf("%d dials, want 1", l.dials.Load())
		}
	})
}

func TestTruncatedBodyIsUnexpectedEOF(t *testing.T) {
	for _, answer := range []string{
		"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc",
		"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc",
		"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n",
		"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n",
	} {
		withEngine(t, Config{}, speaking(answer), func(l *poolWithEngine) {
			resp, err := l.pool.RoundTrip(l.Context(), get())
			testkit.OK(l, err)
			b, err := io.ReadAll(resp.Body)
			wantIs(l.T, err, io.ErrUnexpectedEOF)
			if string(b) != "abc" {
				t.Errorf("body %q before the cut, want abc", b)
			}
			if _, again := resp.Body.Read(b); again == nil || again == io.EOF {
				t.Errorf("the second Read of a truncated body = %v, want an error other than io.EOF", again)
			}
		})
	}
}

func TestFailingRequestBodyIsBlamedOnClient(t *testing.T) {
	errClient := errors.New("client went away")
	for _, tc := range []struct {
		name   string
		body   io.Reader
		length int64
		cause  error
	}{
		{"fails", io.MultiReader(strings.NewReader("abc"), failing{errClient}), 8, errClient},
		{"fails in chunks", io.MultiReader(strings.NewReader("abc"), failing{errClient}), -1, errClient},
		{"is short", strings.NewReader("abc"), 8, errBodyShort},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withEngine(t, Config{}, func(l *engineConn) {
				if _, err := io.ReadAll(l.request().Body); err == nil {
					t.Error("the engine read the body without an error, want it truncated")
				}
			}, func(l *poolWithEngine) {
				_, _, err := l.do(&Request{Method: "PUT", Target: "/", Body: tc.body, ContentLength: tc.length})
				isErr[*BodyError](l.T, err)
				wantIs(l.T, err, tc.cause)
			})
		})
	}
}

type failing struct{ err error }

func (f failing) Read([]byte) (int, error) { return 0, f.err }

// If an engine responds and closes while the body is being sent, the write fails but the response is still returned.
func TestResponseIsReturnedDespiteFailedUpload(t *testing.T) {
	withEngine(t, Config{}, func(l *engineConn) {
		l.request()
		l.say("HTTP/1.1 413 Too Large\r\nContent-Length: 2\r\nConnection: close\r\n\r\nno")
	}, func(l *poolWithEngine) {
		l.mustDo(&Request{Method: "POST", Target: "/", Body: zeros{}, ContentLength: 8 << 20}, 413, "no")
	})
}

func TestClosingUnreadBodyDropsTheConnection(t *testing.T) {
	withEngine(t, Config{}, func(l *engineConn) {
		l.request()
		l.say("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc")
		l.drain()
	}, func(l *poolWithEngine) {
		resp, err := l.pool.RoundTrip(l.Context(), get())
		testkit.OK(l, err)
		resp.Body.Close()
		resp.Body.Close()
		if _, err := resp.Body.Read(make([]byte, 1)); err == nil || err == io.EOF {
			t.Errorf("Read after Close = %v, want an error other than io.EOF", err)
		}
		if l.pool.Idle() != 0 {
			t.Error("the connection is in the pool, want it closed")
		}
	})
}

func TestOnlyValidWebSocketUpgradeHandsOverConnection(t *testing.T) {
	const head = "HTTP/1.1 101 Switching Protocols\r\n"
	for _, tc := range []struct {
		name, answer string
		bad          bool
	}{
		{"websocket", head + "Connection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\nSec-WebSocket-Accept: x\r\n\r\nearly", false},
		{"other protocol", head + "Connection: Upgrade\r\nUpgrade: h2c\r\n\r\n", true},
		{"two protocols", head + "Connection: Upgrade\r\nUpgrade: websocket\r\nUpgrade: websocket\r\n\r\n", true},
		{"without connection", head + "Upgrade: websocket\r\n\r\n", true},
		{"http 1.0", "HTTP/1.0 101 S\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n", true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withEngine(t, Config{}, func(l *engineConn) {
				r := l.request()
				if r.Header.Get("Connection") != "Upgrade" || r.Header.Get("Upgrade") != "websocket" {
					t.Errorf("the request has the headers %v, want an upgrade to websocket", r.Header)
				}
				l.say(tc.answer)
				time.Sleep(time.Hour)
				l.say("late")
				l.drain()
			}, func(l *poolWithEngine) {
				ctx, cancel := context.WithCancel(l.Context())
				r := get()
				r.Upgrade = true
				resp, err := l.pool.RoundTrip(ctx, r)
				cancel() // After an upgrade the caller owns the connection, so canceling the context must not close it.
				if tc.bad {
					isErr[*BadAnswerError](l.T, err)
					return
				}
				testkit.OK(l, err)
				if resp.Status != 101 || string(resp.Buffered) != "early" || resp.Header.Get("Sec-Websocket-Accept") != "x" {
					t.Errorf("response %d with %q buffered and headers %v, want 101, early and Sec-WebSocket-Accept",
						resp.Status, resp.Buffered, resp.Header)
				}
				b := make([]byte, 4)
				if _, err := io.ReadFull(resp.Conn, b); err != nil || string(b) != "late" {
					t.Errorf("Read an hour later = %q, %v; want late", b, err)
				}
				resp.Conn.Close()
			})
		})
	}
}

func TestDeclinedUpgradeKeepsConnectionInPool(t *testing.T) {
	withEngine(t, Config{}, answering("HTTP/1.1 403 No\r\nContent-Length: 2\r\n\r\nno"), func(l *poolWithEngine) {
		r := get()
		r.Upgrade = true
		if resp := l.mustDo(r, 403, "no"); resp.Conn != nil || l.pool.Idle() != 1 {
			t.Errorf("after a declined upgrade: Conn = %v and Idle = %d, want nil and 1", resp.Conn, l.pool.Idle())
		}
	})
}
