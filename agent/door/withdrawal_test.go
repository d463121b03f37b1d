package door

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestWithdrawalOutlastsACut: the request to take a session arrives when the network is back, long after its owner has given up.
func TestWithdrawalOutlastsACut(t *testing.T) {
	bubble(t, 3, func(s *site) {
		s.net.SetDelay(time.Millisecond)
		b, owner := s.bound()
		defer b.leaveConnections()
		to, id := s.others(owner)[0], owner.door.Sessions(nil)[0].ID
		if !owner.door.answers(context.Background(), to.door.cfg.Self) { // opens the connection in which the request waits
			t.Fatal("no answer")
		}
		s.net.Cut(owner.host, to.host)
		if _, err := owner.door.MoveSession(context.Background(), id, to.engine.id); err == nil {
			t.Fatal("it moved")
		}
		time.Sleep(10 * time.Second)
		s.net.HealAll()
		time.Sleep(10 * time.Second)
		if got := s.owners(id); !slices.Equal(got, []string{owner.name}) {
			t.Errorf("the session is on %v, want %s", got, owner.name)
		}
	})
}

// TestWithdrawalsInAnyOrder: however attempts (1, 2) and their withdrawals (-1, -2) overtake each other, the session is taken as
// long as the last attempt stands.
func TestWithdrawalsInAnyOrder(t *testing.T) {
	for order, taken := range map[string]bool{
		"1 -1": false, "-1 1": false,
		"1 -1 2": true, "-1 1 2": true, "1 2 -1": true, "-1 2 1": true, "2 1 -1": true, "2 -1 1": true,
		"1 2 -1 -2": false, "2 1 -2 -1": false, "2 -2 1 -1": false, "1 -2 2 -1": false, "-1 2 1 -2": false,
	} {
		bubble(t, 2, func(s *site) {
			b, owner := s.bound()
			defer b.leaveConnections()
			to := s.others(owner)[0]
			_, c, err := owner.door.leaving(owner.door.Sessions(nil)[0].ID)
			if err != nil {
				t.Fatal(err)
			}
			c.engine = to.engine.id.Name()
			for step := range strings.FieldsSeq(order) {
				if c.attempt = moveAttempt(step[len(step)-1] - '0'); step[0] == '-' {
					owner.door.withdraw(c.session, to.engine.id, c.attempt)
				} else {
					_ = owner.door.takeAt(context.Background(), to.door.cfg.Self, c) // nobody hears the answer to a late one
				}
			}
			if got := to.door.HasSession(c.session); got != taken {
				t.Errorf("%s: taken is %v, want %v", order, got, taken)
			}
		})
	}
}
