package door

import (
	"sync"
	"time"
)

// A response can last as long as a WebSocket. When a session ends or the door stops, event streams end immediately, because
// browsers reconnect them automatically. Other responses of a closed session get closeTimeout to finish. When the door stops,
// open-ended responses (see upstream.OpenEnded) get the same time, and all others may use the whole shutdown period.

// lastAnswers holds the sessions that were closed with requests in progress, and the deadlines for those requests. The zero value
// is empty.
type lastAnswers struct {
	mu sync.Mutex
	by map[*row]time.Time
}

func (l *lastAnswers) add(of *row, by time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.by == nil {
		l.by = map[*row]time.Time{}
	}
	l.by[of] = by
}

// due removes and returns the sessions whose deadline has passed.
func (l *lastAnswers) due(now time.Time) []stay {
	l.mu.Lock()
	defer l.mu.Unlock()
	var out []stay
	for of, by := range l.by {
		if !now.Before(by) {
			delete(l.by, of)
			out = append(out, stay{of.id, of.engine})
		}
	}
	return out
}

// unfinished counts the closed sessions of an engine that still have requests in progress.
func (l *lastAnswers) unfinished(e *ownedEngine, t *table) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for r := range l.by {
		s := t.shard(r.id)
		if s.mu.Lock(); r.engine == e && r.inFlight > 0 {
			n++
		}
		s.mu.Unlock()
	}
	return n
}

// marks returns the set of tags that the engine connections of the sessions carry.
func marks(of []SessionID) map[uint64]bool {
	out := make(map[uint64]bool, len(of))
	for _, id := range of {
		out[id.mark()] = true
	}
	return out
}

// endStreams ends the event streams of the given local sessions.
func (d *Door) endStreams(of []SessionID) {
	if len(of) == 0 {
		return
	}
	sessions := marks(of)
	for _, e := range d.owner.engines {
		e.pool.End(func(session uint64, stream bool) bool { return stream && sessions[session] })
	}
}

// endAnswers aborts the overdue responses of closed sessions and, during a shutdown, all event streams.
func (d *Door) endAnswers(now time.Time) {
	for _, over := range d.lastAnswers.due(now) {
		if !d.owner.table.has(over) { // a session derived from a client key may have reopened with the same ID
			over.engine.pool.End(func(session uint64, _ bool) bool { return session == over.session.mark() })
		}
	}
	if d.sockets.isClosing() {
		for _, e := range d.owner.engines {
			e.pool.End(func(_ uint64, stream bool) bool { return stream })
		}
		// Also end the streams from remote engines to this door's users.
		for _, pool := range d.peers.All() {
			pool.End(func(_ uint64, stream bool) bool { return stream })
		}
	}
}
