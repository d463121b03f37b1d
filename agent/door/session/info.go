package session

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/fsm/peer"
)

// Info is a snapshot of a local session.
type Info struct {
	ID         ID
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
	HadSocket  bool       // it has had a WebSocket
	Moved      *Departure // nil unless this agent knows that the session has moved
	Door       peer.ID    // the entry door; "" if unknown
	Choice     Choice     // why the session is on this engine
	Hosted     bool       // it shares the seat of another session
	Returning  bool       // its user had an earlier session on this engine
}

// List returns the local sessions that keep accepts, oldest first. A nil keep accepts all. keep must not call the owner.
func (o *Owner) List(keep func(Info) bool) []Info {
	var out []Info
	o.Each(func(s Info) {
		if keep == nil || keep(s) {
			out = append(out, s)
		}
	})
	slices.SortFunc(out, func(a, b Info) int {
		return cmp.Or(a.Created.Compare(b.Created), bytes.Compare(a.ID[:], b.ID[:]))
	})
	return out
}

// Each calls f for the local sessions in any order, which is much cheaper than List. f must not call the owner.
func (o *Owner) Each(f func(Info)) { o.table.each(func(r *Session) { f(o.infoOf(r)) }) }

// From returns the first n local sessions in the order of their IDs, beginning at an ID, and the number of all others. Unlike Each, it
// describes only those that it returns.
func (o *Owner) From(first ID, n int) (page []Info, others int) {
	var ids []ID
	o.table.each(func(r *Session) {
		others++
		if bytes.Compare(r.ID[:], first[:]) >= 0 {
			ids = append(ids, r.ID)
		}
	})
	slices.SortFunc(ids, func(a, b ID) int { return bytes.Compare(a[:], b[:]) })

	for i := 0; i < len(ids) && len(page) < n; i++ {
		others--
		if s, isOpen := o.Lookup(ids[i]); isOpen {
			page = append(page, s)
		}
	}
	return page, others
}

// Lookup returns a local session, or false if it is not here.
func (o *Owner) Lookup(id ID) (Info, bool) {
	s := o.table.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.rows[id]
	if r == nil {
		return Info{}, false
	}
	return o.infoOf(r), true
}

// Has reports whether a session is open on a local engine.
func (o *Owner) Has(id ID) bool {
	s := o.table.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.rows[id] != nil
}

// Loads returns the load of each local engine, sorted by name. Permille is -1 and Usage has only Work, because the owner does not
// know the other signals. A closed session counts until its last request has ended, so that a drain waits for it.
func (o *Owner) Loads() []peer.EngineLoad {
	out := make([]peer.EngineLoad, 0, len(o.Engines()))
	traced := o.countTraced()
	for _, e := range o.Engines() {
		l := e.load(o.reportedHealth(e), o.cfg.Now().UnixNano())
		// If only the circuit breaker is open, another node must not take over, or each would send the engine requests in turn.
		if probed, _ := e.Health(); probed == peer.Healthy && l.Health != probed && o.routes().Has(l.Name) {
			l.Busy = true
		}
		l.Tripped = e.Circuit.Status(o.cfg.Now(), o.cfg.Circuit()).State != circuit.Closed
		l.Traced = traced[l.Name]
		l.Sessions += o.closing.unfinished(e, o.table)
		out = append(out, l)
	}
	slices.SortFunc(out, func(a, b peer.EngineLoad) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// Users counts the distinct users with local sessions. Each anonymous session counts as one user.
func (o *Owner) Users() int {
	known, nobody := map[string]struct{}{}, 0
	o.table.each(func(r *Session) {
		if r.user == "" {
			nobody++
		} else {
			known[r.user] = struct{}{}
		}
	})
	return len(known) + nobody
}

// Count returns the number of sessions on all local engines that a stop waits for.
func (o *Owner) Count() int {
	n := 0
	for _, e := range o.Engines() {
		n += e.Awaited(e.count())
	}
	return n
}

// infoOf returns a snapshot of a session. The caller must hold the lock of its shard.
func (o *Owner) infoOf(r *Session) Info {
	s := Info{
		ID: r.ID, Engine: r.Engine.ID, Created: o.wallTime(r.created), LastSeen: o.wallTime(r.seen),
		Documents: slices.Sorted(slices.Values(r.documents)), User: r.user,
		Requests: r.requests, InFlight: int(r.inFlight) - len(r.sockets), WebSockets: len(r.sockets), HadSocket: r.hadSocket,
		Door: r.door, Choice: r.choice.export(), Hosted: r.flags&flagHosted != 0, Returning: r.isReturning(),
	}
	for former := r.former; former != nil; former = former.former {
		s.InFlight += int(former.inFlight) - len(former.sockets)
		s.WebSockets += len(former.sockets)
	}
	if len(r.documents) > 0 {
		s.First = r.documents[0]
	}
	if m := r.origin; m != nil {
		s.Moved = &Departure{m.From, m.Why, o.wallTime(m.at)}
	}
	if r.addr.IsValid() {
		s.Client = r.addr.String()
	}
	return s
}

// isReturning reports whether the session's user had an earlier session on its engine. An adopted session always had a trace: its own.
func (r *Session) isReturning() bool {
	return r.flags&flagReturning != 0 && (!r.adopted || r.flags&flagInherited != 0)
}

// wallTime converts a monotonic time in Unix nanoseconds to wall time.
func (o *Owner) wallTime(at int64) time.Time {
	return o.cfg.Wall().Add(time.Duration(at - o.cfg.Now().UnixNano()))
}

// Choice explains why a session is on its engine.
type Choice struct {
	// Adopted means that the session predates this agent's start, Moved that it came from another engine, and Keyed that it is derived
	// from a client key.
	Adopted, Moved, Keyed bool
	Engines, Holders      int  // how many engines accepted sessions, including this one, and how many had the document loaded
	Held, ByDocument      bool // this engine had the document loaded (Held); the strategy prefers such engines (ByDocument)
}

// choice records how a session was placed and how many engines were available, so that operators can see why it is on its engine.
// It is compact because every session has one.
type choice struct {
	opening          byte // an index into openings
	held, documented bool // see Choice.Held and Choice.ByDocument
	engines, holders uint16
}

// openings lists the ways in which a session opens. "" means that it was adopted: its cookie predates this agent's start.
func openings() [4]OpenMode { return [...]OpenMode{"", OpenNew, OpenMove, OpenKey} }

func openingOf(how OpenMode) byte {
	all := openings()
	return byte(max(slices.Index(all[:], how), 0))
}

func (c choice) export() Choice {
	how := openings()[c.opening]
	return Choice{
		Adopted: how == "", Moved: how == OpenMove, Keyed: how == OpenKey,
		Engines: int(c.engines), Holders: int(c.holders), Held: c.held, ByDocument: c.documented,
	}
}

// choose returns the choice to store for a session that opens on e.
func (o *Owner) choose(e peer.EngineID, how OpenMode, document string) choice {
	if how == "" { // an adopted session was not placed by this agent
		return choice{}
	}
	c := o.cfg.Alternatives(e, document)
	c.Moved = how == OpenMove
	c.Keyed = how == OpenKey
	return choiceOf(c)
}

// choiceOf is the inverse of choice.export.
func choiceOf(c Choice) choice {
	how := OpenNew
	switch {
	case c.Adopted:
		how = ""
	case c.Moved:
		how = OpenMove
	case c.Keyed:
		how = OpenKey
	}
	return choice{
		opening: openingOf(how), held: c.Held, documented: c.ByDocument,
		engines: uint16(min(max(c.Engines, 0), math.MaxUint16)), holders: uint16(min(max(c.Holders, 0), math.MaxUint16)),
	}
}
