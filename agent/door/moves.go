package door

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// moveMemory is how long a door remembers where it moved a session. A browser sends
// half a dozen requests at a time with the old cookie; all of them must follow the
// first one to the same new engine.
const moveMemory = time.Minute

// moveKey identifies a session on an engine after a given number of moves. Without that number, two doors that move a session back
// and forth would each follow their own outdated record.
type moveKey struct {
	session session.ID
	from    peer.EngineID
	moves   uint32
}

func keyOf(b binding) moveKey { return moveKey{b.session, b.engine, b.moves} }

type move struct {
	done    chan struct{} // closed when to or problem is set
	to      binding
	problem *page.Problem
	at      time.Time
	// nodeLost means that the whole node was lost, so the session may come back with it.
	nodeLost bool
	learned  bool // the browser has sent the new cookie
}

// moves makes the requests of a session that lost its engine move together: the first one places
// it, and the others wait for the result and follow.
type moves struct {
	mu   sync.Mutex
	m    map[moveKey]*move // keyed by where the session was
	ends map[moveKey]*move // keyed by where the session is now
	size atomic.Int64      // len(m)
}

func newMoves() *moves { return &moves{m: map[moveKey]*move{}, ends: map[moveKey]*move{}} }

// follow applies this door's recent moves to b and returns the result. The loop ends because each step increases the move count or
// changes the session.
//
// A door that is cut off may move sessions away from healthy nodes without their users ever getting the new cookie. So follow
// forgets a move away from a node that is no longer lost, unless the browser has sent the new cookie.
func (ms *moves) follow(b binding, lost func(peer.ID) bool) binding {
	for {
		ms.mu.Lock()
		m := ms.m[keyOf(b)]
		ms.mu.Unlock()
		if m == nil {
			return b
		}
		<-m.done // the query timeout limits this wait
		if m.problem != nil || m.nodeLost && !lost(b.engine.Node()) && ms.forget(b, m) {
			return b
		}
		b = m.to
	}
}

// any reports whether this door has recently moved any session.
func (ms *moves) any() bool { return ms.size.Load() > 0 }

// learn records that the browser has sent the cookie for b.
func (ms *moves) learn(b binding) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if len(ms.ends) > 0 && ms.ends[keyOf(b)] != nil {
		ms.ends[keyOf(b)].learned = true
	}
}

// forget drops a move unless the browser has sent its new cookie. It reports whether it dropped the move.
func (ms *moves) forget(from binding, m *move) bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if m.learned {
		return false
	}
	ms.drop(keyOf(from), m)
	return true
}

func (ms *moves) drop(from moveKey, m *move) {
	if ms.m[from] == m {
		delete(ms.m, from)
		ms.size.Store(int64(len(ms.m)))
	}
	if end := keyOf(m.to); ms.ends[end] == m {
		delete(ms.ends, end)
	}
}

// do moves a session once, however many requests call it concurrently. The first call runs place, and the others wait for its
// result. Failures are not cached. nodeLost means that this door considers the engine's node lost.
func (ms *moves) do(b binding, now time.Time, nodeLost bool, place func() (binding, *page.Problem)) (binding, *page.Problem) {
	key := keyOf(b)
	ms.mu.Lock()
	if m := ms.m[key]; m != nil {
		ms.mu.Unlock()
		<-m.done
		return m.to, m.problem
	}
	m := &move{done: make(chan struct{}), problem: page.Internal, at: now, nodeLost: nodeLost}
	ms.m[key] = m
	ms.size.Store(int64(len(ms.m)))
	ms.mu.Unlock()
	defer func() {
		ms.mu.Lock()
		if m.problem != nil {
			delete(ms.m, key)
			ms.size.Store(int64(len(ms.m)))
		} else {
			ms.ends[keyOf(m.to)] = m
		}
		ms.mu.Unlock()
		close(m.done)
	}()
	m.to, m.problem = place()
	return m.to, m.problem
}

func (ms *moves) sweep(now time.Time) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for key, m := range ms.m {
		if now.Sub(m.at) > moveMemory {
			ms.drop(key, m)
		}
	}
}
