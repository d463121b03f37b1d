package fsm

import "testing"

func TestNamedSeatRoamsFromLevel10(t *testing.T) {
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
			t.Errorf("level %d: %+v, %+v", level, seat, a)
		}
	}
}
