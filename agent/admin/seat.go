package admin

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func listSeats(c *call) (api.List[api.Seat], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.Seat]{}, err
	}
	f := api.SeatFilter{User: c.param("user"), Kind: c.param("kind"), Node: c.param("node"), Document: c.param("document")}
	if f.Returning, err = c.boolParam("returning"); err != nil {
		return api.List[api.Seat]{}, err
	}
	if f.Kind != "" && !slices.Contains(fsm.SeatKinds(), fsm.SeatKind(f.Kind)) {
		return api.List[api.Seat]{}, invalidParameter("kind", f.Kind, "use named, document, session or usage")
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Seat]{}, err
	}
	f.User, f.Document = canonicalUser(v, f.User), documentKey(v, f.Document)
	var on peer.ID
	if f.Node != "" {
		n, err := findNode(v, f.Node)
		if err != nil {
			return api.List[api.Seat]{}, err
		}
		on = n.ID
	}
	rows := slices.DeleteFunc(takenSeats(v, fsm.StampOf(c.now())), func(r seatRow) bool { return !seatMatches(f, r.Seat, on) })
	return listOf(w, rows, func(r seatRow) string { return r.key }, func(r seatRow) api.Seat { return r.Seat }), nil
}

// seatMatches reports whether a seat matches the filter; on is the filter's node, "" for any.
func seatMatches(f api.SeatFilter, s api.Seat, on peer.ID) bool {
	return (f.User == "" || s.User == f.User) && (f.Kind == "" || s.Kind == f.Kind) && (f.Document == "" || s.Document == f.Document) &&
		(on == "" || slices.ContainsFunc(s.Nodes, func(r api.Ref) bool { return r.ID == on })) &&
		(!f.Returning || s.State == api.SeatReturning || s.State == api.SeatReleased)
}

// seatRow is a seat and its sort key.
type seatRow struct {
	api.Seat
	key string
}

// takenSeats returns all seats that are not free, sorted by kind and user. It merges four tables: seats assigned to users, seats of
// open sessions, seats of sessions that ended early, and usage passes.
func takenSeats(v fsm.View, now fsm.Stamp) []seatRow {
	var out []seatRow
	add := func(s api.Seat, m fsm.Meta, sub string) {
		s.Row, s.Nodes = rowOf(m), list(s.Nodes)
		key := fmt.Sprintf("%s\x00%s\x00%s\x00%020d%s", s.Kind, truncate(s.User, 256), truncate(s.Document, 256), m.Created, sub)
		out = append(out, seatRow{s, key})
	}
	used, passes := map[seatHolder][]api.Ref{}, map[uint64]*fsm.Seat{}
	for s := range v.Seats() {
		ref := refOf(v, s.Node)
		switch s.Kind {
		case fsm.SeatSession:
			add(api.Seat{
				Kind: string(s.Kind), State: api.SeatInUse, User: s.User, Document: s.Document, Machine: s.Machine, Sessions: 1, Nodes: []api.Ref{ref}, Since: s.Since.Time(),
			}, s.Meta, "s")
		case fsm.SeatUsage:
			passes[s.Pass] = s
		default:
			if h := seatHolderOf(s); !slices.Contains(used[h], ref) {
				used[h] = append(used[h], ref)
			}
		}
	}
	for a := range v.Assignments() {
		if a.Free == 0 || a.Free > now {
			add(assignmentOf(a, used[seatHolder{a.Kind, a.User, a.Document}]), a.Meta, "a")
		}
	}
	for h := range v.HeldSeats() {
		if h.Free > now {
			add(heldSeatOf(h), h.Meta, fmt.Sprintf("h%x", h.Session))
		}
	}
	for p := range v.Passes() {
		if p.Free() > now {
			add(usageSeatOf(v, p, passes[p.Created]), p.Meta, "p")
		}
	}
	slices.SortFunc(out, func(a, b seatRow) int { return cmp.Compare(a.key, b.key) })
	return out
}

// seatHolder identifies a named or document seat.
type seatHolder struct {
	kind           fsm.SeatKind
	user, document string
}

func seatHolderOf(s *fsm.Seat) seatHolder {
	h := seatHolder{s.Kind, s.User, ""}
	if s.Kind == fsm.SeatDocument {
		h.document = s.Document
	}
	return h
}

func assignmentOf(a *fsm.Assignment, on []api.Ref) api.Seat {
	s := api.Seat{
		Kind: string(a.Kind), State: api.SeatAssigned, User: a.User, Document: a.Document, Machine: a.Machine, Sessions: a.Open, Nodes: on,
		By: a.By, Since: a.Since.Time(), Used: a.Used.Time(), Free: a.Free.Time(),
	}
	switch {
	case a.Free != 0:
		s.State = api.SeatReturning
	case a.Released != 0:
		s.State = api.SeatReleased
	case a.Open > 0:
		s.State = api.SeatInUse
	}
	return s
}

// heldSeatOf shows a seat whose session ended early. Its client is a user or, if unknown, an
// address.
func heldSeatOf(h *fsm.HeldSeat) api.Seat {
	s := api.Seat{Kind: string(fsm.SeatSession), State: api.SeatReturning, Since: h.Since.Time(), Free: h.Free.Time()}
	if user, ok := strings.CutPrefix(h.Client, "u\x00"); ok {
		s.User = user
	} else {
		s.Machine = strings.TrimPrefix(h.Client, "m\x00")
	}
	return s
}

func usageSeatOf(v fsm.View, p *fsm.Pass, on *fsm.Seat) api.Seat {
	s := api.Seat{Kind: string(fsm.SeatUsage), State: api.SeatReturning, User: p.User, Document: p.Document, Since: p.At.Time(), Free: p.Free().Time()}
	if on != nil {
		s.State, s.Machine, s.Sessions, s.Nodes = api.SeatInUse, on.Machine, 1, []api.Ref{refOf(v, on.Node)}
	}
	return s
}

func assignSeat(c *call, in api.SeatSpec) (api.Seat, error) {
	v, err := c.read()
	if err != nil {
		return api.Seat{}, err
	}
	kind, user, document := seatKind(in.Document), canonicalUser(v, in.User), documentKey(v, in.Document)
	if _, err := c.propose(&fsm.AssignSeat{Kind: kind, User: user, Document: document}); err != nil {
		return api.Seat{}, err
	}
	return c.seatOf(kind, user, document), nil
}

// seatKind returns SeatDocument if a document is given, and SeatNamed otherwise.
func seatKind(document string) fsm.SeatKind {
	if document != "" {
		return fsm.SeatDocument
	}
	return fsm.SeatNamed
}

// seatOf returns a user's seat after a change. If the seat was freed immediately, it returns a placeholder that is free as of now.
func (c *call) seatOf(k fsm.SeatKind, user, document string) api.Seat {
	for _, r := range takenSeats(c.view, fsm.StampOf(c.now())) {
		if r.Kind == string(k) && r.User == user && r.Document == document {
			return r.Seat
		}
	}
	return api.Seat{Kind: string(k), State: api.SeatReturning, User: user, Document: document, Nodes: []api.Ref{}, Since: c.now(), Free: c.now()}
}

func releaseSeat(c *call, _ api.Nothing) (api.Seat, error) {
	user, document := c.r.PathValue("user"), c.param("document")
	if c.query().Has("document") && document == "" {
		return api.Seat{}, invalidParameter("document", "", "name a document, or leave it out for the named seat")
	}
	v, err := c.read()
	if err != nil {
		return api.Seat{}, err
	}
	kind := seatKind(document)
	// Prefer an exact match, which may be a seat under an old spelling that has not been merged yet.
	if v.Assignment(kind, user, document) == nil {
		user, document = canonicalUser(v, user), documentKey(v, document)
	}
	if _, err := c.propose(&fsm.ReleaseSeat{Kind: kind, User: user, Document: document, If: c.condition.match}); err != nil {
		return api.Seat{}, err
	}
	return c.seatOf(kind, user, document), nil
}

func freeDocument(c *call, _ api.Nothing) (api.Nothing, error) {
	v, err := c.read()
	if err != nil {
		return api.Nothing{}, err
	}
	_, err = c.propose(&fsm.FreeDocument{Document: documentKey(v, c.r.PathValue("document"))})
	return api.Nothing{}, err
}
