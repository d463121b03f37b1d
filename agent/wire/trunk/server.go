package trunk

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/rs/zerolog"
)

// Server has the accepting sides of trunks.
type Server struct {
	log zerolog.Logger

	mu      sync.Mutex
	trunks  map[*Trunk]struct{}
	retired bool
	running sync.WaitGroup
}

// NewServer returns one without trunks.
func NewServer(log zerolog.Logger) *Server {
	return &Server{log: log, trunks: map[*Trunk]struct{}{}}
}

// Serve takes a connection over, and returns at once. accept gets each stream that is opened on it, and must not wait.
func (s *Server) Serve(nc net.Conn, accept func(*Stream)) {
	t := newTrunk(nc, accept)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.retired {
		_ = nc.Close() // nothing was read of it
		return
	}
	s.trunks[t] = struct{}{}
	s.running.Go(func() {
		if err := t.Run(); err != nil {
			s.log.Warn().Err(err).Stringer("addr", nc.RemoteAddr()).Msg("connection of another door closed")
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.trunks, t)
	})
}

// Retire tells all other sides to send nothing new, and takes no more trunks.
func (s *Server) Retire() { s.retire() }

func (s *Server) retire() (all []*Trunk) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.retired = true
	for t := range s.trunks {
		t.Retire()
		all = append(all, t)
	}
	return all
}

// lastWords is how long an answer may take to arrive.
const lastWords = 10 * time.Second

// Shutdown retires the trunks, and waits while ctx lasts until the other sides have closed them: then the last answers have arrived.
// It waits for none whose last answer is older than lastWords.
func (s *Server) Shutdown(ctx context.Context) {
	for _, t := range s.retire() {
		t.mu.Lock()
		left := time.Until(t.spoke.Add(lastWords))
		t.mu.Unlock()
		select {
		case <-t.ended:
		case <-time.After(left):
		case <-ctx.Done():
		}
	}
}

// Close ends the trunks and waits for their goroutines. It may be called more than once.
func (s *Server) Close() {
	for _, t := range s.retire() {
		t.Close()
	}
	s.running.Wait()
}
