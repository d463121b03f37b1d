package fsm

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// TestMergeSeats checks that seats held under different spellings of a user and document are merged, and that their sessions
// continue.
func TestMergeSeats(t *testing.T) {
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
	same(t, r.f, restored(t, r.f))
	v := r.f.View()
	if a := v.Assignment(SeatDocument, "ada", "sales/opp.qvw"); a == nil || a.Open != 2 || v.Rows()[tableAssignments] != 1 {
		t.Fatalf("the seat is %+v, of %d", a, v.Rows()[tableAssignments])
	}
	for s := range v.Seats() {
		if s.User != "ada" && s.User != "ben" || s.Document != "sales/opp.qvw" {
			t.Errorf("a session's seat is of %q for %q", s.User, s.Document)
		}
	}
	r.wantSeat(SeatDocument, 6, "cat", "stock") // two seats are free again
	r.wantSeat(SeatDocument, 7, "dan", "stock")
	r.wantSeat(SeatSession, 8, "ben", "") // the one that Ben left a minute ago
	r.wantSeat("", 9, "eve", "")
	r.leaves(1, 3)
	if a := r.f.View().Assignment(SeatDocument, "ada", "sales/opp.qvw"); a == nil || a.Open != 0 {
		t.Errorf("when all have left, the seat is %+v", a)
	}
	r.must(&MergeSeats{Users: users, Documents: documents}) // a repeat finds nothing to do
	r.counts()
	r.refused(CodeInvalid, &MergeSeats{})
	r.refused(CodeInvalid, &MergeSeats{Users: []Pair{{"ada", ""}}})
}

// TestSeatsThatChangeNames checks that one seat's new name can be another seat's old name.
func TestSeatsThatChangeNames(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: SeatNamed, Count: 3})
	r.wantSeat(SeatNamed, 1, "a", "")
	r.must(&AssignSeat{Kind: SeatNamed, User: "b"})
	r.must(&MergeSeats{Users: []Pair{{"a", "b"}, {"b", "a"}}})
	r.counts()
	if v := r.f.View(); v.Assignment(SeatNamed, "b", "").Open != 1 || v.Assignment(SeatNamed, "a", "").Open != 0 {
		t.Error("the seats are mixed up")
	}
	r.leaves(1)
}

func TestOneSeatForTwo(t *testing.T) {
	day := Stamp(24 * time.Hour)
	for name, c := range map[string]struct{ a, b, want Assignment }{
		"both in use": {
			Assignment{Since: 5 * day, Open: 1, Machine: "m1", Used: day, By: "admin"}, Assignment{Since: day, Open: 2, Machine: "m2", Used: 2 * day},
			Assignment{Since: day, Open: 3, Machine: "m1", Used: 2 * day, By: "admin"},
		},
		"one was released": {
			Assignment{Released: 3 * day, Free: 4 * day, Used: 3 * day, Machine: "m1", By: "admin"}, Assignment{Since: day, Used: day, Machine: "m2"},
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
		for _, got := range []Assignment{c.a.mergedWith(c.b), c.b.with(c.a)} {
			want := c.want
			if c.a.Open > 0 && c.b.Open > 0 {
				want.Machine = got.Machine // either machine is acceptable
			}
			if diff := cmp.Diff(want, got, cmpopts.IgnoreFields(Assignment{}, "Meta")); diff != "" {
				t.Errorf("%s (-want +got):\n%s", name, diff)
			}
		}
	}
}
