package session

import (
	"slices"
	"sync"
	"time"
)

// What an owner knows about a session that may leave an overloaded engine with a reload. The user's door decides.

const (
	// lostPageLife is how long a WebSocket that was lost without a close frame counts as open. Streamlit keeps its work for that long.
	lostPageLife = 2 * time.Minute

	// turnGap lets the load show the effect of one move before the engine releases the next session.
	turnGap = 2 * time.Second
	// turnLife is the time between two attempts of one session.
	turnLife = time.Minute
	// turnWait is how long an attempt waits for its second request.
	turnWait = 5 * time.Second
)

// CountOpen returns the number of pages and requests that a session has open on e. isHere is false unless the session is there, belongs
// to the user, and is neither ending nor moving.
func (o *Owner) CountOpen(id ID, e *LocalEngine, user string) (open int, isHere bool) {
	s, now := o.table.shard(id), o.cfg.Now().UnixNano()
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.rows[id]
	if r == nil || r.Engine != e {
		return 0, false
	}

	// A busy engine does not respond to a close frame, so the WebSocket of a closed page may stay for long.
	open = int(r.inFlight)
	for _, w := range r.sockets {
		if w.ClientClosed() {
			open--
		}
	}
	if r.lostAt != 0 && now-r.lostAt < int64(lostPageLife) {
		open++
	}

	isLeaving := r.closing || r.flags&(flagHeld|flagLetGo) != 0 || r.unconfirmed()
	return open, r.user == user && !isLeaving
}

// Turn says which request of an attempt to leave an engine has arrived.
type Turn uint8

// The turns. Their values are part of the protocol between agents.
const (
	NoTurn     Turn = iota // the session must stay
	FirstTurn              // its old page may still be open
	SecondTurn             // its old page is closing, if the first request was a reload
)

// Turns limits the attempts to leave one engine. The zero value is ready to use and safe for concurrent use.
type Turns struct {
	mu     sync.Mutex
	recent []attempt // oldest first
}

type attempt struct {
	session ID
	began   time.Time
	isOver  bool
}

// Take returns the turn of a session's request. Unless mayBegin is true, the request can only continue an attempt.
func (t *Turns) Take(id ID, now time.Time, mayBegin bool) Turn {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.recent = slices.DeleteFunc(t.recent, func(a attempt) bool { return now.Sub(a.began) >= turnLife })

	if i := slices.IndexFunc(t.recent, func(a attempt) bool { return a.session == id }); i >= 0 {
		a := &t.recent[i]
		if a.isOver || now.Sub(a.began) > turnWait {
			return NoTurn
		}
		a.isOver = true
		return SecondTurn
	}

	isTooSoon := len(t.recent) > 0 && now.Sub(t.recent[len(t.recent)-1].began) < turnGap
	if !mayBegin || isTooSoon {
		return NoTurn
	}
	t.recent = append(t.recent, attempt{session: id, began: now})
	return FirstTurn
}
