package h2

import (
	"context"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// Exchange is the handler that serves a Conn.
type Exchange interface {
	// Gone is called when the client cancels its request. It may be called at any time and must not block.
	Gone()
}

// Config configures a Server. Start is required.
type Config struct {
	// Start must serve the Conn in another goroutine until the Conn is closed. It returns nil if it has closed the Conn instead.
	Start func(*Conn) Exchange
	// TakenBack is called for each request that the client cancels before the response is complete, or whose response it does not
	// read in time. It may close the connection.
	TakenBack func(net.Conn)
	// Delay, if set, returns how long to delay the next request on a connection.
	Delay func(net.Conn) time.Duration
	// OverHTTP1, if set, reports whether a response needs a dedicated connection. The client is then told to retry over HTTP/1.1.
	OverHTTP1 func(*http1.Response) bool

	MaxHead int           // header bytes that are kept; the HTTP/1.1 server must reject larger requests
	Idle    time.Duration // how long a connection may go without a request; 0 means 75 s
	Now     func() time.Time
	Log     zerolog.Logger
}

// Server serves HTTP/2 connections. Its methods are safe for concurrent use.
type Server struct {
	cfg Config

	mu      sync.Mutex
	clients map[*client]struct{}
	closed  bool
	stop    chan struct{} // stops sweepLoop; nil until that starts
	running sync.WaitGroup
}

// New returns a server without clients.
func New(cfg Config) *Server {
	if cfg.Idle == 0 {
		cfg.Idle = 75 * time.Second
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.TakenBack == nil {
		cfg.TakenBack = func(net.Conn) {}
	}
	return &Server{cfg: cfg, clients: map[*client]struct{}{}}
}

// Serve starts serving a connection that has negotiated HTTP/2, and returns at once. It takes ownership of nc.
func (s *Server) Serve(nc net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		_ = nc.Close()
		return
	}
	c := newClient(s, nc)
	s.clients[c] = struct{}{}
	if s.stop == nil {
		s.stop = make(chan struct{})
		s.running.Go(s.sweepLoop)
	}
	s.running.Go(c.run)
}

// GoAway tells all clients to use a new connection for further requests. Requests in progress are completed.
func (s *Server) GoAway() {
	for _, c := range s.all() {
		c.goAway()
	}
}

// AwaitReading waits until every client has received all written data or has had enough time to do so, or until ctx is canceled.
// Call it after the last response and before Close.
func (s *Server) AwaitReading(ctx context.Context) {
	var reading []*client
	for _, c := range s.all() {
		if c.backlog.left(s.cfg.Now()) > 0 {
			reading = append(reading, c)
			s.spawn(func() { c.sendControl(c.backlog.appendLastPing(nil)) })
		}
	}
	for _, c := range reading {
		select {
		case <-c.backlog.taken:
		case <-time.After(c.backlog.left(s.cfg.Now())):
		case <-ctx.Done():
			return
		}
	}
}

// Close closes all connections immediately.
func (s *Server) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return
	}
	if s.stop != nil {
		close(s.stop)
	}
	s.closed = true
	for c := range s.clients {
		s.running.Go(c.cut)
	}
}

// spawn runs do in a new goroutine, so that one slow client cannot delay the others.
func (s *Server) spawn(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.running.Go(do)
	}
}

// Wait returns when all goroutines have ended, after Close.
func (s *Server) Wait() { s.running.Wait() }

func (s *Server) all() []*client {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.clients))
}

func (s *Server) forget(c *client) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.clients, c)
}

// sweepEvery is the interval between checks of all connections.
const sweepEvery = time.Second

func (s *Server) sweepLoop() {
	for {
		select {
		case <-s.stop:
			return
		case <-cadence.Next(sweepEvery):
			now := s.cfg.Now()
			for _, c := range s.all() {
				c.sweep(now)
			}
		}
	}
}
