package engine

import (
	"context"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

const fakeAddr = "127.0.0.1:3838"

// fakeEngine is an engine on an in-memory host that can be stopped and started.
type fakeEngine struct {
	t    *testing.T
	host *memnet.Host
	net  *memnet.Net
	srv  *http.Server
}

func newFakeEngine(t *testing.T) *fakeEngine {
	n := memnet.New()
	return &fakeEngine{t: t, net: n, host: n.Host("node", "10.0.0.1")}
}

func (f *fakeEngine) listen() net.Listener {
	f.t.Helper()
	ln, err := f.host.Listen(context.Background(), "tcp", fakeAddr)
	testkit.OK(f.t, err)
	return ln
}

func (f *fakeEngine) serve(h http.Handler) {
	ln := f.listen()
	f.srv = &http.Server{Handler: h}
	go func() { _ = f.srv.Serve(ln) }()
	synctest.Wait()
}

func (f *fakeEngine) stop() {
	if f.srv != nil {
		_ = f.srv.Close()
		f.srv = nil
	}
}

// raw accepts connections and hands each to fn.
func (f *fakeEngine) raw(fn func(net.Conn)) (stop func()) {
	ln := f.listen()
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			go fn(c)
		}
	}()
	return func() { _ = ln.Close() }
}

func (f *fakeEngine) engine(change func(*Config)) *Engine {
	f.t.Helper()
	cfg, err := ParseFlag("fake=http://" + fakeAddr)
	testkit.OK(f.t, err)
	if change != nil {
		change(&cfg)
	}
	e, err := New(cfg, Options{Dial: f.host.DialContext})
	testkit.OK(f.t, err)
	return e
}

// run runs e until the test calls the returned function.
func run(t *testing.T, e *Engine) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- e.Run(ctx) }()
	return func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run = %v, want no error", err)
		}
	}
}

func wantHealth(t *testing.T, e *Engine, want peer.Health) {
	t.Helper()
	synctest.Wait()
	if s := e.Status(); s.Health != want {
		t.Errorf("after %v the engine is %s (%s), want %s", time.Since(start), s.Health, s.Err, want)
	}
}

// start is the initial time of every synctest bubble.
var start = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

func status(code int) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(code) })
}
