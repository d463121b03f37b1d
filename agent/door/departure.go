package door

import (
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// departure names the engine that a session left and the reason. The zero value means no move. The owner keeps each session's last
// departure so that operators can see why it moved.
type departure struct {
	from peer.EngineID
	why  placement.Reason
}

// Departure describes a session's last move.
type Departure struct {
	From peer.EngineID
	Why  placement.Reason // why the session left
	At   time.Time
}

// EngineGone is the reason for a move when the agent no longer has the session's engine.
const EngineGone placement.Reason = "engine-gone"

// cause converts a refusal that makes a session move into the reason for the move.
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

// String returns the encoding that agents exchange.
func (l departure) String() string {
	if l.from == "" {
		return ""
	}
	return string(l.from) + " " + string(l.why)
}

// parseDeparture parses the output of String. It returns the zero value for invalid input, because the session works without it.
func parseDeparture(s string) departure {
	from, why, _ := strings.Cut(s, " ")
	if l := (departure{peer.EngineID(from), placement.Reason(why)}); l.from.Valid() && peer.ValidName(why) {
		return l
	}
	return departure{}
}

// origin describes how a moved session arrived. It is allocated separately because few sessions move.
type origin struct {
	departure
	at int64 // arrival time

	// awaited means that the move is unconfirmed, so the previous engine may still have the session. See table.settle.
	awaited bool
}

// left returns the session's last departure, or the zero value if the session began here.
func (r *row) left() departure {
	if r.origin == nil {
		return departure{}
	}
	return r.origin.departure
}

// arrived records that a session came from another engine. Several requests may report the same move.
func (t *table) arrived(r *row, c claim, now int64) {
	if c.left == (departure{}) {
		return
	}
	s := t.shard(r.id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.taken() && (!s.attempts.stands(&c) || r.moves >= c.moves && r.left() != c.left) { // the claim is outdated
		return
	}
	r.moves = max(r.moves, c.moves)
	if r.left() != c.left || c.taken() {
		r.origin = &origin{c.left, now, c.taken()}
	}
}

// settle handles a request for a session whose move to this engine is unconfirmed. The request confirms the move if the previous
// engine redirected it here or a door has given up on that engine. Otherwise it carries a cookie from an earlier stay here and must
// go to the previous engine, which may never have learned that the move succeeded. settle returns that engine, or "" to serve the
// request here.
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
