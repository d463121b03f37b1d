package licenses

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func listSeats(c *rest.Call) (api.List[api.Seat], error) {
	w, err := c.ParsePage()
	if err != nil {
		return api.List[api.Seat]{}, err
	}
	f := api.SeatFilter{User: c.Param("user"), Kind: c.Param("kind"), Node: c.Param("node"), Document: c.Param("document")}
	if f.Returning, err = c.BoolParam("returning"); err != nil {
		return api.List[api.Seat]{}, err
	}
	if f.Kind != "" && !slices.Contains(fsm.SeatKinds(), fsm.SeatKind(f.Kind)) {
		return api.List[api.Seat]{}, rest.InvalidParameter("kind", f.Kind, "use named, document, session or usage")
	}
	v, err := c.Read()
	if err != nil {
		return api.List[api.Seat]{}, err
	}
	f.User, f.Document = rest.CanonicalUser(v, f.User), rest.DocumentKey(v, f.Document)
	var on peer.ID
	if f.Node != "" {
		n, err := rest.FindNode(v, f.Node)
		if err != nil {
			return api.List[api.Seat]{}, err
		}
		on = n.ID
	}

	return seatPage(v, fsm.StampOf(c.Now()), w, func(s api.Seat) bool { return seatMatches(f, s, on) }), nil
}

// maxKeyName is the length in bytes at which a name is cut in a cursor, and wholeKeyName one that such a cut always keeps.
const (
	maxKeyName   = 256
	wholeKeyName = maxKeyName - utf8.UTFMax
)

// seatPage returns a page of the taken seats that match. Of the assigned seats, it visits only those from the cursor to the page's end.
func seatPage(v fsm.View, now fsm.Stamp, w rest.PageRequest, matches func(api.Seat) bool) api.List[api.Seat] {
	page := rest.TopN[seatRow]{Limit: w.Limit + 1, Compare: rest.ByKey[api.Seat]}
	var key []byte

	kind, after, _ := strings.Cut(w.After, "\x00")
	user, _, _ := strings.Cut(after, "\x00")
	assigned := func(yield func(*fsm.Assignment) bool) {
		for a := range v.AssignmentsFrom(fsm.SeatKind(kind), user[:min(len(user), wholeKeyName)]) {
			// The table has the order of the page, except among names that are cut.
			isWhole := max(len(a.User), len(a.Document)) <= wholeKeyName
			key = appendSeatKey(key[:0], api.Seat{Kind: string(a.Kind), User: a.User, Document: a.Document}, fsm.Meta{}, "")
			last, isFull := page.Last()
			isPastPage := isFull && isWhole && string(key) > last.Key
			if isPastPage || !yield(a) {
				return
			}
		}
	}

	eachTakenSeat(v, now, assigned, func(s api.Seat, m fsm.Meta, sub string) {
		key = appendSeatKey(key[:0], s, m, sub)
		last, isFull := page.Last()
		isOnPage := string(key) > w.After && (!isFull || string(key) < last.Key)
		if isOnPage && matches(s) {
			page.Add(seatRow{Key: string(key), Row: withRow(s, m)})
		}
	})
	return rest.ListOf(w, page.Sorted(), func(r seatRow) string { return r.Key }, func(r seatRow) api.Seat { return r.Row })
}

// SeatsOf returns the seats that a user has, or that have yet to return from that user.
func SeatsOf(v fsm.View, user string, now time.Time) []api.Seat {
	out := []api.Seat{}
	eachTakenSeat(v, fsm.StampOf(now), v.Assignments(), func(s api.Seat, m fsm.Meta, _ string) {
		if s.User == user {
			out = append(out, withRow(s, m))
		}
	})
	return out
}

// seatMatches reports whether a seat matches the filter; on is the filter's node, "" for any.
func seatMatches(f api.SeatFilter, s api.Seat, on peer.ID) bool {
	return (f.User == "" || s.User == f.User) && (f.Kind == "" || s.Kind == f.Kind) && (f.Document == "" || s.Document == f.Document) &&
		(on == "" || slices.ContainsFunc(s.Nodes, func(r api.Ref) bool { return r.ID == on })) &&
		(!f.Returning || s.State == api.SeatReturning || s.State == api.SeatReleased)
}

type seatRow = rest.Keyed[api.Seat]

// appendSeatKey appends the key that sorts seats by kind and user. sub distinguishes rows that one command has created.
func appendSeatKey(key []byte, s api.Seat, m fsm.Meta, sub string) []byte {
	for _, part := range []string{s.Kind, excerpt.Of(s.User, maxKeyName), excerpt.Of(s.Document, maxKeyName)} {
		key = append(append(key, part...), 0)
	}
	return append(binary.BigEndian.AppendUint64(key, m.Created), sub...)
}

func withRow(s api.Seat, m fsm.Meta) api.Seat {
	s.Row, s.Nodes = rest.RowOf(m), rest.NonNil(s.Nodes)
	return s
}

// eachTakenSeat calls add for all seats that are not free. It merges four tables: the given assigned seats, seats of open sessions,
// seats of sessions that ended early, and usage passes.
func eachTakenSeat(v fsm.View, now fsm.Stamp, assigned iter.Seq[*fsm.Assignment], add func(s api.Seat, m fsm.Meta, sub string)) {
	used, passes := map[seatHolder][]api.Ref{}, map[uint64]*fsm.Seat{}
	refs := map[peer.ID]api.Ref{}
	for _, n := range v.Nodes() {
		refs[n.ID] = rest.RefOf(v, n.ID)
	}

	for s := range v.Seats() {
		ref := cmp.Or(refs[s.Node], api.Ref{ID: s.Node})
		switch s.Kind {
		case fsm.SeatSession:
			add(api.Seat{
				Kind: string(s.Kind), State: api.SeatInUse, User: s.User, Document: s.Document, Machine: s.Machine, Sessions: 1,
				Nodes: []api.Ref{ref}, Since: s.Since.Time(),
			}, s.Meta, "s")
		case fsm.SeatUsage:
			passes[s.Pass] = s
		default:
			if h := seatHolderOf(s); !slices.Contains(used[h], ref) {
				used[h] = append(used[h], ref)
			}
		}
	}
	for a := range assigned {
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

// heldSeatOf returns the API form of a seat that is still held after its session ended early. The result names the seat's user or, if
// the user is unknown, the client's address.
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
	s := api.Seat{
		Kind: string(fsm.SeatUsage), State: api.SeatReturning, User: p.User, Document: p.Document, Since: p.At.Time(),
		Free: p.Free().Time(),
	}
	if on != nil {
		s.State, s.Machine, s.Sessions, s.Nodes = api.SeatInUse, on.Machine, 1, []api.Ref{rest.RefOf(v, on.Node)}
	}
	return s
}

func assignSeat(c *rest.Call, in api.SeatSpec) (api.Seat, error) {
	v, err := c.Read()
	if err != nil {
		return api.Seat{}, err
	}
	if err := checkDocument(in.Document); err != nil {
		return api.Seat{}, err
	}

	kind, user, document := seatKind(in.Document), rest.CanonicalUser(v, in.User), rest.DocumentKey(v, in.Document)
	if _, err := c.Propose(&fsm.AssignSeat{Kind: kind, User: user, Document: document}); err != nil {
		return api.Seat{}, err
	}
	return seatOf(c, kind, user, document), nil
}

func assignSeats(c *rest.Call, in api.SeatHolders) (out api.AssignedSeats, _ error) {
	v, err := c.Read()
	if err != nil {
		return out, err
	}
	if err := checkDocument(in.Document); err != nil {
		return out, err
	}

	kind, document := seatKind(in.Document), rest.DocumentKey(v, in.Document)
	var users []string
	for _, name := range in.Users {
		if strings.Contains(name, "\n") {
			return out, rest.Invalid(fmt.Sprintf("the name %.64q has a line break", name), "")
		}
		users = append(users, rest.CanonicalUser(v, name))
	}
	users = slices.Compact(slices.Sorted(slices.Values(users)))

	for _, user := range users {
		if a := v.Assignment(kind, user, document); a != nil && a.Released == 0 {
			out.Held++
		}
	}
	out.Assigned = len(users) - out.Held

	stages, commit := fsm.NewSeatList(kind, document, users)
	return out, c.ProposeStaged(v, stages, commit)
}

// checkDocument refuses a name that no document can have.
func checkDocument(name string) error {
	if strings.ContainsFunc(name, unicode.IsControl) {
		return rest.Invalid(fmt.Sprintf("the document %.64q has a control character", name), "usher document list shows the names")
	}
	return nil
}

// seatKind returns SeatDocument if a document is given, and SeatNamed otherwise.
func seatKind(document string) fsm.SeatKind {
	if document != "" {
		return fsm.SeatDocument
	}
	return fsm.SeatNamed
}

// seatOf returns a user's seat after a change. If the seat was freed immediately, it returns a placeholder that is free as of now.
func seatOf(c *rest.Call, k fsm.SeatKind, user, document string) api.Seat {
	a := c.View.Assignment(k, user, document)
	if a == nil || a.Free != 0 && a.Free <= fsm.StampOf(c.Now()) {
		return api.Seat{
			Kind: string(k), State: api.SeatReturning, User: user, Document: document, Nodes: []api.Ref{}, Since: c.Now(), Free: c.Now(),
		}
	}

	var on []api.Ref
	for s := range c.View.Seats() {
		if a.Open == 0 { // This is usual, and saves the search.
			break
		}
		if seatHolderOf(s) == (seatHolder{k, user, document}) && !slices.Contains(on, rest.RefOf(c.View, s.Node)) {
			on = append(on, rest.RefOf(c.View, s.Node))
		}
	}
	return withRow(assignmentOf(a, on), a.Meta)
}

func releaseSeat(c *rest.Call, _ api.Nothing) (api.Seat, error) {
	user, document := c.Request.PathValue("user"), c.Param("document")
	if c.Query().Has("document") && document == "" {
		return api.Seat{}, rest.InvalidParameter("document", "", "name a document, or leave it out for the named seat")
	}
	v, err := c.Read()
	if err != nil {
		return api.Seat{}, err
	}
	kind := seatKind(document)
	// Prefer an exact match, which may be a seat under an old spelling that has not been merged yet.
	if v.Assignment(kind, user, document) == nil {
		user, document = rest.CanonicalUser(v, user), rest.DocumentKey(v, document)
	}
	if _, err := c.Propose(&fsm.ReleaseSeat{Kind: kind, User: user, Document: document, If: c.Condition.Match}); err != nil {
		return api.Seat{}, err
	}
	return seatOf(c, kind, user, document), nil
}

func freeDocument(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	v, err := c.Read()
	if err != nil {
		return api.Nothing{}, err
	}
	_, err = c.Propose(&fsm.FreeDocument{Document: rest.DocumentKey(v, c.Request.PathValue("document"))})
	return api.Nothing{}, err
}

// listSeatDays counts the seats of users by the day on which they were taken.
func listSeatDays(_ *rest.Call, v fsm.View) (api.List[api.SeatDay], error) {
	return api.List[api.SeatDay]{Items: seatDays(v)}, nil
}

func seatDays(v fsm.View) []api.SeatDay {
	taken := map[api.SeatDay]int{}
	for a := range v.Assignments() {
		if a.Released == 0 && !a.Gone {
			taken[api.SeatDay{Day: a.Since.Time().UTC().Format(time.DateOnly), Kind: string(a.Kind)}]++
		}
	}
	out := make([]api.SeatDay, 0, len(taken))
	for day, n := range taken {
		day.Taken = n
		out = append(out, day)
	}
	slices.SortFunc(out, func(a, b api.SeatDay) int { return cmp.Or(cmp.Compare(b.Day, a.Day), cmp.Compare(a.Kind, b.Kind)) })
	return out
}

func listSeatGroups(_ *rest.Call, v fsm.View, w rest.PageRequest) (api.List[api.SeatGroup], error) {
	seats := seatsByGroup(v)
	return rest.ListOf(w, v.SeatGroups(), func(g *fsm.SeatGroup) string { return g.Group }, func(g *fsm.SeatGroup) api.SeatGroup {
		return seatGroupOf(g, seats[g.Group])
	}), nil
}

// groupSeats counts the seats that were assigned through a group.
type groupSeats struct{ users, inUse int }

func seatsByGroup(v fsm.View) map[string]groupSeats {
	out := map[string]groupSeats{}
	for a := range v.Assignments() {
		group := a.Group()
		if group == "" || a.Released != 0 {
			continue
		}
		n := out[group]
		if n.users++; a.Open > 0 {
			n.inUse++
		}
		out[group] = n
	}
	return out
}

func seatGroupOf(g *fsm.SeatGroup, n groupSeats) api.SeatGroup {
	return api.SeatGroup{Row: rest.RowOf(g.Meta), Group: g.Group, Users: n.users, InUse: n.inUse, By: g.By, At: g.At.Time()}
}

func putSeatGroup(c *rest.Call, _ api.Nothing) (api.SeatGroup, error) {
	name := grant.Group(c.Request.PathValue("group"))
	if _, err := c.Propose(&fsm.PutSeatGroup{Group: name, Seats: true}); err != nil {
		return api.SeatGroup{}, err
	}
	out := api.SeatGroup{Group: name}
	for _, g := range c.View.SeatGroups() {
		if g.Group == name {
			out = seatGroupOf(g, seatsByGroup(c.View)[name])
		}
	}
	out.Warnings = seatGroupWarnings(c.View)
	return out, nil
}

// seatGroupWarnings explains why members of a group may get no seats, or why users outside it get seats too.
func seatGroupWarnings(v fsm.View) []string {
	var out []string
	signIn := func(v fsm.View) bool {
		return slices.Contains([]string{fsm.SourceSignIn, fsm.SourceForwardAuth}, fsm.UserSource.In(v))
	}
	if !signIn(v) && !slices.ContainsFunc(v.Applications(), func(a *fsm.Application) bool { return signIn(v.For(a)) }) {
		out = append(out, "the groups of users are unknown, because user.source is not sign-in or forward-auth")
	}
	if l := v.License(); l == nil || l.Owned(fsm.StampOf(v.At())).Named+l.Owned(fsm.StampOf(v.At())).Tokens == 0 {
		out = append(out, "the license has no named seats")
	}
	if assign := fsm.LicenseAssign.In(v); assign == "both" || assign == string(fsm.SeatNamed) {
		out = append(out,
			fmt.Sprintf("users outside the group also get named seats while some are free, because license.assign is %s", assign))
	}
	return out
}

// removeSeatGroup responds with the number of seats that were released.
func removeSeatGroup(c *rest.Call, _ api.Nothing) (api.SeatGroup, error) {
	v, err := c.Read()
	if err != nil {
		return api.SeatGroup{}, err
	}
	name := grant.Group(c.Request.PathValue("group"))
	before := seatsByGroup(v)[name]
	if _, err := c.Propose(&fsm.PutSeatGroup{Group: name}); err != nil {
		return api.SeatGroup{}, err
	}
	return api.SeatGroup{Group: name, Users: before.users, InUse: before.inUse}, nil
}
