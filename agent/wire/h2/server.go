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

// Exchange is what serves a Conn.
type Exchange interface {
	// Gone says that the client has taken its request back. It may be called at any time and must not block.
	Gone()
}

// Config is what a Server works with. Start is required.
type Config struct {
	// Start has a Conn served, in a goroutine of its own, until that is closed. nil: it is not, and was closed.
	Start func(*Conn) Exchange
	// TakenBack is told of each request that its client took back before it was answered, or whose answer it did not take.
	// It may close the connection.
	TakenBack func(net.Conn)
	// Delay is for how long the next request of a connection has to wait. nil: none does.
	Delay func(net.Conn) time.Duration
	// OverHTTP1 reports whether an answer makes sense on a connection of its own only. nil: none does.
	OverHTTP1 func(*http1.Response) bool

	MaxHead int           // bytes of a head that are kept; who serves the Conn refuses longer ones
	Idle    time.Duration // without a request; 0: 75 s
	Now     func() time.Time
	Log     zerolog.Logger
}

// Server speaks HTTP/2 with clients. Its methods are safe for concurrent use.
type Server struct {
	cfg Config

	mu      sync.Mutex
	clients map[*client]struct{}
	closed  bool
	stop    chan struct{} // ends the sweep; nil while there is none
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

// Serve speaks with a client whose connection has agreed on HTTP/2, and returns at once. It closes nc.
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

// GoAway tells all clients to take another connection for what they ask next. Requests under way are finished.
func (s *Server) GoAway() {
	for _, c := range s.all() {
		c.goAway()
	}
}

// AwaitReading returns when all clients have read what was written to them, or have had the time for it, or ctx ends. It is for the
// time between the last answer and Close.
func (s *Server) AwaitReading(ctx context.Context) {
	var reading []*client
	for _, c := range s.all() {
		if c.backlog.left(s.cfg.Now()) > 0 {
			reading = append(reading, c)
			s.beside(func() { c.aside(c.backlog.ask(nil)) })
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

// Close cuts all connections.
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

// beside does what may have to wait for a client, so that no other client waits with it.
func (s *Server) beside(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.running.Go(do)
	}
}

// Wait returns when all goroutines have ended, after Close.
func (s *Server) Wait() { s.running.Wait() }

// Clients is the number of connections.
func (s *Server) Clients() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.clients)
}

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

// sweepEvery is how often connections are looked at.
const sweepEvery = time.Second

func (s *Server) sweepLoop() {
	for {
		select {
		case <-s.stop:
			return
		case <-cadence.Next(sweepEvery):
			now := s.cfg.Now()
			for _, c := range s.all() {
				c.look(now)
			}
		}
	}
}
