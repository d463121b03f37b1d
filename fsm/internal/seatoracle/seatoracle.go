// Package seatoracle says who gets which seat, for tests that compare it with fsm. It is as naive as
// it can be: it remembers nothing but what happened, and reads all of that again for every question.
// It imports nothing of usher, so that it cannot share a mistake with what it checks.
//
// The rules are in the comment at the top of fsm/seat.go.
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

// What can happen.
const (
	Take    = "take"    // a session asks for a seat
	Renew   = "renew"   // a session stays longer than its pass lasts
	Leave   = "leave"   // a session ends
	Unused  = "unused"  // a session ends that never began
	Assign  = "assign"  // a user is given a seat
	Release = "release" // a seat is taken from its user
	Delete  = "delete"  // a document is deleted
	License = "license" // another license counts from now on
	Setting = "setting" // other settings count from now on
)

// Kinds of seats, and answers: a session gets a seat of a kind, needs none, or is refused. Everything
// else that is carried out is answered by Done.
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

// Event is something that happened or is asked for.
type Event struct {
	At       time.Duration // since the beginning
	Do       string
	Session  int
	Kind     string // of the seat that is assigned or released
	User     string // "" when nobody is known
	Document string
	Machine  string

	Terms []Term        // of a license; without any it counts no seats
	None  bool          // the license was taken back
	Until time.Duration // the license as a whole ends; 0: never

	Bind       string // who comes without a seat gets one for good: both, document, named or none
	OneMachine bool   // the sessions on a named seat come from one machine at a time
	Required   bool   // without a license no session opens

	Answer string // what became of it
	Repeat bool   // the session had its seat already
}

// Term is a number of seats that a license grants.
type Term struct {
	Kind  string
	Count int
	From  time.Duration
	Until time.Duration // exclusive; 0: for ever
}

// History is everything that happened, in order.
type History []Event

// Tell returns the history with one more event, whose answer it works out. Time never goes back: what
// is said to have happened earlier than the last event happened together with it.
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
		b := h.bond(e.Kind, e.User, e.Document, e.At)
		if h.last(License).None || b.held && !b.released || !b.held && h.Room(e.Kind, e.At) <= 0 {
			return Refused
		}
	case Release:
		if b := h.bond(e.Kind, e.User, e.Document, e.At); !b.held || b.released {
			return Refused
		}
	case Delete:
		if !slices.ContainsFunc(h.owners(Document, e.At), func(o owner) bool { return o.document == e.Document }) {
			return Refused
		}
	}
	return Done
}

// take is the order of taking: what the user has, named, document, session, usage.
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
	if h.chair(clientOf(&e), e.At) >= 0 || h.Room(Session, e.At) > 0 {
		return Session
	}
	if h.Room(Usage, e.At) > 0 {
		return Usage
	}
	return Refused
}

// seats is whether a license counts any.
func (e Event) seats() bool {
	return slices.ContainsFunc(e.Terms, func(t Term) bool { return t.Kind != Nodes })
}

// closed is whether nobody gets a seat, whatever is free: there is no license and must be one, or
// nothing in it is valid now.
func (h History) closed(now time.Duration) bool {
	license := h.last(License)
	if license.None {
		return h.last(Setting).Required
	}
	valid := slices.ContainsFunc(license.Terms, func(t Term) bool { return now >= t.From && (t.Until == 0 || now < t.Until) })
	return license.Until != 0 && now >= license.Until || len(license.Terms) > 0 && !valid
}

// own is the seat that a user has, or gets for good; "" for none.
func (h History) own(e, set Event) string {
	named, document := h.bond(Named, e.User, "", e.At), bond{}
	if e.Document != "" {
		document = h.bond(Document, e.User, e.Document, e.At)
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

// renew takes the next pass, no earlier than a minute before the last one is over.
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

// seat is the kind of seat that a session has; "" when it has none.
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

// last is the license or the settings that count.
func (h History) last(what string) Event {
	for i := range slices.Backward(h) {
		if h[i].Do == what {
			return h[i]
		}
	}
	return Event{None: true, Bind: "both", OneMachine: true}
}
