package consensus

import (
	"context"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

// Raft does what the highest term says, whoever says it. The port asks for a certificate
// once, when a connection is made: so a server that was removed since, or that was never
// added to Raft, could depose the leader. Here each request is held against what this
// server knows of its sender now.

// acceptsSender reports whether Raft is to see what a server says whose certificate is good.
//
// A removed server that is a member still may be the leader that gives its role away. One
// that is not known may have been added, and elected, while this server was away: it is
// accepted unless this server leads, or follows another leader.
func (s *Store) acceptsSender(from peer.ID) bool {
	if slices.ContainsFunc(s.servers(), func(srv raft.Server) bool { return srv.ID == raft.ServerID(from) }) {
		return true
	}
	if !s.View().Removed(from) && (s.Leader() == from || !s.hasLeader()) {
		return true
	}
	s.log.Debug().Str(logs.Peer, string(from)).Msg("a server that is no member speaks to raft, and is not heard")
	return false
}

// hasLeader reports whether this server leads, or has heard its leader within an election timeout.
func (s *Store) hasLeader() bool {
	return s.raft.State() == raft.Leader || s.Leader() != "" && time.Since(s.raft.LastContact()) < s.cfg.Election
}

// senderFilter ends a connection when what it brings is from a server that is not accepted.
type senderFilter struct {
	remote  func(net.Conn) (peer.ID, bool)
	accepts atomic.Pointer[func(peer.ID) bool] // nil until Raft runs: all are accepted
}

func (f *senderFilter) filter(c net.Conn) net.Conn {
	from, _ := f.remote(c)
	return &filteredConn{c, func() bool {
		accepts := f.accepts.Load()
		return accepts == nil || (*accepts)(from)
	}}
}

type filteredConn struct {
	net.Conn
	accepted func() bool
}

// Read implements net.Conn. It checks the sender when something has come, which may be long
// after it began to wait. For Raft the connection of one that is not accepted has ended.
func (c *filteredConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 && !c.accepted() {
		return 0, io.EOF
	}
	return n, err
}

// stream lets Raft listen and dial by node ID. It knows its connections, because those
// to a server that was away may hang until a timeout of the kernel's.
type stream struct {
	net.Listener
	dial    func(ctx context.Context, to peer.ID) (net.Conn, error)
	senders *senderFilter // nil: all are accepted

	mu    sync.Mutex
	conns map[peer.ID]map[*streamConn]bool
}

type streamConn struct {
	net.Conn
	to     peer.ID
	stream *stream
}

// Close implements net.Conn.
func (c *streamConn) Close() error {
	c.stream.mu.Lock()
	delete(c.stream.conns[c.to], c)
	c.stream.mu.Unlock()
	return c.Conn.Close()
}

// Accept implements net.Listener.
func (s *stream) Accept() (net.Conn, error) {
	c, err := s.Listener.Accept()
	if err != nil || s.senders == nil {
		return c, err
	}
	return s.senders.filter(c), nil
}

// Dial implements raft.StreamLayer.
func (s *stream) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	raw, err := s.dial(ctx, peer.ID(to))
	if err != nil { // whatever it was, for Raft the peer is away
		return nil, &net.OpError{Op: "dial", Net: "raft", Err: err}
	}
	c := &streamConn{raw, peer.ID(to), s}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conns == nil {
		s.conns = map[peer.ID]map[*streamConn]bool{}
	}
	if s.conns[c.to] == nil {
		s.conns[c.to] = map[*streamConn]bool{}
	}
	s.conns[c.to][c] = true
	return c, nil
}

// hangUp closes the connections to a server; Raft dials anew.
func (s *stream) hangUp(id peer.ID) {
	s.mu.Lock()
	conns := s.conns[id]
	delete(s.conns, id)
	s.mu.Unlock()
	var wg sync.WaitGroup
	for c := range conns {
		wg.Go(func() { c.Conn.Close() }) // closing TLS can take seconds if the other side does not read
	}
	wg.Wait()
}
