package door

import (
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// departure is the engine that a session had to leave, and why; the zero one is none. The owner keeps the last one of
// each session, for people who ask why it is where it is.
type departure struct {
	from peer.EngineID
	why  placement.Reason
}

// Departure is where a session came from when it moved.
type Departure struct {
	From peer.EngineID
	Why  placement.Reason // what was wrong there
	At   time.Time
}

// EngineGone is the reason of a session whose engine is not beside its agent any more.
const EngineGone placement.Reason = "engine-gone"

// cause is what a refusal that makes a session move says of its engine.
func (r refusal) cause() placement.Reason {
	switch r {
	case refusedNotHere:
		return EngineGone
	case refusedDead:
		return placement.Dead
	case refusedUnhealthy:
		return placement.Unhealthy
	case refusedDraining:
		return placement.NodeDraining
	case refusedFull:
		return placement.Full
	}
	return placement.NodeLost
}

// String is the form between agents.
func (l departure) String() string {
	if l.from == "" {
		return ""
	}
	return string(l.from) + " " + string(l.why)
}

// parseDeparture reads what String wrote. What is none is left out: the session does not depend on it.
func parseDeparture(s string) departure {
	from, why, _ := strings.Cut(s, " ")
	if l := (departure{peer.EngineID(from), placement.Reason(why)}); l.from.Valid() && peer.ValidName(why) {
		return l
	}
	return departure{}
}

// origin is where a session has come from, which few have: rows of others are smaller without.
type origin struct {
	departure
	at int64 // when it came

	// awaited says that the engine which it left still has it, for all that is known here: see table.settle.
	awaited bool
}

// left is what the session has left; zero where it began here.
func (r *row) left() departure {
	if r.origin == nil {
		return departure{}
	}
	return r.origin.departure
}

// arrived notes that a session came from another engine. Several requests say so of one move.
func (t *table) arrived(r *row, c claim, now int64) {
	if c.left == (departure{}) {
		return
	}
	s := t.shard(r.id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.taken() && (!s.attempts.stands(&c) || r.moves >= c.moves && r.left() != c.left) { // it is late
		return
	}
	r.moves = max(r.moves, c.moves)
	if r.left() != c.left || c.taken() {
		r.origin = &origin{c.left, now, c.taken()}
	}
}

// settle judges a request for a session that was taken from another engine: it is here once that engine sends somebody, or is
// given up by a door. Until then a cookie from an earlier stay leads to that engine, which may never have heard that the session
// was taken. It returns that engine, or "".
func (t *table) settle(at stay, c *claim) peer.EngineID {
	s := t.shard(at.session)
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.rows[at.session]
	if r == nil || r.engine != at.engine || !r.awaited() {
		return ""
	}
	if c.open == "" && c.left != r.left() {
		return r.left().from
	}
	r.origin.awaited = false
	return ""
}

func (r *row) awaited() bool { return r.origin != nil && r.origin.awaited }
