package session

import (
	"cmp"
	"net/http"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Only time tells an engine that hangs from one that computes, and door.head_timeout states how long a computation may take. Late probes
// do not show that it has passed, because a slow engine still responds to requests. So the agent keeps a request of its own waiting
// there, and any response starts the time again.

const (
	// leastHang is the least time for which a hung engine has not responded.
	leastHang = time.Minute
	// askAfter is how long an engine may respond to nothing before the agent sends its own request.
	askAfter = 10 * time.Second
)

// signs is what an engine has shown since the last check.
type signs struct {
	hasResponded bool // to a probe, a request or a WebSocket message
	isAwaited    bool // a request is waiting for it
	isBusy       bool // its probes are late
	isDead       bool
}

// silence is the state of an engine's responses. It is immutable: next returns the following state.
type silence struct {
	heard  time.Time // when it last responded
	since  time.Time // since when a response has been due; zero if none is
	asks   bool      // the agent's own request must be waiting there
	isHung bool
}

// next returns the state after a check. limit is how long an engine may take to respond.
func (s silence) next(saw signs, now time.Time, limit time.Duration) silence {
	if saw.hasResponded {
		return silence{heard: now}
	}

	// A dead engine has its own rule, and its replacement deserves the full time.
	isDue := saw.isAwaited || saw.isBusy || s.asks
	if !isDue || saw.isDead {
		return silence{heard: s.heard}
	}

	s.since = cmp.Or(s.since, now)
	s.asks = now.Sub(s.since) >= askAfter

	// If the probes only connect, the first request may have been a long poll, so the time counts from the agent's own.
	if !saw.isBusy {
		limit += askAfter
	}
	s.isHung = s.isHung || now.Sub(s.since) >= limit
	return s
}

// NoteResponse records that the engine has responded to a request. It does not allocate.
func (e *LocalEngine) NoteResponse(status int) {
	// A web server in front of a hung application sends these in its place.
	if status != http.StatusBadGateway && status != http.StatusGatewayTimeout {
		e.Work.noteResponse()
	}
}

// IsHung reports whether the engine has responded to nothing for its limit, although a request was waiting. It does not allocate.
func (e *LocalEngine) IsHung() bool { return e.isHung.Load() && !e.Work.hasResponded.Load() }

// IsQuiet reports whether the engine has responded to nothing for its limit. Unlike IsHung, it is also true if nothing was asked.
func (e *LocalEngine) IsQuiet(now time.Time) bool {
	limit := e.hangLimit()

	e.mu.Lock()
	defer e.mu.Unlock()
	return now.Sub(e.silence.heard) >= limit && !e.Work.hasResponded.Load()
}

func (e *LocalEngine) hangLimit() time.Duration {
	return max(leastHang, e.limits(e.Name()).HeadTimeout)
}

// CheckResponses updates IsHung and IsQuiet, and must be called about once a second. If it returns true, the caller must keep a request
// waiting at the engine, and pass the response to NoteResponse.
func (e *LocalEngine) CheckResponses(now time.Time) (asks bool) {
	probed, canTell := e.Engine.(Probed)
	if !canTell {
		return false
	}

	health, _ := e.Health()
	saw := signs{isAwaited: e.Work.IsAwaited(), isBusy: e.Busy(), isDead: health == peer.Dead}
	lastProbe := probed.LastResponse()
	limit := e.hangLimit()

	e.mu.Lock()
	defer e.mu.Unlock()
	saw.hasResponded = e.Work.hasResponded.Swap(false) || lastProbe.After(e.silence.heard)
	e.silence = e.silence.next(saw, now, limit)
	e.isHung.Store(e.silence.isHung)
	return e.silence.asks
}

// LetGo allows a session on a hung or overloaded engine to continue elsewhere. What it has open stays, and the table forgets it once that has ended. If
// it does not move after all, its next request adopts it again.
func (t *table) LetGo(id ID, e *LocalEngine) {
	s := t.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.rows[id]; r != nil && r.Engine == e {
		r.flags |= flagLetGo
	}
}
