package consensus

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/fsm/peer"
)

// Raft obeys the highest term, no matter who sends it, and the cluster port checks certificates only when a connection opens. A
// node that was removed since then, or was never added to Raft, could therefore depose the leader. To prevent this, the sender of
// each request is checked against the current membership; see elections.acceptsSender.

// senderFilter ends a connection when data arrives from a node that is not accepted.
type senderFilter struct {
	remote  func(net.Conn) (peer.ID, bool)
	accepts atomic.Pointer[func(peer.ID) bool] // decides which nodes may send requests; while it is nil, before Raft runs, all may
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

// Read implements net.Conn. It checks the sender after data has arrived, because the read may have blocked for a long time. If the
// sender is not accepted, it returns io.EOF.
func (c *filteredConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 && !c.accepted() {
		return 0, io.EOF
	}
	return n, err
}

// stream lets Raft listen and dial by node ID. It tracks its outgoing connections so that they can be closed, because those to a
// node that was unreachable may hang until a kernel timeout.
type stream struct {
	net.Listener
	dial    func(ctx context.Context, to peer.ID) (net.Conn, error)
	senders *senderFilter // if nil, all senders are accepted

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
	if err != nil { // report every cause to Raft as an unreachable peer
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

// hangUp closes the connections to a node, which makes Raft dial again.
func (s *stream) hangUp(id peer.ID) {
	s.mu.Lock()
	conns := s.conns[id]
	delete(s.conns, id)
	s.mu.Unlock()
	var wg sync.WaitGroup
	for c := range conns {
		// Close in parallel, because closing TLS can take seconds if the other side does not read.
		wg.Go(func() { c.Conn.Close() })
	}
	wg.Wait()
}
