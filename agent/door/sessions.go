package door

import (
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/fsm/peer"
)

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

// Counters reads the door's counters.
func (d *Door) Counters() Counters {
	t := &d.metrics.total
	return Counters{
		Requests: t.requests(), Moves: t.moves.Load(), Placements: t.placements.Load(),
		InFlight: d.active.count(), WebSockets: d.sockets.count(),
	}
}

// CloseSession ends a local session and reports whether it existed. Its WebSockets and event streams are closed, other requests get
// closeTimeout to finish, and its cookie then opens a new session.
func (d *Door) CloseSession(id session.ID) bool { return d.owner.End(id) }

// Sessions returns the local sessions that keep accepts, oldest first. A nil keep accepts all. keep must not call the door.
func (d *Door) Sessions(keep func(session.Info) bool) []session.Info { return d.owner.List(keep) }

// Session returns a local session, or false if it is not here.
func (d *Door) Session(id session.ID) (session.Info, bool) { return d.owner.Lookup(id) }

// HasSession reports whether a session is open on a local engine.
func (d *Door) HasSession(id session.ID) bool { return d.owner.Has(id) }

// Loads returns the load of each local engine, sorted by name.
func (d *Door) Loads() []peer.EngineLoad { return d.owner.Loads() }

// Users counts the distinct users with local sessions. Each anonymous session counts as one user.
func (d *Door) Users() int { return d.owner.Users() }
