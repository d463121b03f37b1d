package fsm

import (
	"fmt"
	"testing"
)

func (r *recorder) seatLists() {
	r.ok(&StageSeats{Data: []byte("listed\nlis")})
	part := (&StageTransaction{Data: []byte("listed\nlis")}).hash()
	r.no(&StageSeats{}, &AssignSeats{Kind: SeatNamed}, &AssignSeats{Kind: SeatNamed, Parts: [][]byte{{1}}, Data: []byte("a")})
	r.ok(&AssignSeats{Kind: SeatNamed, Count: 2, Parts: [][]byte{part}, Data: []byte("ted")})
}

func TestListGetsAllOfItsSeatsOrNone(t *testing.T) {
	r := newReplica(t).init()
	r.upgrade(levelSeatLists)
	r.license(Term{Kind: SeatNamed, Count: 3000})
	r.must(&AssignSeat{Kind: SeatNamed, User: "early"})

	list := func(n int, more ...string) Command {
		for i := range n {
			more = append(more, fmt.Sprintf("a-user-with-a-long-name-%d", i))
		}
		stages, commit := NewSeatList(SeatNamed, "", more)
		for _, stage := range stages {
			r.must(stage)
		}
		return commit
	}
	wantSeats := func(when string, want int) {
		if got := len(collect(r.f.View().Assignments())); got != want {
			t.Errorf("%s, %d seats are assigned, want %d", when, got, want)
		}
	}

	r.refused(CodeSeat, list(3000))
	wantSeats("after a list with one user too many", 1)
	r.refused(CodeInvalid, list(10, "z\x00"))
	wantSeats("after a list with an invalid name", 1)

	r.must(list(2999, "early", "early"))
	wantSeats("after a list that fits", 3000)
	r.must(list(2999))
	r.refused(CodeSeat, &AssignSeat{Kind: SeatNamed, User: "late"})
}
