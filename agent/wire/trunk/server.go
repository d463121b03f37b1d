package trunk

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/rs/zerolog"
)

// Server manages the accepting side of trunks.
type Server struct {
	log zerolog.Logger

	mu      sync.Mutex
	trunks  map[*Trunk]struct{}
	retired bool
	running sync.WaitGroup
}

// NewServer returns a Server without trunks.
func NewServer(log zerolog.Logger) *Server {
	return &Server{log: log, trunks: map[*Trunk]struct{}{}}
}

// Serve starts running a trunk on nc, which it takes over, and returns at once. accept is called for each new stream and must not
// block.
func (s *Server) Serve(nc net.Conn, accept func(*Stream)) {
	t := newTrunk(nc, accept)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.retired {
		_ = nc.Close() // Nothing has been read from it.
		return
	}
	s.trunks[t] = struct{}{}
	s.running.Go(func() {
		if err := t.Run(); err != nil {
			s.log.Warn().Err(err).Stringer("addr", nc.RemoteAddr()).Msg("closed a trunk from another door after a protocol error")
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.trunks, t)
	})
}

// Retire tells all peers to send no new requests, and rejects new trunks.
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

// deliveryTimeout is the time allowed for a response to reach the peer.
const deliveryTimeout = 10 * time.Second

// Shutdown retires all trunks and waits until the peers have closed them, which shows that the last responses have arrived. It
// waits no longer than deliveryTimeout after a trunk's last write, or until ctx is canceled.
func (s *Server) Shutdown(ctx context.Context) {
	for _, t := range s.retire() {
		t.mu.Lock()
		left := time.Until(t.lastWrite.Add(deliveryTimeout))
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
