package door

import (
	"math"
	"slices"

	"github.com/ushercluster/usher/fsm/peer"
)

// stay identifies a session on one particular engine.
type stay struct {
	session SessionID
	engine  *ownedEngine
}

// successor is the engine to which an operator moved a session.
type successor struct {
	engine peer.EngineID
	moves  uint16 // the session's move count on the engine that it left
}

// successors remembers where operators have moved sessions, so that the owner can redirect requests with an old cookie from any
// door. The zero value is empty.
type successors struct {
	to    map[stay]successor
	order []stay // oldest first; at most maxEnded
}

// intended is the arrival of a session that must open on an engine regardless of earlier moves.
const intended = math.MaxInt

// arrival returns the session's move count when it was sent to this engine. It is used to detect outdated requests, even from a
// door that moved the session here itself. A request with only a cookie may be of any age, so its arrival is 0.
func (c *claim) arrival() int {
	switch {
	case c.taken(), c.open == openNew, c.open == openKey:
		return intended
	case c.open == openMove:
		return int(c.moves)
	}
	return 0
}

// of returns the engine to which the session has moved, or "" if it may open on at's engine.
func (s *successors) of(at stay, arrival int) peer.EngineID {
	if to, ok := s.to[at]; ok && arrival <= int(to.moves) {
		return to.engine
	}
	return ""
}

func (s *successors) add(at stay, to successor) {
	s.forget(at)
	if s.to == nil {
		s.to = map[stay]successor{}
	}
	if len(s.order) >= maxEnded {
		s.forget(s.order[0])
	}
	s.to[at] = to
	s.order = append(s.order, at)
}

func (s *successors) forget(at stay) {
	if _, ok := s.to[at]; ok {
		delete(s.to, at)
		s.order = slices.DeleteFunc(s.order, func(o stay) bool { return o == at })
	}
}

// successor is successors.of under the shard's lock.
func (t *table) successor(at stay, arrival int) peer.EngineID {
	if arrival == intended {
		return ""
	}
	s := t.shard(at.session)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.moved.of(at, arrival)
}

// has reports whether a session is on the given engine.
func (t *table) has(at stay) bool {
	s := t.shard(at.session)
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.rows[at.session]
	return r != nil && r.engine == at.engine
}

// handOver removes a session that another engine has taken over. It returns the session's WebSockets and the number of its other
// requests in progress, or false if the session has ended or moved elsewhere meanwhile.
func (t *table) handOver(r *row, to peer.EngineID) (open []socket, requests int, ok bool) {
	s, at := t.shard(r.id), stay{r.id, r.engine}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rows[r.id] == r {
		s.remove(r)
		s.moved.add(at, successor{to, r.moves})
	} else if s.moved.of(at, 0) != to { // if the new engine is local, open has already removed the session
		return nil, 0, false
	}
	return slices.Clone(r.sockets), int(r.inFlight) - len(r.sockets), true
}
