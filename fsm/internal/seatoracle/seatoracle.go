// Package seatoracle is a reference implementation of seat allocation, which tests compare with fsm. It is deliberately naive: it
// stores only the list of events and replays it for every query. It imports no usher package, so that it cannot share a bug with
// the code that it checks.
//
// The rules are described at the top of fsm/seat.go.
package seatoracle

import (
	"iter"
	"slices"
	"time"
)

const (
	minute = time.Minute
	hour   = time.Hour
	day    = 24 * time.Hour
)

// The types of events.
const (
	Take    = "take"    // a session asks for a seat
	Renew   = "renew"   // a session stays longer than its pass lasts
	Leave   = "leave"   // a session ends
	Unused  = "unused"  // a session ends without having reached an engine
	Assign  = "assign"  // a user is given a seat
	Release = "release" // a seat is taken from its user
	Delete  = "delete"  // a document is deleted
	License = "license" // the license changes
	Setting = "setting" // the settings change
)

// The kinds of seats and the results of events. The result of a seat request is a kind of seat, Needless or Refused. Any other
// successful event has the result Done.
const (
	Named    = "named"
	Document = "document"
	Session  = "session"
	Usage    = "usage"
	Token    = "token"
	Nodes    = "nodes"

	Needless = "needs none"
	Done     = "done"
	Refused  = "refused"
)

// Event is a request or a change, together with its result.
type Event struct {
	At       time.Duration // time since the start of the history
	Do       string
	Session  int
	Kind     string // of the seat that is assigned or released
	User     string // empty if the user is anonymous
	Document string
	Machine  string

	Terms []Term        // the license's terms; without any, seats are unlimited
	None  bool          // the license was removed
	Until time.Duration // when the whole license expires; 0 for never

	Bind       string // which seats are assigned automatically: both, document, named or none
	OneMachine bool   // the sessions on a named seat come from one machine at a time
	Required   bool   // sessions cannot open without a license

	Answer string // the result
	Repeat bool   // the session had its seat already
}

// Term is a number of seats that a license grants.
type Term struct {
	Kind  string
	Count int
	From  time.Duration
	Until time.Duration // exclusive; 0 for no end
}

// History is everything that happened, in order.
type History []Event

// Tell computes the result of an event and returns the history with the event appended. Time never goes backward: an event dated
// before the previous one gets the previous one's time.
func (h History) Tell(e Event) History {
	if n := len(h); n > 0 {
		e.At = max(e.At, h[n-1].At)
	}
	e.Repeat = e.Do == Take && h.seat(e.Session) != ""
	e.Answer = h.answer(e)
	return append(h, e)
}

func (h History) answer(e Event) string {
	switch e.Do {
	case Take:
		return h.take(e)
	case Renew:
		return h.renew(e)
	case Assign:
		b := h.assignment(e.Kind, e.User, e.Document, e.At)
		if h.last(License).None || b.held && !b.released || !b.held && h.Room(e.Kind, e.At) <= 0 {
			return Refused
		}
	case Release:
		if b := h.assignment(e.Kind, e.User, e.Document, e.At); !b.held || b.released {
			return Refused
		}
	case Delete:
		if !slices.ContainsFunc(h.owners(Document, e.At), func(o owner) bool { return o.document == e.Document }) {
			return Refused
		}
	}
	return Done
}

// take picks a seat in this order: one that the user already has, named, document, session, usage.
func (h History) take(e Event) string {
	if had := h.seat(e.Session); had != "" {
		return had
	}
	license, set := h.last(License), h.last(Setting)
	switch {
	case h.closed(e.At):
		return Refused
	case !license.seats():
		return Needless
	}
	if e.User != "" {
		if kind := h.own(e, set); kind != "" {
			return kind
		}
	}
	if h.sessionSeat(clientOf(&e), e.At) >= 0 || h.Room(Session, e.At) > 0 {
		return Session
	}
	if h.Room(Usage, e.At) > 0 {
		return Usage
	}
	return Refused
}

// seats reports whether the license limits seats.
func (e Event) seats() bool {
	return slices.ContainsFunc(e.Terms, func(t Term) bool { return t.Kind != Nodes })
}

// closed reports whether all seat requests are rejected, because a required license is missing or no part of the license is valid
// now.
func (h History) closed(now time.Duration) bool {
	license := h.last(License)
	if license.None {
		return h.last(Setting).Required
	}
	valid := slices.ContainsFunc(license.Terms, func(t Term) bool { return now >= t.From && (t.Until == 0 || now < t.Until) })
	return license.Until != 0 && now >= license.Until || len(license.Terms) > 0 && !valid
}

// own returns the kind of seat that the user has or is assigned now, or "" if there is none.
func (h History) own(e, set Event) string {
	named, document := h.assignment(Named, e.User, "", e.At), assignment{}
	if e.Document != "" {
		document = h.assignment(Document, e.User, e.Document, e.At)
	}
	mayNamed := set.Bind == "both" || set.Bind == Named
	mayDocument := e.Document != "" && !document.gone && (set.Bind == "both" || set.Bind == Document)
	switch {
	case named.held && !named.released:
	case document.held && !document.released:
		return Document
	case mayNamed && named.held:
	case mayNamed && h.Room(Named, e.At) > 0:
	case mayDocument && (document.held || h.Room(Document, e.At) > 0):
		return Document
	default:
		return ""
	}
	if set.OneMachine && len(named.open) > 0 && named.machine != e.Machine {
		return Refused
	}
	return Named
}

// renew takes the next usage pass, at most one minute before the current one expires.
func (h History) renew(e Event) string {
	switch h.seat(e.Session) {
	case "":
		return Refused
	case Usage:
	default:
		return Done
	}
	var last time.Duration
	for _, p := range h.passes() {
		if p.session == e.Session {
			last = p.at
		}
	}
	if e.At < last+hour-minute {
		return Done
	}
	switch {
	case h.closed(e.At):
		return Refused
	case !h.last(License).seats():
		return Done
	case h.Room(Usage, e.At) <= 0:
		return Refused
	}
	return Usage
}

// seat returns the kind of a session's seat, or "" if it has none.
func (h History) seat(session int) string {
	for i := range slices.Backward(h) {
		e := &h[i]
		if e.Session != session {
			continue
		}
		switch {
		case e.Do == Leave, e.Do == Unused:
			return ""
		case e.Do == Take && e.Answer != Refused && e.Answer != Needless:
			return e.Answer
		}
	}
	return ""
}

// last returns the latest License or Setting event, or the defaults.
func (h History) last(what string) Event {
	for i := range slices.Backward(h) {
		if h[i].Do == what {
			return h[i]
		}
	}
	return Event{None: true, Bind: "both", OneMachine: true}
}

// until iterates over all events with their indexes, followed by an empty event at time now.
func (h History) until(now time.Duration) iter.Seq2[int, *Event] {
	return func(yield func(int, *Event) bool) {
		for i := range h {
			if !yield(i, &h[i]) {
				return
			}
		}
		yield(len(h), &Event{At: now})
	}
}

// assignment is the state of a user's named or document seat.
type assignment struct {
	held     bool
	open     []int  // sessions on the seat
	machine  string // machine of the most recent session
	used     bool
	last     time.Duration // when the last session ended
	released bool
	gone     bool // its document was deleted
	over     bool // in quarantine: other users can have the seat from the time in free
	free     time.Duration
}

// assignment computes the state of one seat by replaying the whole history.
func (h History) assignment(kind, user, document string, now time.Duration) assignment {
	var b assignment
	for i, e := range h.until(now) {
		if b.over && e.At >= b.free {
			b = assignment{}
		}
		mine := e.User == user && (kind == Named || e.Document == document)
		switch {
		case e.Answer == Refused:
			continue
		case e.Do == Take && e.Answer == kind && mine && !e.Repeat:
			b.held, b.released, b.gone, b.over = true, false, false, false
			b.open, b.machine = append(b.open, e.Session), e.Machine
		case e.Do == Assign && e.Kind == kind && mine:
			b.held, b.released, b.gone, b.over = true, false, false, false
		case (e.Do == Leave || e.Do == Unused) && slices.Contains(b.open, e.Session):
			b.open = slices.DeleteFunc(b.open, func(s int) bool { return s == e.Session })
			if e.Do == Leave {
				b.used, b.last = true, e.At
			}
		case e.Do == Release && e.Kind == kind && mine:
			b.released = true
		case e.Do == Delete && kind == Document && e.Document == document && b.held:
			b.released, b.gone, b.over = true, true, false
		default:
			continue
		}
		if b.released && len(b.open) == 0 && !b.over {
			b.over, b.free = true, e.At+h[:i].quarantine(kind, b, e.At)
		}
	}
	return b
}

// quarantine returns how much longer a released seat stays reserved for its user.
func (h History) quarantine(kind string, b assignment, now time.Duration) time.Duration {
	switch {
	case b.gone, !b.used:
		return 0
	case kind == Document, h.Owned(Token, now) > 0:
		return 7 * day
	case now-b.last < day:
		return day
	}
	return 0
}

// owner identifies the holder of a seat. document is empty for a named seat.
type owner struct{ user, document string }

// owners returns the current holders of seats of a kind.
func (h History) owners(kind string, now time.Duration) []owner {
	var all []owner
	for i := range h {
		e := &h[i]
		if e.Do == Take && e.Answer != kind || e.Do == Assign && e.Kind != kind || e.Do != Take && e.Do != Assign {
			continue
		}
		o := owner{e.User, e.Document}
		if kind == Named {
			o.document = ""
		}
		if !slices.Contains(all, o) {
			all = append(all, o)
		}
	}
	return slices.DeleteFunc(all, func(o owner) bool { return !h.assignment(kind, o.user, o.document, now).held })
}

// sessionSeat is a session seat that is taken.
type sessionSeat struct {
	client  client
	since   time.Duration
	empty   bool
	session int
	again   bool // an earlier session has used it
}

// client identifies who may reuse a session seat: a user, or a machine if the user is anonymous.
type client struct{ user, machine string }

func clientOf(e *Event) client {
	if e.User != "" {
		return client{user: e.User}
	}
	return client{machine: e.Machine}
}

// sessionSeats returns the session seats that are taken. Each stays taken for at least 15 minutes.
func (h History) sessionSeats(now time.Duration) []sessionSeat {
	var all []sessionSeat
	for _, e := range h.until(now) {
		all = slices.DeleteFunc(all, func(c sessionSeat) bool { return c.empty && e.At >= c.since+15*minute })
		switch {
		case e.Do == Take && e.Answer == Session && !e.Repeat:
			n := slices.IndexFunc(all, func(c sessionSeat) bool { return c.empty && c.client == clientOf(e) })
			if n < 0 {
				all = append(all, sessionSeat{client: clientOf(e), since: e.At, session: e.Session})
				continue
			}
			all[n].empty, all[n].session, all[n].again = false, e.Session, true
		case e.Do == Leave, e.Do == Unused:
			for n, c := range all {
				if !c.empty && c.session == e.Session {
					all[n].empty = true
					if e.Do == Unused && !c.again {
						all[n].since = e.At - 15*minute // makes the seat free immediately
					}
				}
			}
		}
	}
	return slices.DeleteFunc(all, func(c sessionSeat) bool { return c.empty && now >= c.since+15*minute })
}

// sessionSeat returns the index of a session seat that the client left within its first 15 minutes, or -1.
func (h History) sessionSeat(who client, now time.Duration) int {
	return slices.IndexFunc(h.sessionSeats(now), func(c sessionSeat) bool { return c.empty && c.client == who })
}

// pass is a usage pass that was taken.
type pass struct {
	at      time.Duration
	session int
}

// passes returns all usage passes ever taken, except those of sessions that never began.
func (h History) passes() []pass {
	var all []pass
	for i := range h {
		switch e := &h[i]; {
		case e.Do == Take && e.Answer == Usage && !e.Repeat, e.Do == Renew && e.Answer == Usage:
			all = append(all, pass{e.At, e.Session})
		case e.Do == Unused && h[:i].seat(e.Session) == Usage:
			for n, p := range slices.Backward(all) {
				if p.session == e.Session { // refund the session's latest pass
					all = slices.Delete(all, n, n+1)
					break
				}
			}
		}
	}
	return all
}

// Taken returns the number of seats of a kind that are in use or reserved.
func (h History) Taken(kind string, now time.Duration) int {
	switch kind {
	case Named, Document:
		return len(h.owners(kind, now))
	case Session:
		return len(h.sessionSeats(now))
	}
	n := 0
	for _, p := range h.passes() {
		if now < p.at+28*day {
			n++
		}
	}
	return n
}

// Owned returns the number of seats of a kind that the license grants.
func (h History) Owned(kind string, now time.Duration) int {
	license := h.last(License)
	n := 0
	for _, t := range license.Terms {
		over := license.Until != 0 && now >= license.Until || t.Until != 0 && now >= t.Until
		if t.Kind == kind && now >= t.From && !over {
			n += t.Count
		}
	}
	return n
}

// Room returns how many more seats of a kind can be taken. License tokens pay for seats beyond the owned ones: one token buys a
// named seat or ten passes.
func (h History) Room(kind string, now time.Duration) int {
	room := h.Owned(kind, now) - h.Taken(kind, now)
	tokens := h.Owned(Token, now)
	switch kind {
	case Named:
		for passes := h.Taken(Usage, now) - h.Owned(Usage, now); passes > 0 && tokens > 0; passes -= 10 {
			tokens--
		}
		return room + tokens
	case Usage:
		if named := h.Taken(Named, now) - h.Owned(Named, now); named > 0 {
			tokens = max(tokens-named, 0)
		}
		return room + 10*tokens
	}
	return room
}
