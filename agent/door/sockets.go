package door

import (
	"sync"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Close codes of WebSockets (RFC 6455 7.4.1 and IANA's registry).
const (
	closeGoingAway      = 1001 // this door stops
	closeServiceRestart = 1012 // the client should reconnect: the session has ended or moved
)

// closeGrace is how long a WebSocket gets to finish its current frame.
const closeGrace = 5 * time.Second

// sockets are the open WebSockets of a door, each with the node of its engine.
type sockets struct {
	mu      sync.Mutex
	open    map[socket]peer.ID
	perNode map[peer.ID]int // number of open WebSockets per node
	closing bool
}

// add registers a WebSocket. If the door is stopping, it shuts the WebSocket down immediately.
func (s *sockets) add(w socket, node peer.ID) {
	s.mu.Lock()
	if s.open == nil {
		s.open, s.perNode = map[socket]peer.ID{}, map[peer.ID]int{}
	}
	s.open[w] = node
	s.perNode[node]++
	closing := s.closing
	s.mu.Unlock()
	if closing {
		w.Shutdown(closeGoingAway, closeGrace)
	}
}

func (s *sockets) remove(w socket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	node, is := s.open[w]
	if !is {
		return
	}
	delete(s.open, w)
	if s.perNode[node]--; s.perNode[node] == 0 {
		delete(s.perNode, node)
	}
}

// any reports whether there is a WebSocket to an engine of that node.
func (s *sockets) any(node peer.ID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.perNode[node] > 0
}

func (s *sockets) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.open)
}

// of returns the WebSockets to engines on the nodes that pick selects.
func (s *sockets) of(pick func(peer.ID) bool) []socket {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []socket
	for w, node := range s.open {
		if pick(node) {
			out = append(out, w)
		}
	}
	return out
}

// stop shuts down all current and future WebSockets with closeGoingAway.
func (s *sockets) stop() {
	s.mu.Lock()
	s.closing = true
	s.mu.Unlock()
	closeSockets(s.of(func(peer.ID) bool { return true }), closeGoingAway)
}

// isClosing reports whether stop has been called.
func (s *sockets) isClosing() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.closing
}

func closeSockets(all []socket, code uint16) {
	for _, w := range all {
		w.Shutdown(code, closeGrace)
	}
}
