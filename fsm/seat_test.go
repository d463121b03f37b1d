package fsm

import (
	"encoding/binary"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/fsm/peer"
)

// license applies a license with the given terms.
func (r *replica) license(terms ...Term) {
	r.t.Helper()
	r.must(&ApplyLicense{Text: "synthetic", Terms: terms, KeyID: 1, Sealed: []byte("s")})
}

func sessionID(n int) SessionID {
	var id SessionID
	binary.BigEndian.PutUint64(id[:], uint64(n))
	return id
}

func take(session int, user, document string) *TakeSeat {
	return &TakeSeat{Session: sessionID(session), Node: nodeID(1), Engine: "builtin", User: user, Document: document, Machine: "10.0.0.9"}
}

// wantSeat requests a seat for a session and checks its kind. An empty want expects no seat.
func (r *replica) wantSeat(want SeatKind, session int, user, document string) {
	r.t.Helper()
	res := r.do(take(session, user, document))
	switch seat := r.f.View().Seat(sessionID(session)); {
	case want == "" && res.Code != CodeSeat:
		r.t.Fatalf("TakeSeat for session %d = %+v, want no seat", session, res)
	case want != "" && (res.Code != "" || seat == nil || seat.Kind != want):
		r.t.Fatalf("TakeSeat for session %d = %+v with seat %+v, want a %s seat", session, res, seat, want)
	}
	r.counts()
}

func (r *replica) leaves(sessions ...int) {
	r.t.Helper()
	c := &LeaveSeats{Node: nodeID(1)}
	for _, n := range sessions {
		c.Sessions = append(c.Sessions, sessionID(n))
	}
	r.must(c)
	r.counts()
}

// counts checks the SeatCount row against the actual rows.
func (r *replica) counts() {
	r.t.Helper()
	v := r.f.View()
	var want SeatCount
	for s := range each[*Seat](v.txn, tableSeats) {
		if s.Kind == SeatSession {
			want.Session++
		}
	}
	want.Session += v.Rows()[tableHeldSeats]
	want.Usage = v.Rows()[tablePasses]
	for a := range each[*Assignment](v.txn, tableAssignments) {
		want.add(a.Kind, 1)
	}
	for l := range each[*SeatLease](v.txn, tableSeatLeases) {
		want.LeasedSession += l.Session
		want.LeasedUsage += l.Usage
	}
	var got SeatCount
	if c := get[*SeatCount](v.txn, tableSeatCount, tableSeatCount); c != nil {
		got = *c
	}
	got.Meta, want.LeaseEnds = Meta{}, got.LeaseEnds
	if d := cmp.Diff(want, got); d != "" {
		r.t.Fatalf("SeatCount (-actual rows +counted):\n%s", d)
	}
}

func (r *replica) after(d time.Duration) { r.now = r.now.Add(d) }

func TestSeatOrderIsNamedDocumentSessionUsage(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: SeatNamed, Count: 1}, Term{Kind: SeatDocument, Count: 1},
		Term{Kind: SeatSession, Count: 1}, Term{Kind: SeatUsage, Count: 1})
	r.wantSeat(SeatNamed, 1, "ann", "sales")
	r.wantSeat(SeatNamed, 2, "ann", "stock")
	r.wantSeat(SeatDocument, 3, "ben", "sales")
	r.wantSeat(SeatDocument, 4, "ben", "sales")
	r.wantSeat(SeatSession, 5, "ben", "stock") // another document takes another seat
	r.wantSeat(SeatUsage, 6, "", "")
	r.wantSeat("", 7, "", "")
	r.wantSeat("", 8, "cat", "sales")
	r.wantSeat(SeatNamed, 9, "ann", "")
	checkSameState(t, r.f, restored(t, r.f))
}

func TestNamedSeatIsBoundToItsUserUntilQuarantineEnds(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: SeatNamed, Count: 1})
	r.wantSeat(SeatNamed, 1, "ann", "")
	elsewhere := take(2, "ann", "")
	elsewhere.Machine = "10.0.0.10"
	r.refused(CodeSeat, elsewhere)
	r.leaves(1)
	r.must(elsewhere)
	r.leaves(2)
	r.refused(CodeExists, &AssignSeat{Kind: SeatNamed, User: "ann"})
	r.refused(CodeSeat, &AssignSeat{Kind: SeatNamed, User: "ben"})

	r.after(23 * time.Hour)
	r.must(&ReleaseSeat{Kind: SeatNamed, User: "ann"})
	r.after(24*time.Hour - time.Second)
	r.wantSeat("", 3, "ben", "")
	r.after(time.Second)
	r.wantSeat(SeatNamed, 3, "ben", "")
	r.leaves(3)

	r.after(24 * time.Hour) // Ben's seat is now unused for a day, so releasing it needs no quarantine
	r.must(&ReleaseSeat{Kind: SeatNamed, User: "ben"})
	r.wantSeat(SeatNamed, 4, "cat", "")

	r.must(&ReleaseSeat{Kind: SeatNamed, User: "cat"}) // in use, so its quarantine starts when the session ends
	r.refused(CodeState, &ReleaseSeat{Kind: SeatNamed, User: "cat"})
	r.after(48 * time.Hour)
	r.wantSeat("", 5, "ann", "")
	r.leaves(4)
	r.after(24*time.Hour - 1)
	r.wantSeat("", 5, "ann", "")
	r.wantSeat(SeatNamed, 6, "cat", "") // the released seat is still reserved for her
	r.after(time.Hour)
	r.wantSeat("", 5, "ann", "")
}

func TestDocumentSeatIsFreedByQuarantineOrDeletion(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: SeatDocument, Count: 2})
	r.must(&AssignSeat{Kind: SeatDocument, User: "ann", Document: "sales"})
	r.wantSeat(SeatDocument, 1, "ann", "sales")
	r.wantSeat(SeatDocument, 2, "ann", "stock")
	r.wantSeat("", 3, "ben", "sales")
	r.leaves(1)
	r.must(&ReleaseSeat{Kind: SeatDocument, User: "ann", Document: "sales"})
	r.after(7*24*time.Hour - 1)
	r.wantSeat("", 3, "ben", "sales")
	r.after(1)
	r.wantSeat(SeatDocument, 3, "ben", "sales")

	r.must(&FreeDocument{Document: "stock"}) // session 2 is still open on the document
	r.wantSeat("", 4, "cat", "sales")
	r.leaves(2)
	r.wantSeat(SeatDocument, 4, "cat", "sales")
	r.leaves(3, 4)
	r.must(&FreeDocument{Document: "sales"})
	if n := r.f.View().Rows()[tableAssignments]; n != 0 {
		t.Errorf("%d assignments remain after FreeDocument, want 0", n)
	}
	r.refused(CodeNotFound, &FreeDocument{Document: "sales"})
}

func TestSessionSeatIsHeldForAtLeast15Minutes(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: SeatSession, Count: 1})
	r.wantSeat(SeatSession, 1, "ann", "")
	r.wantSeat(SeatSession, 1, "ann", "") // a repeated request keeps the session's seat
	r.after(time.Minute)
	r.leaves(1)
	r.wantSeat("", 2, "ben", "")
	r.wantSeat(SeatSession, 3, "ann", "") // reuses the same seat
	r.leaves(3)
	r.after(14*time.Minute - 1)
	r.wantSeat("", 2, "ben", "")
	r.after(1)
	r.wantSeat(SeatSession, 2, "ben", "")
	r.after(time.Hour)
	r.wantSeat("", 4, "ann", "")
	r.leaves(2)
	r.wantSeat(SeatSession, 4, "ann", "")
	r.must(&LeaveSeats{Node: nodeID(1), Sessions: []SessionID{sessionID(4)}, Unused: true})
	r.wantSeat(SeatSession, 5, "ben", "")
}

// TestHeldSeatsOfOneSessionStayDistinct checks that two held seats stay distinct if they have the same session ID and become free at the
// same time.
func TestHeldSeatsOfOneSessionStayDistinct(t *testing.T) {
	for _, c := range []struct{ name, first, second string }{
		{"somebody signs in", "", "ann"},
		{"another user", "ann", "ben"},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newReplica(t).init()
			r.license(Term{Kind: SeatSession, Count: 2})
			r.wantSeat(SeatSession, 1, c.first, "")
			r.leaves(1)
			r.wantSeat(SeatSession, 1, c.second, "")
			r.leaves(1)
			r.wantSeat("", 2, "cat", "")
			r.after(15 * time.Minute)
			r.wantSeat(SeatSession, 2, "cat", "")
			r.wantSeat(SeatSession, 3, "dan", "")
		})
	}
}

func TestUsagePassLastsAnHourAndReturnsAfter28Days(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: SeatUsage, Count: 2})
	r.wantSeat(SeatUsage, 1, "ann", "sales")
	renew := &RenewPass{Node: nodeID(1), Session: sessionID(1)}
	r.after(30 * time.Minute)
	r.must(renew) // a renewal that comes too early takes no pass
	r.after(30 * time.Minute)
	r.must(renew)
	r.must(renew)
	if n := r.f.View().Rows()[tablePasses]; n != 2 {
		t.Fatalf("%d passes after an hour, want 2", n)
	}
	r.after(time.Hour)
	r.refused(CodeSeat, renew)
	r.leaves(1)
	r.wantSeat("", 2, "ben", "")
	r.after(28*24*time.Hour - 2*time.Hour - 1)
	r.wantSeat("", 2, "ben", "")
	r.after(1)
	r.wantSeat(SeatUsage, 2, "ben", "")
	r.wantSeat("", 3, "cat", "")
}

func TestSessionNeedsNoPassOnceSeatsAreUnlimited(t *testing.T) {
	for name, next := range map[string]*ApplyLicense{
		"removed": {}, "counts no seats": {Text: "synthetic", Terms: []Term{{Kind: CountNodes, Count: 1}}, KeyID: 1, Sealed: []byte("s")},
	} {
		t.Run(name, func(t *testing.T) {
			r := newReplica(t).init()
			r.license(Term{Kind: SeatUsage, Count: 1})
			r.wantSeat(SeatUsage, 1, "", "")
			r.must(next)
			r.after(time.Hour)
			r.must(&RenewPass{Node: nodeID(1), Session: sessionID(1)})
			r.counts()
		})
	}
}

func TestLicenseTokenBuysOneSeatOrTenPasses(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: CountTokens, Count: 2})
	r.wantSeat(SeatNamed, 1, "ann", "")
	r.must(&SetSetting{Key: "license.assign", Value: "none"})
	for i := range 10 {
		r.wantSeat(SeatUsage, 10+i, "", "")
	}
	r.wantSeat("", 30, "", "")
	r.refused(CodeSeat, &AssignSeat{Kind: SeatNamed, User: "ben"})
	r.leaves(1)
	r.must(&ReleaseSeat{Kind: SeatNamed, User: "ann"})
	r.after(7*24*time.Hour - 1)
	r.wantSeat("", 30, "", "")
	r.after(1)
	r.wantSeat(SeatUsage, 30, "", "")
}

func TestLicenseTokensFollowQlikSenseRulesFromLevel6(t *testing.T) {
	r := newReplica(t).init()
	r.upgrade(6)
	r.license(Term{Kind: CountTokens, Count: 1})
	r.wantSeat(SeatNamed, 1, "ann", "")
	r.leaves(1)
	r.after(3 * 24 * time.Hour)
	r.must(&ReleaseSeat{Kind: SeatNamed, User: "ann"})
	r.must(&SetSetting{Key: "license.assign", Value: "none"})
	r.after(4*24*time.Hour - 1) // Stop just short of seven days after Ann last used her seat.
	r.wantSeat("", 2, "ben", "")
	r.after(1)

	taken := func(want int) {
		t.Helper()
		if got := r.f.View().SeatCount(StampOf(r.now)).Usage; got != want {
			t.Errorf("%d passes are taken, want %d", got, want)
		}
	}
	r.wantSeat(SeatUsage, 2, "ben", "")
	r.leaves(2)
	r.after(59 * time.Minute)
	r.wantSeat(SeatUsage, 3, "ben", "")
	taken(1)
	r.wantSeat(SeatUsage, 4, "cat", "")
	taken(2)
	r.after(time.Minute) // The hour of Ben's first pass is over.
	r.wantSeat(SeatUsage, 5, "ben", "")
	taken(3)
	r.must(&RenewPass{Session: sessionID(3), Node: nodeID(1)}) // Ben's session 3 shares the pass that his session 5 has just taken.
	taken(3)
	r.must(&LeaveSeats{Node: nodeID(1), Sessions: []SessionID{sessionID(5)}, Unused: true})
	taken(3) // session 3 still uses the pass
}

// A seat is unused if its session never reached an engine.
func TestUnusedSeatCausesNoQuarantine(t *testing.T) {
	for _, c := range []struct {
		kind     SeatKind
		document string
	}{{SeatNamed, ""}, {SeatDocument, "sales"}} {
		t.Run(string(c.kind), func(t *testing.T) {
			r := newReplica(t).init()
			r.license(Term{Kind: c.kind, Count: 1})
			r.wantSeat(c.kind, 1, "ann", c.document)
			r.must(&LeaveSeats{Node: nodeID(1), Sessions: []SessionID{sessionID(1)}, Unused: true})
			r.must(&ReleaseSeat{Kind: c.kind, User: "ann", Document: c.document})
			r.wantSeat(c.kind, 2, "ben", c.document)
		})
	}
}

func TestSmallerLicenseRevokesNoSeats(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: SeatNamed, Count: 2}, Term{Kind: SeatSession, Count: 3})
	r.wantSeat(SeatNamed, 1, "ann", "")
	r.wantSeat(SeatNamed, 2, "ben", "")
	for i := range 3 {
		r.wantSeat(SeatSession, 3+i, "", "")
	}
	r.license(Term{Kind: SeatNamed, Count: 1}, Term{Kind: SeatSession, Count: 1})
	r.wantSeat(SeatNamed, 6, "ben", "")
	r.after(time.Hour)
	r.leaves(3, 4)
	r.wantSeat("", 7, "", "")
	r.leaves(5)
	r.wantSeat(SeatSession, 7, "", "")
}

func TestLicenseTermAppliesOnlyDuringItsPeriod(t *testing.T) {
	r := newReplica(t).init()
	at := func(d time.Duration) Stamp { return StampOf(r.now.Add(d)) }
	r.needsNone(1) // without a license, seats are unlimited
	r.must(&SetSetting{Key: "license.required", Value: "true"})
	r.wantSeat("", 1, "ann", "")
	r.license(Term{Kind: CountNodes, Count: 1})
	r.needsNone(1)
	r.license(Term{Kind: SeatSession, Count: 5, From: at(time.Hour), Until: at(2 * time.Hour)})
	r.wantSeat("", 1, "", "")
	r.after(time.Hour)
	r.wantSeat(SeatSession, 1, "", "")
	r.after(time.Hour)
	r.wantSeat("", 2, "", "")
	r.after(-time.Hour) // setting the clock back does not revive the license
	r.wantSeat("", 2, "", "")
	r.must(&ApplyLicense{})
	r.must(&SetSetting{Key: "license.required", Value: "false"})
	r.needsNone(3)
	if l := r.f.View().Licenses(); len(l) != 3 || r.f.View().License() != nil {
		t.Errorf("Licenses() = %+v, want three entries and no current license", l)
	}
}

// TestLicenseEndIgnoresTermsThatAreRenewed checks that a term does not count as expiring if an equally large term follows it.
func TestLicenseEndIgnoresTermsThatAreRenewed(t *testing.T) {
	term := func(k SeatKind, n int, from, until Stamp) Term {
		return Term{Kind: k, Count: n, From: from, Until: until}
	}
	for _, tt := range []struct {
		name  string
		at    Stamp
		terms []Term
		want  Stamp
	}{
		{"for ever", 5, []Term{term(SeatNamed, 5, 0, 0)}, 0},
		{"an end", 5, []Term{term(SeatNamed, 5, 0, 10)}, 10},
		{"more from then on", 5, []Term{term(SeatNamed, 5, 0, 10), term(SeatNamed, 6, 10, 0)}, 0},
		{"fewer from then on", 5, []Term{term(SeatNamed, 5, 0, 10), term(SeatNamed, 4, 10, 0)}, 10},
		{"as many, later", 5, []Term{term(SeatNamed, 5, 0, 10), term(SeatNamed, 5, 11, 0)}, 10},
		{"as many of another kind", 5, []Term{term(SeatNamed, 5, 0, 10), term(SeatSession, 5, 10, 0)}, 10},
		{"year after year", 5, []Term{term(SeatNamed, 5, 20, 30), term(SeatNamed, 5, 0, 10), term(SeatNamed, 5, 10, 20)}, 30},
		{"the first of two", 5, []Term{term(SeatNamed, 5, 0, 10), term(SeatNamed, 5, 10, 30), term(SeatSession, 1, 0, 20)}, 20},
		{"over already", 15, []Term{term(SeatNamed, 5, 0, 10), term(SeatSession, 1, 0, 20)}, 20},
	} {
		l := &License{Terms: tt.terms}
		if got := l.Ends(tt.at); got != tt.want {
			t.Errorf("%s: Ends() = %d, want %d", tt.name, got, tt.want)
		}
	}
}

func TestLicenseAllowsAtLeastOneActiveNode(t *testing.T) {
	for _, terms := range [][]Term{nil, {{Kind: SeatNamed, Count: 5}}, {{Kind: CountNodes, Count: 0}}, {{Kind: CountNodes, Count: 1}}} {
		if got := (&License{Terms: terms}).Nodes(1); got != 1 {
			t.Errorf("Nodes() with the terms %+v = %d, want 1", terms, got)
		}
	}
}

// needsNone checks that a session is admitted without a seat.
func (r *replica) needsNone(session int) {
	r.t.Helper()
	if res := r.do(take(session, "ann", "")); res.Code != "" || r.f.View().Seat(sessionID(session)) != nil {
		r.t.Fatalf("TakeSeat for session %d = %+v, want success without a seat", session, res)
	}
}

// TestSeatRejectionSaysWhenAQuarantineEnds checks that a rejection considers quarantined seats that could later be assigned to the user.
func TestSeatRejectionSaysWhenAQuarantineEnds(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: SeatNamed, Count: 1}, Term{Kind: SeatDocument, Count: 1})
	r.wantSeat(SeatNamed, 1, "ann", "")
	r.wantSeat(SeatDocument, 2, "ben", "sales")
	r.leaves(1)
	r.leaves(2)
	r.must(&ReleaseSeat{Kind: SeatNamed, User: "ann"})
	r.must(&ReleaseSeat{Kind: SeatDocument, User: "ben", Document: "sales"})
	free := func(q SeatRequest, want time.Duration) {
		t.Helper()
		q.Node = nodeID(1)
		_, why := r.f.View().SeatFor(q, StampOf(r.now))
		if why == nil || want == 0 && why.Free != 0 || want != 0 && why.Free != StampOf(r.now.Add(want)) {
			t.Errorf("SeatFor(%+v) gives the reason %+v, want a free seat in %v (0 for never)", q, why, want)
		}
	}
	free(SeatRequest{User: "cat"}, 24*time.Hour)
	free(SeatRequest{}, 0)
	r.must(&SetSetting{Key: "license.assign", Value: "document"})
	free(SeatRequest{User: "cat"}, 0)
	free(SeatRequest{User: "cat", Document: "sales"}, 7*24*time.Hour)
}

func TestLeasedSeatsAreReservedUntilTheLeaseExpires(t *testing.T) {
	r := newReplica(t).init()
	r.joined(2)
	r.license(Term{Kind: SeatSession, Count: 3})
	r.must(&LeaseSeats{Node: nodeID(1), Session: 2, For: 10 * time.Minute})
	other := func(n int) *TakeSeat { c := take(n, "", ""); c.Node = nodeID(2); return c }
	r.must(other(1))
	r.refused(CodeSeat, other(2))
	r.wantSeat(SeatSession, 3, "", "") // Node 1 takes this seat from its own lease.
	r.refused(CodeSeat, &LeaseSeats{Node: nodeID(1), Session: 2, For: 10 * time.Minute})
	r.after(10*time.Minute - 1)
	r.refused(CodeSeat, other(2))
	r.after(1)
	r.must(other(2)) // the lease expires even if its node is alive
	r.counts()
}

func TestSeatRejectionSaysWhenASeatBecomesFree(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: SeatSession, Count: 1})
	r.wantSeat(SeatSession, 1, "ann", "")
	r.after(3 * time.Minute)
	r.leaves(1)
	res := r.do(take(2, "ben", ""))
	_, why := r.f.View().SeatFor(SeatRequest{Node: nodeID(1), User: "ben"}, StampOf(r.now))
	if why == nil || why.Text != res.Message || why.Free != StampOf(r.now.Add(12*time.Minute)) {
		t.Errorf("SeatFor() gives the reason %+v and TakeSeat %+v, want the same text and a seat in 12 minutes", why, res)
	}
	if !strings.Contains(res.Message, "1 session seat.") || !strings.Contains(res.Message, "in 12 minutes") {
		t.Errorf("the rejection says %q, want the number of seats and the wait of 12 minutes", res.Message)
	}
	r.after(12 * time.Minute)
	if kind, why := r.f.View().SeatFor(SeatRequest{Node: nodeID(1), User: "ben"}, StampOf(r.now)); kind != SeatSession {
		t.Errorf("SeatFor() after the wait = %q, %+v, want a session seat", kind, why)
	}
}

func TestSeatRejectionExplainsSignInAndExpiredTerms(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: CountNodes, Count: 1}, Term{Kind: SeatNamed, Count: 5, Until: StampOf(r.now.Add(time.Hour))})
	r.must(&SetSetting{Key: "license.assign", Value: "none"})
	for _, c := range []struct {
		after time.Duration
		user  string
		want  string
	}{{0, "", "Sign in first"}, {0, "ann", "5 named seats"}, {time.Hour, "", "no seats now"}, {0, "ann", "no seats now"}} {
		r.after(c.after)
		if res := r.do(take(1, c.user, "")); res.Code != CodeSeat || !strings.Contains(res.Message, c.want) {
			t.Errorf("the rejection for user %q says %q, want %q", c.user, res.Message, c.want)
		}
	}
}

func TestNodesBeyondTheLicenseGoOnStandby(t *testing.T) {
	r := newReplica(t).init()
	r.must(&CreateJoinToken{ID: "more", Hash: make([]byte, 32), Uses: 9, Expires: StampOf(r.now.Add(time.Hour))})
	join := func(i int) {
		n := node(i)
		n.Engines = nil
		r.must(&AdmitNode{TokenID: "more", Node: n})
		r.must(&ReportNode{ID: n.ID, Addr: n.Addr, FeatureLevel: FeatureLevel, Boot: 1, Nonce: []byte{1}, Engines: []string{"e"}})
	}
	states := func(want ...peer.State) {
		t.Helper()
		var got []peer.State
		for _, n := range r.f.View().Nodes() {
			got = append(got, n.State)
		}
		if d := cmp.Diff(want, got); d != "" {
			t.Errorf("states of the nodes (-want +got):\n%s", d)
		}
	}
	const active, standby = peer.StateActive, peer.StateStandby
	join(2)
	r.license(Term{Kind: CountNodes, Count: 2})
	join(3)
	states(active, active, standby)
	r.refused(CodeLimit, &SetNodeState{ID: nodeID(3), State: active})
	r.refused(CodeLimit, &PromoteNode{ID: nodeID(3)})
	r.must(&PromoteNode{ID: nodeID(3), Instead: nodeID(1)})
	states(standby, active, active)
	r.refused(CodeConflict, &PromoteNode{ID: nodeID(3), Instead: nodeID(1)})
	r.license(Term{Kind: CountNodes, Count: 3})
	r.must(&PromoteNode{ID: nodeID(1)})
	states(active, active, active)
}

// TestPromotionDrainsOrDemotesTheReplacedNode checks that a replaced node keeps its sessions, and that a node drained by an operator is
// not reactivated automatically.
func TestPromotionDrainsOrDemotesTheReplacedNode(t *testing.T) {
	r := newReplica(t).init()
	r.must(&CreateJoinToken{ID: "more", Hash: make([]byte, 32), Uses: 9, Expires: StampOf(r.now.Add(time.Hour))})
	r.must(&AdmitNode{TokenID: "more", Node: node(2)})
	is := func(i int, state peer.State, reason string, then peer.State, waits bool) {
		t.Helper()
		v := r.f.View()
		n, was := v.Node(nodeID(i)), peer.State("")
		if d := v.Drain(n.ID); d != nil {
			was = d.Then
		}
		if n.State != state || n.StateReason != reason || was != then || n.Waits() != waits {
			t.Errorf("node %d is %s (%s), then %q, waits %t; want %s (%s), then %q, waits %t",
				i, n.State, n.StateReason, was, n.Waits(), state, reason, then, waits)
		}
	}
	// Operators cannot set ReasonReplaced, because it would let the node be reactivated automatically.
	r.refused(CodeInvalid, &SetNodeState{ID: nodeID(2), State: peer.StateStandby, Reason: ReasonReplaced})
	r.must(&SetNodeState{ID: nodeID(2), State: peer.StateStandby, Reason: "spare"})
	is(2, peer.StateStandby, "spare", "", false)
	r.must(&PromoteNode{ID: nodeID(2), Instead: nodeID(1), Drain: true})
	is(1, peer.StateDraining, ReasonReplaced, peer.StateStandby, true)
	is(2, peer.StateActive, "", "", false)

	r.must(&PromoteNode{ID: nodeID(1), Instead: nodeID(2)}) // node 2 is lost while node 1 is still draining
	is(1, peer.StateActive, "", "", false)
	is(2, peer.StateStandby, ReasonReplaced, "", true)

	r.must(&SetNodeState{ID: nodeID(1), State: peer.StateDraining, Reason: "new disk"})
	r.refused(CodeConflict, &PromoteNode{ID: nodeID(2), Instead: nodeID(1), Drain: true})
	r.must(&PromoteNode{ID: nodeID(2), Instead: nodeID(1)})
	is(1, peer.StateStandby, ReasonDrained, "", false)
	r.must(&SetNodeState{ID: nodeID(1), State: peer.StateDraining, Reason: "new disk"})
	r.refused(CodeConflict, &PromoteNode{ID: nodeID(1)})
}

func TestDuplicateLicenseStopsTheYoungerClusterAfterGrace(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: SeatSession, Count: 9})
	older := &ReportTwin{Node: string(nodeID(1)), License: 1, Cluster: "a", Name: "old", Born: StampOf(r.now.Add(-time.Hour))}
	younger := &ReportTwin{Node: string(nodeID(1)), License: 1, Cluster: "b", Name: "new", Born: StampOf(r.now.Add(time.Hour))}
	r.must(&SetSetting{Key: "license.duplicate", Value: "enforce"})
	r.must(younger)
	r.after(time.Hour)
	r.must(younger)
	r.wantSeat(SeatSession, 1, "", "")
	r.must(older)
	r.after(10*time.Minute - 1)
	r.must(older)
	r.wantSeat(SeatSession, 2, "", "")
	r.after(1)
	r.wantSeat("", 3, "", "")
	r.wantSeat(SeatSession, 2, "", "") // a session keeps its existing seat
	r.must(&SetSetting{Key: "license.duplicate", Value: "warn"})
	r.wantSeat(SeatSession, 3, "", "")
	r.must(&SetSetting{Key: "license.duplicate", Value: "enforce"})
	gone := *older
	gone.Gone = true
	r.must(&gone)
	r.wantSeat(SeatSession, 4, "", "")
	if twins := r.f.View().Twins(StampOf(r.now)); len(twins) != 1 || twins[0].Name != "new" {
		t.Errorf("Twins() = %+v, want only the cluster named new", twins)
	}
	r.license(Term{Kind: SeatSession, Count: 9})
	r.refused(CodeConflict, older)
	if n := len(r.f.View().Twins(0)); n != 0 {
		t.Errorf("Twins() returned %d clusters after the license was replaced, want 0", n)
	}
}

// TestDuplicateLicenseEndsNoOpenSession checks that open sessions can renew their usage passes while another cluster has the same license.
func TestDuplicateLicenseEndsNoOpenSession(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: SeatUsage, Count: 9})
	r.must(&SetSetting{Key: "license.duplicate", Value: "enforce"})
	r.wantSeat(SeatUsage, 1, "", "")
	r.must(&ReportTwin{Node: string(nodeID(1)), License: 1, Cluster: "a", Name: "old", Born: 1})
	r.after(time.Hour)
	r.wantSeat("", 2, "", "")
	r.must(&RenewPass{Node: nodeID(1), Session: sessionID(1)})
	if n := r.f.View().Rows()[tablePasses]; n != 2 {
		t.Errorf("%d passes after a renewal, want 2", n)
	}
}

// TestOldDuplicateLicenseReportsAreForgotten checks that restoring a copy of the cluster every day, as in a backup test, does not fill the
// table of duplicate licenses.
func TestOldDuplicateLicenseReportsAreForgotten(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: SeatSession, Count: 9})
	for i := range maxTwins + 1 {
		r.must(&ReportTwin{Node: string(nodeID(1)), License: 1, Cluster: fmt.Sprint(i), Name: "copy", Born: 1})
		r.after(twinMemory)
	}
	if n := r.f.View().Rows()[tableTwins]; n != 1 {
		t.Errorf("%d duplicate clusters are stored, want only the one of the last day", n)
	}
}

func TestNewcomersAreReportedAsRefusedOnlyIfTheyExpectASeat(t *testing.T) {
	const taken = "all license seats are taken"
	named, sessions := Term{Kind: SeatNamed, Count: 2}, Term{Kind: SeatSession, Count: 1}
	byHand, group := &SetSetting{Key: "license.assign", Value: "none"}, &PutSeatGroup{Group: "finance", Seats: true}
	ada, ben := &AssignSeat{Kind: SeatNamed, User: "ada"}, &AssignSeat{Kind: SeatNamed, User: "ben"}

	for _, c := range []struct {
		name     string
		terms    []Term
		commands []Command
		want     string
	}{
		{"a group can get seats", []Term{named}, []Command{byHand, group, ada}, ""},
		{"a group finds no seat", []Term{named}, []Command{byHand, group, ada, ben}, taken},
		{"some seats are assigned by hand", []Term{named}, []Command{byHand, ada}, ""},
		{"all seats are assigned by hand", []Term{named}, []Command{byHand, ada, ben}, ""},
		{"no seat is assigned by hand", []Term{named}, []Command{byHand}, "license.assign is none, and no user or group has been assigned a seat"},
		{"automatic seats have run out", []Term{named}, []Command{ada, ben}, taken},
		{"session seats have run out", []Term{named, sessions}, []Command{byHand, ada, take(1, "eve", "")}, taken},
		{"they have run out beside a group's", []Term{named, sessions}, []Command{byHand, group, take(1, "eve", "")}, taken},
	} {
		r := newReplica(t).init()
		r.upgrade(levelPortal)
		r.must(&SetSetting{Key: "user.source", Value: SourceHeader})
		r.license(c.terms...)
		for _, command := range c.commands {
			r.must(command)
		}

		if got := r.f.View().NewcomersRefused(r.f.View().now, nil); got != c.want {
			t.Errorf("%s: NewcomersRefused() = %q, want %q", c.name, got, c.want)
		}
	}
}

func TestAnonymousUsersWhoFindNoSessionSeatAreNotAskedToIdentifyThemselves(t *testing.T) {
	r := newReplica(t).init()
	r.upgrade(LevelSharedEngines)
	r.license(Term{Kind: SeatSession, Count: 1})
	urls := []string{"http://10.0.0.8"}
	r.must(&PutApplication{Application: Application{
		Name: "qv", Hosts: []string{"qv.example"}, Seats: true, EngineURLs: urls, SharedURLs: urls, EngineNames: []string{"qv"},
	}})
	r.must(take(1, "", ""))

	if got, want := r.f.View().NewcomersRefused(r.f.View().now, nil), "all license seats are taken"; got != want {
		t.Errorf("NewcomersRefused() = %q, want %q", got, want)
	}
}

func TestAnonymousUsersOfASharedEngineAreReportedAsRefused(t *testing.T) {
	r := newReplica(t).init()
	r.upgrade(LevelSharedEngines)
	r.license(Term{Kind: SeatNamed, Count: 2})
	urls := []string{"http://10.0.0.8"}
	r.must(&PutApplication{Application: Application{
		Name: "qv", Hosts: []string{"qv.example"}, Seats: true, EngineURLs: urls, SharedURLs: urls, EngineNames: []string{"qv"},
	}})

	if got := r.f.View().NewcomersRefused(r.f.View().now, nil); !strings.Contains(got, "require identified users") {
		t.Errorf("NewcomersRefused() = %q, want it to say that users must be identified", got)
	}
}

func TestFreeSeatsHideNoRefusalOfUsersWhoCannotGetThem(t *testing.T) {
	named, documents, sessions := Term{Kind: SeatNamed, Count: 1}, Term{Kind: SeatDocument, Count: 5}, Term{Kind: SeatSession, Count: 1}
	ada, byHand := &AssignSeat{Kind: SeatNamed, User: "ada"}, &SetSetting{Key: "license.assign", Value: "none"}
	ben, anonymous := &SeatRequest{User: "ben"}, &SeatRequest{}

	for _, c := range []struct {
		name     string
		terms    []Term
		commands []Command
		refused  *SeatRequest
		want     string
	}{
		{"nobody was refused", []Term{named, documents}, []Command{ada}, nil, ""},
		{"a user names no document", []Term{named, documents}, []Command{ada}, ben, "only document seats are free"},
		{"that user would get a seat now", []Term{named, documents}, nil, ben, ""},
		{"signing in would help", []Term{named, documents}, nil, anonymous, ""},
		{"seats are assigned by hand", []Term{named, documents}, []Command{byHand, ada}, ben, ""},
		{"another node has leased the last seat", []Term{sessions}, []Command{&LeaseSeats{Node: nodeID(1), Session: 1, For: time.Hour}}, ben, "taken"},
	} {
		r := newReplica(t).init()
		r.upgrade(levelPortal)
		r.must(&SetSetting{Key: "user.source", Value: SourceHeader})
		r.license(c.terms...)
		for _, command := range c.commands {
			r.must(command)
		}

		if got := r.f.View().NewcomersRefused(r.f.View().now, c.refused); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: NewcomersRefused() = %q, want %q", c.name, got, c.want)
		}
	}
}

func TestPreviewKeepsTheLicense(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: SeatNamed, Count: 1})

	after, err := r.f.View().Preview()
	if err != nil || !after.SeatsLimited() {
		t.Errorf("the preview does not limit seats; its error is %v", err)
	}
}
