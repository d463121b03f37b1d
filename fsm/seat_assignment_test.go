package fsm

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// seatGroupReplica is a cluster with two named seats and some seat groups.
type seatGroupReplica struct{ *replica }

func newSeatGroupReplica(t *testing.T, groups ...string) *seatGroupReplica {
	r := newReplica(t).init()
	r.upgrade(levelPortal)
	r.license(Term{Kind: SeatNamed, Count: 2})
	for _, g := range groups {
		r.must(&PutSeatGroup{Group: g, Seats: true})
	}
	return &seatGroupReplica{r}
}

func (m *seatGroupReplica) signIn(user string, groups ...string) {
	m.t.Helper()
	in := func(g string) bool { return slices.Contains(groups, g) }
	c := m.f.View().SeatChange(user, in)
	if c == nil {
		return
	}
	c.Node = nodeID(1)
	m.must(c)
	if again := m.f.View().SeatChange(user, in); again != nil {
		m.t.Errorf("second SeatChange(%s) = %+v, want nil", user, again)
	}
}

// has checks who assigned a user's seat. An empty by expects no seat.
func (m *seatGroupReplica) has(user, by string) {
	m.t.Helper()
	a := m.f.View().Assignment(SeatNamed, user, "")
	if got := a != nil && a.Released == 0; got != (by != "") || got && a.By != by {
		m.t.Errorf("Assignment(%s) = %+v, want one by %q", user, a, by)
	}
}

// A seat that an operator has assigned is not affected by group membership.
func TestNamedSeatFollowsGroupMembership(t *testing.T) {
	m := newSeatGroupReplica(t, "finance", "board")
	m.signIn("ada", "sales", "finance")
	m.has("ada", "group:finance")
	m.signIn("ben", "sales")
	m.has("ben", "")
	m.signIn("ada", "board") // Ada is now in a different seat group
	m.has("ada", "group:board")
	m.signIn("ada", "finance", "board")
	m.has("ada", "group:board")
	m.signIn("ada", "sales")
	m.has("ada", "")
	m.signIn("ada", "finance")
	m.must(&AssignSeat{Kind: SeatNamed, User: "ada"})
	by := m.f.View().Assignment(SeatNamed, "ada", "").By
	m.signIn("ada")
	m.has("ada", by)
	m.signIn("ada", "finance")
	m.has("ada", by)
	m.refused(CodeExists, &AssignSeat{Kind: SeatNamed, User: "ada"})
	m.signIn("ben", "finance")
	m.refused(CodeSeat, &SeatMember{Node: nodeID(1), User: "eve", Group: "finance"})
	m.must(&PutSeatGroup{Group: "finance"})
	m.has("ada", by)
	m.has("ben", "")
	m.counts()
}

func TestOpeningASessionAssignsOnlyFreeSeatsToGroupMembers(t *testing.T) {
	m := newSeatGroupReplica(t, "finance")
	asks := func(user string, member bool) bool {
		return m.f.View().SeatOnOpening(user, func(string) bool { return member }, StampOf(m.now)) != nil
	}
	if !asks("ada", true) || asks("ada", false) {
		t.Error("SeatOnOpening is wrong, want a seat for a member and none for another user")
	}
	m.signIn("ada", "finance")
	if asks("ada", true) || asks("ada", false) {
		t.Error("SeatOnOpening offers a seat to a user who has one, want none")
	}
	m.signIn("ben", "finance")
	if asks("eve", true) {
		t.Error("SeatOnOpening offers a seat although all are taken, want none")
	}
	m.must(&PutSeatGroup{Group: "finance"})
	if asks("eve", true) {
		t.Error("SeatOnOpening offers a seat after the group was removed, want none")
	}
}

// A user with an open session signs in again and is no longer in the seat group. The session keeps its named seat, which becomes free one
// day after the session ends.
func TestFormerMemberKeepsSeatUntilTheSessionEnds(t *testing.T) {
	m := newSeatGroupReplica(t, "finance")
	m.must(&SetSetting{Key: "license.assign", Value: "none"})
	m.signIn("ada", "finance")
	take := &TakeSeat{Session: SessionID{1}, Node: nodeID(1), User: "ada"}
	m.must(take)
	m.signIn("ada")
	if s := m.f.View().Seat(take.Session); s == nil || s.Kind != SeatNamed {
		t.Errorf("the session's seat = %+v, want it to keep its named seat", s)
	}
	m.must(&LeaveSeats{Node: nodeID(1), Sessions: []SessionID{take.Session}})
	if a := m.f.View().Assignment(SeatNamed, "ada", ""); a == nil || !a.Free.Time().Equal(m.f.View().At().Add(24*time.Hour)) || a.By != "" {
		t.Errorf("assignment after the session = %+v, want it released and free in 24h", a)
	}
	m.refused(CodeSeat, &TakeSeat{Session: SessionID{2}, Node: nodeID(1), User: "ada"})
	_, why := m.f.View().SeatFor(SeatRequest{Node: nodeID(1), User: "ada"}, StampOf(m.now))
	if why == nil || !strings.Contains(why.Text, "members of certain groups") {
		t.Errorf("SeatFor() gives the reason %+v, want one that mentions groups", why)
	}
	m.counts()
}

func TestMergeSeatsCombinesSpellingsAndKeepsSessions(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: SeatDocument, Count: 3}, Term{Kind: SeatSession, Count: 2})
	r.wantSeat(SeatDocument, 1, "ada", `Sales\Opp.qvw`)
	r.wantSeat(SeatDocument, 2, "ada", "sales/opp.qvw")
	r.wantSeat(SeatDocument, 3, " ada", "Sales/Opp.qvw")
	r.wantSeat(SeatSession, 4, "ben", "Sales/Opp.qvw")
	r.wantSeat(SeatSession, 5, "Ben", "")
	r.leaves(2, 5)
	users := []Pair{{" ada", "ada"}, {"Ben", "ben"}}
	documents := []Pair{{`Sales\Opp.qvw`, "sales/opp.qvw"}, {"Sales/Opp.qvw", "sales/opp.qvw"}}
	r.must(&MergeSeats{Users: users, Documents: documents})
	r.counts()
	checkSameState(t, r.f, restored(t, r.f))
	v := r.f.View()
	if a := v.Assignment(SeatDocument, "ada", "sales/opp.qvw"); a == nil || a.Open != 2 || v.Rows()[tableAssignments] != 1 {
		t.Fatalf("merged assignment = %+v, one of %d; want a single one with two sessions", a, v.Rows()[tableAssignments])
	}
	for s := range v.Seats() {
		if s.User != "ada" && s.User != "ben" || s.Document != "sales/opp.qvw" {
			t.Errorf("a session's seat has user %q and document %q, want the merged spellings", s.User, s.Document)
		}
	}
	r.wantSeat(SeatDocument, 6, "cat", "stock") // two seats are free again
	r.wantSeat(SeatDocument, 7, "dan", "stock")
	r.wantSeat(SeatSession, 8, "ben", "") // Ben gets back the session seat that he left a minute ago.
	r.wantSeat("", 9, "eve", "")
	r.leaves(1, 3)
	if a := r.f.View().Assignment(SeatDocument, "ada", "sales/opp.qvw"); a == nil || a.Open != 0 {
		t.Errorf("assignment after all sessions = %+v, want none open", a)
	}
	r.must(&MergeSeats{Users: users, Documents: documents}) // a repeat finds nothing to do
	r.counts()
	r.refused(CodeInvalid, &MergeSeats{})
	r.refused(CodeInvalid, &MergeSeats{Users: []Pair{{"ada", ""}}})
}

func TestMergeSeatsCanSwapTwoNames(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: SeatNamed, Count: 3})
	r.wantSeat(SeatNamed, 1, "a", "")
	r.must(&AssignSeat{Kind: SeatNamed, User: "b"})
	r.must(&MergeSeats{Users: []Pair{{"a", "b"}, {"b", "a"}}})
	r.counts()
	if v := r.f.View(); v.Assignment(SeatNamed, "b", "").Open != 1 || v.Assignment(SeatNamed, "a", "").Open != 0 {
		t.Error("MergeSeats did not swap the seats, want the open session on b's seat")
	}
	r.leaves(1)
}

func TestMergedAssignmentCombinesUseAndQuarantine(t *testing.T) {
	day := Stamp(24 * time.Hour)
	for name, c := range map[string]struct{ a, b, want Assignment }{
		"both in use": {
			Assignment{Since: 5 * day, Open: 1, Machine: "m1", Used: day, By: "admin"},
			Assignment{Since: day, Open: 2, Machine: "m2", Used: 2 * day},
			Assignment{Since: day, Open: 3, Machine: "m1", Used: 2 * day, By: "admin"},
		},
		"one was released": {
			Assignment{Released: 3 * day, Free: 4 * day, Used: 3 * day, Machine: "m1", By: "admin"},
			Assignment{Since: day, Used: day, Machine: "m2"},
			Assignment{Used: 3 * day, Machine: "m1"},
		},
		"both were": {
			Assignment{Released: 3 * day, Free: 4 * day, Gone: true}, Assignment{Released: 2 * day, Free: 5 * day},
			Assignment{Released: 3 * day, Free: 5 * day},
		},
		"both were, and one is in use": {
			Assignment{Released: 3 * day, Free: 4 * day}, Assignment{Released: 2 * day, Open: 1, Machine: "m2"},
			Assignment{Released: 3 * day, Open: 1, Machine: "m2"},
		},
	} {
		for _, got := range []Assignment{c.a.mergedWith(c.b), c.b.mergedWith(c.a)} {
			want := c.want
			if c.a.Open > 0 && c.b.Open > 0 {
				want.Machine = got.Machine // either machine is acceptable
			}
			if diff := cmp.Diff(want, got, cmpopts.IgnoreFields(Assignment{}, "Meta")); diff != "" {
				t.Errorf("mergedWith, %s (-want +got):\n%s", name, diff)
			}
		}
	}
}

func TestNamedSeatFollowsItsSessionToANewAddressFromLevel10(t *testing.T) {
	for level, want := range map[uint32]string{LevelRoaming - 1: "10.0.0.9", LevelRoaming: "10.0.0.10"} {
		r := newReplica(t)
		first := firstCommand(StampOf(r.now))
		first.Node.FeatureLevel = level
		r.must(first)
		r.license(Term{Kind: SeatNamed, Count: 1})
		r.wantSeat(SeatNamed, 1, "ann", "")
		r.must(altered(take(1, "ann", ""), func(c *TakeSeat) { c.Machine = "10.0.0.10" }))
		v := r.f.View()
		if seat, a := v.Seat(sessionID(1)), v.Assignment(SeatNamed, "ann", ""); seat.Machine != want || a.Machine != want || a.Open != 1 {
			t.Errorf("level %d: seat %+v and assignment %+v, want one session on machine %s", level, seat, a, want)
		}
	}
}
