package door

import (
	"math"
	"slices"

	"github.com/ushercluster/usher/fsm/peer"
)

// stay is a session at one of the engines that it was on.
type stay struct {
	session SessionID
	engine  *ownedEngine
}

// successor is the engine that a session was moved to on request.
type successor struct {
	engine peer.EngineID
	moves  uint16 // that had brought the session to the engine before
}

// successors say where the sessions are that were moved away on request. Whoever comes with the cookie from before, at
// whichever door, is led there by the owner. The zero value is empty.
type successors struct {
	to    map[stay]successor
	order []stay // oldest first; at most maxEnded
}

// intended is the arrival of a session that is to open at an engine, whatever was before.
const intended = math.MaxInt

// arrival is how often the session had moved when it came to the engine: a request may be late, also one that its door has
// sent here because it moved the session itself. What comes by a cookie may be of any time.
func (c *claim) arrival() int {
	switch {
	case c.taken(), c.open == openNew, c.open == openKey:
		return intended
	case c.open == openMove:
		return int(c.moves)
	}
	return 0
}

// of is where a session has gone that is asked for at an engine; "" when it may open there.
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

// successor is where a session has gone that is not at an engine; "" when it may open there.
func (t *table) successor(at stay, arrival int) peer.EngineID {
	if arrival == intended {
		return ""
	}
	s := t.shard(at.session)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.moved.of(at, arrival)
}

// has reports whether a session is at an engine.
func (t *table) has(at stay) bool {
	s := t.shard(at.session)
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.rows[at.session]
	return r != nil && r.engine == at.engine
}

// handOver removes a session that another engine has taken, and returns its WebSockets and how many other requests are
// under way, as end does. It returns false when the session has ended meanwhile, or is elsewhere.
func (t *table) handOver(r *row, to peer.EngineID) (open []socket, requests int, ok bool) {
	s, at := t.shard(r.id), stay{r.id, r.engine}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rows[r.id] == r {
		s.remove(r)
		s.moved.add(at, successor{to, r.moves})
	} else if s.moved.of(at, 0) != to { // an engine beside this agent has taken it in open
		return nil, 0, false
	}
	return slices.Clone(r.sockets), int(r.inFlight) - len(r.sockets), true
}
