package fsm

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// memberTest is a cluster with two named seats and some seat groups.
type memberTest struct{ *replica }

func newMemberTest(t *testing.T, groups ...string) *memberTest {
	r := newReplica(t).init()
	r.upgrade(levelPortal)
	r.license(Term{Kind: SeatNamed, Count: 2})
	for _, g := range groups {
		r.must(&PutSeatGroup{Group: g, Seats: true})
	}
	return &memberTest{r}
}

func (m *memberTest) signIn(user string, groups ...string) {
	m.t.Helper()
	in := func(g string) bool { return slices.Contains(groups, g) }
	c := m.f.View().SeatChange(user, in)
	if c == nil {
		return
	}
	c.Node = nodeID(1)
	m.must(c)
	if again := m.f.View().SeatChange(user, in); again != nil {
		m.t.Errorf("%s: again %+v", user, again)
	}
}

// has checks who assigned a user's seat. An empty by expects no seat.
func (m *memberTest) has(user, by string) {
	m.t.Helper()
	a := m.f.View().Assignment(SeatNamed, user, "")
	if got := a != nil && a.Released == 0; got != (by != "") || got && a.By != by {
		m.t.Errorf("%s: %+v, want by %q", user, a, by)
	}
}

// TestSeatsOfGroups checks that a user gains and loses a seat with group membership, and that an operator's assignment is
// unaffected.
func TestSeatsOfGroups(t *testing.T) {
	m := newMemberTest(t, "finance", "board")
	m.signIn("ada", "sales", "finance")
	m.has("ada", "group:finance")
	m.signIn("ben", "sales")
	m.has("ben", "")
	m.signIn("ada", "board") // the provider has another name for the group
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

// TestSeatOnOpening checks that a member gets a free seat and that existing seats are unchanged.
func TestSeatOnOpening(t *testing.T) {
	m := newMemberTest(t, "finance")
	asks := func(user string, member bool) bool {
		return m.f.View().SeatOnOpening(user, func(string) bool { return member }, StampOf(m.now)) != nil
	}
	if !asks("ada", true) || asks("ada", false) {
		t.Error("a member gets one, and nobody else")
	}
	m.signIn("ada", "finance")
	if asks("ada", true) || asks("ada", false) {
		t.Error("she has it")
	}
	m.signIn("ben", "finance")
	if asks("eve", true) {
		t.Error("none is free")
	}
	m.must(&PutSeatGroup{Group: "finance"})
	if asks("eve", true) {
		t.Error("the group brings none")
	}
}

// TestSeatOfAMemberInUse checks that a user who leaves the group keeps the seat during a session, and that it is free a day later.
func TestSeatOfAMemberInUse(t *testing.T) {
	m := newMemberTest(t, "finance")
	m.must(&SetSetting{Key: "license.assign", Value: "none"})
	m.signIn("ada", "finance")
	take := &TakeSeat{Session: SessionID{1}, Node: nodeID(1), User: "ada"}
	m.must(take)
	m.signIn("ada")
	if s := m.f.View().Seat(take.Session); s == nil || s.Kind != SeatNamed {
		t.Errorf("the session has %+v", s)
	}
	m.must(&LeaveSeats{Node: nodeID(1), Sessions: []SessionID{take.Session}})
	if a := m.f.View().Assignment(SeatNamed, "ada", ""); a == nil || !a.Free.Time().Equal(m.f.View().At().Add(24*time.Hour)) || a.By != "" {
		t.Errorf("afterwards %+v", a)
	}
	m.refused(CodeSeat, &TakeSeat{Session: SessionID{2}, Node: nodeID(1), User: "ada"})
	if _, why := m.f.View().SeatFor(SeatRequest{Node: nodeID(1), User: "ada"}, StampOf(m.now)); why == nil || !strings.Contains(why.Text, "members of certain groups") {
		t.Errorf("she is told %+v", why)
	}
	m.counts()
}
