//go:build linux

package placement

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/coder/websocket"
)

// engine is an application server that sleeps instead of computing. Every response holds the engine's address.
type engine struct {
	address string
	server  *http.Server
	began   time.Time
	late    *durations

	mu                 sync.Mutex
	queue              queue
	reportAt, reported time.Duration // when load was last called, and the result of queue.worked at that time
}

// startEngine serves on a free port of host until e.server is closed. It adds the delays of its timers to late.
func startEngine(ctx context.Context, host string, speed float64, workers int, reports bool, late *durations) (*engine, error) {
	ln, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return nil, fmt.Errorf("start an engine: %w", err)
	}
	e := &engine{
		address: ln.Addr().String(), began: time.Now(), late: late,
		queue: queue{speed: speed, freeAt: make([]time.Duration, workers)},
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", e.page)
	mux.HandleFunc("GET /socket", e.socket)
	if reports {
		mux.HandleFunc("GET /.well-known/usher/load", e.load)
	}
	e.server = &http.Server{Handler: mux, ReadHeaderTimeout: responseTimeout}
	go e.server.Serve(ln)
	return e, nil
}

// work returns when a request of the given cost has passed the queue. Health probes name no cost, so they only wait.
func (e *engine) work(cost string) {
	d, _ := time.ParseDuration(cost)
	e.mu.Lock()
	now := time.Since(e.began)
	ends := e.queue.add(now, d)
	e.mu.Unlock()
	if ends > now {
		time.Sleep(ends - time.Since(e.began))
		e.late.add(time.Since(e.began) - ends)
	}
}

func (e *engine) page(w http.ResponseWriter, r *http.Request) {
	e.work(r.URL.RawQuery)
	io.WriteString(w, e.address)
}

func (e *engine) socket(w http.ResponseWriter, r *http.Request) {
	c, err := websocket.Accept(w, r, nil)
	if err != nil {
		return // the simulated user sees the failed handshake and reports it
	}
	defer c.CloseNow()
	for err == nil {
		var cost []byte
		if _, cost, err = c.Read(r.Context()); err == nil {
			e.work(string(cost))
			err = c.Write(r.Context(), websocket.MessageText, []byte(e.address))
		}
	}
}

// load responds with the engine's load in thousandths of a normal engine's capacity. The load is the capacity that requests have used
// since the previous call, plus the capacity that a slow engine lacks, as if a reload were using it.
func (e *engine) load(w http.ResponseWriter, _ *http.Request) {
	e.mu.Lock()
	now := time.Since(e.began)
	worked := e.queue.worked(now)
	busy := float64(worked-e.reported) / float64(max(1, now-e.reportAt))
	permille := 1000 * (1 - e.queue.speed + e.queue.speed*busy)
	e.reportAt, e.reported = now, worked
	e.mu.Unlock()
	w.Header().Set("Content-Type", "application/json")
	fmt.Fprintf(w, `{"version": 1, "load_permille": %.0f}`, permille)
}
