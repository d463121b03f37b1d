// Package seatoracle is a reference implementation of seat allocation, which tests compare with fsm. It is deliberately naive: it
// stores only the list of events and replays it for every query. It imports no usher package, so that it cannot share a bug with
// the code that it checks.
//
// The rules are described at the top of fsm/seat.go.
package seatoracle

import (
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
