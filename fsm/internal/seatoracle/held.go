package seatoracle

import (
	"iter"
	"slices"
	"time"
)

// until is everything that happened, numbered, and at last that it is now.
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

// bond ties a named or document seat to a user.
type bond struct {
	held     bool
	open     []int  // sessions on it
	machine  string // of the last one that came
	used     bool
	last     time.Duration // when the last session ended
	released bool
	gone     bool // its document was deleted
	over     bool // somebody else may have it from free on
	free     time.Duration
}

// bond follows one seat through the whole history.
func (h History) bond(kind, user, document string, now time.Duration) bond {
	var b bond
	for i, e := range h.until(now) {
		if b.over && e.At >= b.free {
			b = bond{}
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

// quarantine is how long a seat stays with its user from now on.
func (h History) quarantine(kind string, b bond, now time.Duration) time.Duration {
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

// owner is a user who may have a seat: a named one, without a document, or one for a document.
type owner struct{ user, document string }

// owners are those who have a seat of a kind, of all that were ever given one.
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
	return slices.DeleteFunc(all, func(o owner) bool { return !h.bond(kind, o.user, o.document, now).held })
}

// chair is a session seat that is taken.
type chair struct {
	client  client
	since   time.Duration
	empty   bool
	session int
	again   bool // an earlier session has used it
}

// client is who takes the same session seat again: a user, or a machine when nobody is known.
type client struct{ user, machine string }

func clientOf(e *Event) client {
	if e.User != "" {
		return client{user: e.User}
	}
	return client{machine: e.Machine}
}

// chairs are the session seats that are taken: each for 15 minutes at least.
func (h History) chairs(now time.Duration) []chair {
	var all []chair
	for _, e := range h.until(now) {
		all = slices.DeleteFunc(all, func(c chair) bool { return c.empty && e.At >= c.since+15*minute })
		switch {
		case e.Do == Take && e.Answer == Session && !e.Repeat:
			n := slices.IndexFunc(all, func(c chair) bool { return c.empty && c.client == clientOf(e) })
			if n < 0 {
				all = append(all, chair{client: clientOf(e), since: e.At, session: e.Session})
				continue
			}
			all[n].empty, all[n].session, all[n].again = false, e.Session, true
		case e.Do == Leave, e.Do == Unused:
			for n, c := range all {
				if !c.empty && c.session == e.Session {
					all[n].empty = true
					if e.Do == Unused && !c.again {
						all[n].since = e.At - 15*minute // over at once
					}
				}
			}
		}
	}
	return slices.DeleteFunc(all, func(c chair) bool { return c.empty && now >= c.since+15*minute })
}

// chair is the number of one that a client has left too early; -1 when there is none.
func (h History) chair(who client, now time.Duration) int {
	return slices.IndexFunc(h.chairs(now), func(c chair) bool { return c.empty && c.client == who })
}

// pass is one that was taken.
type pass struct {
	at      time.Duration
	session int
}

// passes are all that were ever taken, but for those of sessions that never began.
func (h History) passes() []pass {
	var all []pass
	for i := range h {
		switch e := &h[i]; {
		case e.Do == Take && e.Answer == Usage && !e.Repeat, e.Do == Renew && e.Answer == Usage:
			all = append(all, pass{e.At, e.Session})
		case e.Do == Unused && h[:i].seat(e.Session) == Usage:
			for n, p := range slices.Backward(all) {
				if p.session == e.Session { // the last one: it paid for nothing
					all = slices.Delete(all, n, n+1)
					break
				}
			}
		}
	}
	return all
}

// Taken is how many seats of a kind are taken: those that are held for somebody count, too.
func (h History) Taken(kind string, now time.Duration) int {
	switch kind {
	case Named, Document:
		return len(h.owners(kind, now))
	case Session:
		return len(h.chairs(now))
	}
	n := 0
	for _, p := range h.passes() {
		if now < p.at+28*day {
			n++
		}
	}
	return n
}

// Owned is how many of a kind the license grants.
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

// Room is how many more seats of a kind may be taken. Tokens pay for what is taken beyond the seats of
// a kind: one for a named seat, one for ten passes.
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
