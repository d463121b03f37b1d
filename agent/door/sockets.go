package door

import (
	"sync"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// sockets are the open WebSockets of a door, each with the node of its engine.
type sockets struct {
	mu      sync.Mutex
	open    map[session.Socket]peer.ID
	perNode map[peer.ID]int // number of open WebSockets per node
	closing bool
}

// add registers a WebSocket. If the door is stopping, it shuts the WebSocket down immediately.
func (s *sockets) add(w session.Socket, node peer.ID) {
	s.mu.Lock()
	if s.open == nil {
		s.open, s.perNode = map[session.Socket]peer.ID{}, map[peer.ID]int{}
	}
	s.open[w] = node
	s.perNode[node]++
	closing := s.closing
	s.mu.Unlock()
	if closing {
		w.Shutdown(session.CloseGoingAway, session.CloseGrace)
	}
}

func (s *sockets) remove(w session.Socket) {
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
func (s *sockets) of(pick func(peer.ID) bool) []session.Socket {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []session.Socket
	for w, node := range s.open {
		if pick(node) {
			out = append(out, w)
		}
	}
	return out
}

// stop shuts down all current and future WebSockets with session.CloseGoingAway.
func (s *sockets) stop() {
	s.mu.Lock()
	s.closing = true
	s.mu.Unlock()
	session.CloseSockets(s.of(func(peer.ID) bool { return true }), session.CloseGoingAway)
}

// isClosing reports whether stop has been called.
func (s *sockets) isClosing() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.closing
}
