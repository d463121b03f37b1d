package licenses

import (
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

func TestPagesOfSeatsTogetherEqualTheWholeList(t *testing.T) {
	const seats, limit = 300, 7
	tr := statetest.New()
	tr.Seed(t)
	terms := []fsm.Term{{Kind: fsm.SeatNamed, Count: seats}, {Kind: fsm.SeatDocument, Count: seats}, {Kind: fsm.CountNodes, Count: 9}}
	tr.Must(t, &fsm.ApplyLicense{Text: "x", Terms: terms, Sealed: []byte("x")})

	random := rand.New(rand.NewPCG(1, 2)) //nolint:gosec // a repeatable test
	for i := range seats {
		seat := &fsm.AssignSeat{Kind: fsm.SeatNamed, User: fmt.Sprint("u", random.IntN(1000), "-", i)}
		if i%30 == 0 { // The cursor cuts these names.
			seat.User = strings.Repeat("u", maxKeyName-2) + fmt.Sprint(seats-i)
		}
		if i%3 == 1 {
			seat.Kind, seat.User, seat.Document = fsm.SeatDocument, fmt.Sprint("u", i%5), fmt.Sprint("d", i)
		}
		tr.Must(t, seat)
	}

	v, all := tr.FSM.View(), func(api.Seat) bool { return true }
	names := func(l api.List[api.Seat]) (out []string) {
		for _, s := range l.Items {
			out = append(out, s.User+" "+s.Document)
		}
		return out
	}
	var got []string
	for w := (rest.PageRequest{Limit: limit}); ; {
		page := seatPage(v, 0, w, all)
		if got = append(got, names(page)...); page.Next == "" {
			break
		}
		after, err := base64.RawURLEncoding.DecodeString(page.Next)
		testkit.OK(t, err)
		w.After = string(after)
	}

	want := names(seatPage(v, 0, rest.PageRequest{Limit: seats}, all))
	if len(want) != seats || !slices.Equal(got, want) {
		t.Errorf("the pages have %d seats, which differ from the %d of a single page", len(got), len(want))
	}
}
