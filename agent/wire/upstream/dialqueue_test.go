package upstream

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// openings counts connections that are being opened, each of which takes a second.
type openings struct{ now, most, all atomic.Int64 }

func (o *openings) dial(l *poolWithEngine) func(context.Context) (net.Conn, error) {
	return func(ctx context.Context) (net.Conn, error) {
		o.all.Add(1)
		if n := o.now.Add(1); n > o.most.Load() {
			o.most.Store(n)
		}
		defer o.now.Add(-1)
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		return l.door.DialContext(ctx, "tcp", "10.0.0.2:80")
	}
}

// withDialLimit runs fn with a pool that allows two concurrent dials.
func withDialLimit(t *testing.T, fn func(l *poolWithEngine, o *openings)) {
	t.Helper()
	var l *poolWithEngine
	o := new(openings)
	cfg := Config{MaxDials: func() int { return 2 }, Dial: func(ctx context.Context) (net.Conn, error) { return o.dial(l)(ctx) }}
	withEngine(t, cfg, numbered, func(own *poolWithEngine) {
		l = own
		fn(l, o)
	})
}

// all sends n requests at once and returns how they ended.
func (l *poolWithEngine) all(ctx context.Context, n int) (errs []error) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for range n {
		wg.Go(func() {
			resp, err := l.pool.RoundTrip(ctx, get())
			if err == nil {
				_, err = io.Copy(io.Discard, resp.Body)
			}
			mu.Lock()
			errs = append(errs, err)
			mu.Unlock()
		})
	}
	wg.Wait()
	return errs
}

func TestBurstOfRequestsOpensFewConnections(t *testing.T) {
	withDialLimit(t, func(l *poolWithEngine, o *openings) {
		began := time.Now()
		for _, err := range l.all(l.Context(), 100) {
			if err != nil {
				t.Error(err)
			}
		}
		if o.most.Load() > 2 || o.all.Load() > 4 || time.Since(began) > 3*time.Second {
			t.Errorf("%d connections were opened, %d at a time, in %s, want at most 4, 2 at a time, in 3s",
				o.all.Load(), o.most.Load(), time.Since(began))
		}
		if n := l.pool.Idle(); n == 0 || n > 4 {
			t.Errorf("Idle = %d, want 1 to 4", n)
		}
	})
}

// WebSockets never return their connections to the pool, so the last one of a burst waits for the handshakes of all the others.
func TestQueuedRequestsDoNotTimeOutWhileDialQueueAdvances(t *testing.T) {
	withDialLimit(t, func(l *poolWithEngine, _ *openings) {
		var wg sync.WaitGroup
		for range 40 {
			wg.Go(func() {
				resp, err := l.pool.RoundTrip(l.Context(), get())
				if err != nil {
					l.Errorf("a queued RoundTrip = %v, want nil", err)
					return
				}
				time.Sleep(time.Minute) // Keep the connection busy, so that no queued request can reuse it.
				resp.Body.Close()
			})
		}
		wg.Wait()
	})
}

func TestCanceledRequestLeavesTheDialQueue(t *testing.T) {
	withDialLimit(t, func(l *poolWithEngine, o *openings) {
		ctx, cancel := context.WithCancel(l.Context())
		go func() { time.Sleep(500 * time.Millisecond); cancel() }()
		for _, err := range l.all(ctx, 10) {
			if !errors.Is(err, context.Canceled) {
				t.Errorf("RoundTrip = %v, want context.Canceled", err)
			}
		}
		for _, err := range l.all(l.Context(), 10) {
			if err != nil {
				t.Error(err)
			}
		}
		if n := l.pool.dialQueue.dialing; n != 0 || len(l.pool.dialQueue.waiting) != 0 {
			t.Errorf("%d dials are in progress and %d queued, want none", n, len(l.pool.dialQueue.waiting))
		}
	})
}

func TestQueuedRequestsFailAtOnceOnCutSilentOrCloseAll(t *testing.T) {
	withDialLimit(t, func(l *poolWithEngine, _ *openings) {
		began := time.Now()
		time.AfterFunc(100*time.Millisecond, func() { l.pool.CutSilent(Outage{}) })
		for _, err := range l.all(l.Context(), 10) {
			isErr[*NotSentError](t, err)
		}
		if took := time.Since(began); took > 150*time.Millisecond {
			t.Errorf("the requests failed after %s, want right after CutSilent at 100ms", took)
		}
		began = time.Now()
		time.AfterFunc(100*time.Millisecond, func() { _ = l.pool.CloseAll() })
		for _, err := range l.all(l.Context(), 10) {
			isErr[*NotSentError](t, err)
		}
		if took := time.Since(began); took > 150*time.Millisecond {
			t.Errorf("the requests failed after %s, want right after CloseAll at 100ms", took)
		}
	})
}

// closing is a connection that calls a function just before it is closed.
type closing struct {
	net.Conn
	told func()
}

func (c closing) Close() error {
	c.told()
	return c.Conn.Close()
}

// A destination may start to respond while CutSilent is closing its connections one by one. A response that has begun must
// continue.
func TestResponseThatBeginsDuringAbortContinues(t *testing.T) {
	var l *poolWithEngine
	var once sync.Once
	var answer, begun chan struct{}
	cfg := Config{Dial: func(ctx context.Context) (net.Conn, error) {
		nc, err := l.door.DialContext(ctx, "tcp", "10.0.0.2:80")
		return closing{nc, func() { once.Do(func() { close(answer); <-begun }) }}, err
	}}
	serve := func(link *engineConn) {
		link.request()
		<-answer
		link.say("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n")
		time.Sleep(time.Second)
		link.say("body")
	}
	withEngine(t, cfg, serve, func(own *poolWithEngine) {
		l, answer, begun = own, make(chan struct{}), make(chan struct{})
		time.AfterFunc(time.Second, func() { l.pool.CutSilent(Outage{}) })
		ended := make(chan error, 2)
		for range cap(ended) {
			go func() {
				resp, err := l.pool.RoundTrip(l.Context(), get())
				if err == nil {
					close(begun)
					if _, err = io.Copy(io.Discard, resp.Body); err != nil {
						t.Errorf("reading a response that had begun = %v, want nil", err)
					}
				}
				ended <- err
			}()
		}
		if a, b := <-ended, <-ended; !errors.Is(errors.Join(a, b), ErrCut) || a != nil && b != nil {
			t.Errorf("the two RoundTrips = %v, %v; want one ErrCut and one nil", a, b)
		}
	})
}

func TestStalledDialQueueTimesOut(t *testing.T) {
	cfg := Config{MaxDials: func() int { return 1 }, DialTimeout: 2 * time.Second, Dial: func(ctx context.Context) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}}
	withEngine(t, cfg, numbered, func(l *poolWithEngine) {
		began := time.Now()
		for _, err := range l.all(l.Context(), 5) {
			if e := isErr[*TimeoutError](t, err); e != nil && e.Phase != PhaseDial {
				t.Errorf("RoundTrip = %v, want a timeout in the dial phase", err)
			}
		}
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("the requests failed after %s, want at most 5s", took)
		}
	})
}
