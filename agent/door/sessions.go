package door

import (
	"cmp"
	"container/list"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/fsm"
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

// Recent returns the requests that a local engine has received in the last five minutes, or nil if there is no such engine.
func (d *Door) Recent(engine string) *stats.Count {
	if e := d.owner.Engines()[engine]; e != nil {
		return new(e.Recent.Count())
	}
	return nil
}

// AnsweredByApplication returns the counts of the responses to each application's users.
func (d *Door) AnsweredByApplication() *stats.Applications { return &d.metrics.applications }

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
func (d *Door) CloseSession(id session.ID, why ending.Reason) bool { return d.owner.End(id, why) }

// Sessions returns the local sessions that keep accepts, oldest first. A nil keep accepts all. keep must not call the door.
func (d *Door) Sessions(keep func(session.Info) bool) []session.Info { return d.owner.List(keep) }

// EachSession is session.Owner.Each.
func (d *Door) EachSession(f func(session.Info)) { d.owner.Each(f) }

// SessionsFrom is session.Owner.From.
func (d *Door) SessionsFrom(first session.ID, n int) (page []session.Info, others int) {
	return d.owner.From(first, n)
}

// Session returns a local session, or false if it is not here.
func (d *Door) Session(id session.ID) (session.Info, bool) { return d.owner.Lookup(id) }

// HasSession reports whether a session is open on a local engine.
func (d *Door) HasSession(id session.ID) bool { return d.owner.Has(id) }

// Loads returns the load of each local engine, sorted by name.
func (d *Door) Loads() []peer.EngineLoad {
	loads := d.owner.Loads()

	// Every kind of drain waits until the number of sessions is zero. ownState must not decide this, because it may ask for the loads.
	for i, l := range loads {
		e := d.owner.Engines()[l.Name]
		if e != nil && d.assignedState(e.ID) == peer.StateDraining {
			loads[i].Sessions = e.Awaited(l.Sessions)
		}
	}
	return loads
}

// Users counts the distinct users with local sessions. Each anonymous session counts as one user.
func (d *Door) Users() int { return d.owner.Users() }

// Circuit returns the status of a local engine's circuit breaker.
func (d *Door) Circuit(engine string) circuit.Status {
	e := d.owner.Engines()[engine]
	if e == nil {
		return circuit.Status{State: circuit.Closed}
	}
	return e.Circuit.Status(d.cfg.Now(), d.settings().Place.Circuit)
}

const (
	maxTurnedAway = 1000
	turnedAwayFor = 24 * time.Hour
	// maxTurnedText limits the stored length of user and document names.
	maxTurnedText = 256
	// recordAgain is the minimum interval between audit records for the same refusal.
	recordAgain = time.Minute
)

// TurnedAway counts how often a user was refused a document for one reason.
type TurnedAway struct {
	User, Document, Reason string
	Application            string
	Count                  int
	First, Last            time.Time

	recorded time.Time
}

// turnedAway remembers refusals for a day. The zero value is ready to use.
type turnedAway struct {
	mu    sync.Mutex
	rows  map[turnedKey]*list.Element
	order list.List // of *TurnedAway, the latest first
}

type turnedKey struct{ application, user, document, reason string }

const codeNotAllowed = "sign_in_not_allowed"

// turnAway remembers a refusal for operators, and reports whether it is due for the access audit log.
func (x *exchange) turnAway(pr *page.Problem) bool {
	application := cmp.Or(x.set.Application.Name, fsm.DefaultApplication)
	if pr.Code == codeNotAllowed { // a refused sign-in is not attributed to an application, because it applies to all of them
		application = ""
	}
	return x.d.turned.add(application, x.user, x.document, cmp.Or(pr.Reason, pr.Title), x.d.cfg.Now())
}

// turnsAway reports whether the problem is a refusal that operators should see: for lack of a seat, an engine or permission, or by
// a rate limit.
func turnsAway(pr *page.Problem) bool {
	return pr.Status == http.StatusPaymentRequired ||
		slices.Contains([]string{
			"no_engine", "no_engine_allowed", "home_unavailable", "no_quorum", codeNotAllowed, codeNotGranted, codeRate,
		}, pr.Code)
}

// add counts a refusal and reports whether to write an audit record. Records are limited because a script may retry many times a
// second.
func (t *turnedAway) add(application, user, document, reason string, now time.Time) (record bool) {
	short := func(s string) string { return strings.ToValidUTF8(strings.Clone(s[:min(len(s), maxTurnedText)]), "") }
	key := turnedKey{application, short(user), short(document), reason}
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.rows[key]
	if e == nil {
		if t.rows == nil {
			t.rows = map[turnedKey]*list.Element{}
		}
		if len(t.rows) >= maxTurnedAway {
			t.forget(t.order.Back())
		}
		e = t.order.PushFront(&TurnedAway{Application: application, User: key.user, Document: key.document, Reason: reason, First: now})
		t.rows[key] = e
	}
	t.order.MoveToFront(e)
	row := e.Value.(*TurnedAway)
	row.Count++
	row.Last = now
	if record = row.recorded.IsZero() || now.Sub(row.recorded) >= recordAgain; record {
		row.recorded = now
	}
	return record
}

func (t *turnedAway) forget(e *list.Element) {
	row := t.order.Remove(e).(*TurnedAway)
	delete(t.rows, turnedKey{row.Application, row.User, row.Document, row.Reason})
}

// list returns the refusals of the last day, newest first.
func (t *turnedAway) list(now time.Time) []TurnedAway {
	t.mu.Lock()
	defer t.mu.Unlock()
	for e := t.order.Back(); e != nil && now.Sub(e.Value.(*TurnedAway).Last) > turnedAwayFor; e = t.order.Back() {
		t.forget(e)
	}
	var out []TurnedAway
	for e := t.order.Front(); e != nil; e = e.Next() {
		out = append(out, *e.Value.(*TurnedAway))
	}
	slices.SortFunc(out, func(a, b TurnedAway) int { return cmp.Or(b.Last.Compare(a.Last), cmp.Compare(a.User, b.User)) })
	return out
}

// TurnedAway returns this door's refusals of the last day, newest first.
func (d *Door) TurnedAway() []TurnedAway { return d.turned.list(d.cfg.Now()) }
