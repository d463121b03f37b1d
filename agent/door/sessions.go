package door

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/fsm/peer"
)

// SessionInfo is a snapshot of a local session.
type SessionInfo struct {
	ID         SessionID
	Engine     peer.EngineID
	Created    time.Time
	LastSeen   time.Time
	Documents  []string // sorted
	First      string   // the first document that it opened, or ""
	Client     string   // the user's address
	User       string
	Requests   uint64 // served by the engine since this agent started
	InFlight   int    // requests in progress
	WebSockets int
	Moved      *Departure // nil unless this agent knows that the session has moved
	Door       peer.ID    // the entry door; "" if unknown
	Choice     Choice     // why the session is on this engine
}

// Sessions returns the local sessions that keep accepts, oldest first. A nil keep accepts all. keep must not call the door.
func (d *Door) Sessions(keep func(SessionInfo) bool) []SessionInfo {
	var out []SessionInfo
	d.owner.table.each(func(r *row) {
		s := d.infoOf(r)
		if keep == nil || keep(s) {
			out = append(out, s)
		}
	})
	slices.SortFunc(out, func(a, b SessionInfo) int {
		return cmp.Or(a.Created.Compare(b.Created), bytes.Compare(a.ID[:], b.ID[:]))
	})
	return out
}

// infoOf returns a snapshot of a session. The caller must hold the lock of its shard.
func (d *Door) infoOf(r *row) SessionInfo {
	s := SessionInfo{
		ID: r.id, Engine: r.engine.id, Created: d.wallTime(r.created), LastSeen: d.wallTime(r.seen),
		Documents: slices.Sorted(slices.Values(r.documents)), User: r.user,
		Requests: r.requests, InFlight: int(r.inFlight) - len(r.sockets), WebSockets: len(r.sockets),
		Door: r.door, Choice: r.choice.export(),
	}
	if len(r.documents) > 0 {
		s.First = r.documents[0]
	}
	if o := r.origin; o != nil {
		s.Moved = &Departure{o.from, o.why, d.wallTime(o.at)}
	}
	if r.addr.IsValid() {
		s.Client = r.addr.String()
	}
	return s
}

// Session returns a local session, or false if it is not here.
func (d *Door) Session(id SessionID) (SessionInfo, bool) {
	s := d.owner.table.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.rows[id]
	if r == nil {
		return SessionInfo{}, false
	}
	return d.infoOf(r), true
}

// HasSession reports whether a session is open on a local engine.
func (d *Door) HasSession(id SessionID) bool {
	s := d.owner.table.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.rows[id] != nil
}

// CloseSession ends a local session and reports whether it existed. Its WebSockets and event streams are closed, other requests get
// closeTimeout to finish, and its cookie then opens a new session.
func (d *Door) CloseSession(id SessionID) bool {
	r, open, requests := d.owner.table.end(id)
	if r == nil {
		return false
	}
	d.interrupt(r, open, requests)
	return true
}

// interrupt ends the WebSockets and event streams of a removed session, and sets a deadline for its other requests.
func (d *Door) interrupt(r *row, open []socket, requests int) {
	closeSockets(open, closeServiceRestart)
	if requests > 0 {
		r.engine.pool.End(func(session uint64, stream bool) bool { return stream && session == r.id.mark() })
		d.lastAnswers.add(r, d.cfg.Now().Add(closeTimeout))
	}
}

// Loads returns the load of each local engine, sorted by name. Permille is -1 and Usage has only Work, because the door does not
// know the other signals. A closed session counts until its last request has ended, so that a drain waits for it.
func (d *Door) Loads() []peer.EngineLoad {
	out := make([]peer.EngineLoad, 0, len(d.owner.engines))
	for _, e := range d.owner.engines {
		l := e.load(d.owner.reportedHealth(e), d.cfg.Now().UnixNano())
		l.Sessions += d.lastAnswers.unfinished(e, d.owner.table)
		out = append(out, l)
	}
	slices.SortFunc(out, func(a, b peer.EngineLoad) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// Counters holds the totals since Open and the current activity.
type Counters struct {
	Requests   uint64 // finished requests of users
	Moves      uint64
	Placements uint64
	InFlight   int // requests from users and other doors, including WebSockets
	WebSockets int
}

// Answered returns statistics on the responses to users since Open.
func (d *Door) Answered() stats.Count {
	return stats.Count{Answers: d.metrics.total.answers.Times(), Failures: d.metrics.total.failures.Load()}
}

// Users counts the distinct users with local sessions. Each anonymous session counts as one user.
func (d *Door) Users() int {
	known, nobody := map[string]struct{}{}, 0
	d.owner.table.each(func(r *row) {
		if r.user == "" {
			nobody++
		} else {
			known[r.user] = struct{}{}
		}
	})
	return len(known) + nobody
}

// Counters reads the door's counters.
func (d *Door) Counters() Counters {
	t := &d.metrics.total
	return Counters{
		Requests: t.requests(), Moves: t.moves.Load(), Placements: t.placements.Load(),
		InFlight: d.active.count(), WebSockets: d.sockets.count(),
	}
}
