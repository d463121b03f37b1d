package door

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// firstAttempt returns the engine of a node's only session and the claim that would move the session to another node.
func (s *testCluster) firstAttempt(from, to *node) (*session.LocalEngine, session.Claim) {
	s.t.Helper()
	r, c, err := from.door.prepareMove(from.door.Sessions(nil)[0].ID)
	testkit.OK(s.t, err)
	c.Engine, c.Attempt = to.engine.id.Name(), 1
	return r.Engine, c
}

// TestMoveIsWithdrawnAfterPartitionHeals covers a move request that arrives after a partition heals, long after the owner or the
// operator has given up.
func TestMoveIsWithdrawnAfterPartitionHeals(t *testing.T) {
	for _, patience := range []time.Duration{time.Minute, 200 * time.Millisecond} {
		bubble(t, 3, func(s *testCluster) {
			s.net.SetDelay(time.Millisecond)
			b, owner := s.bound()
			defer b.closeConnections()
			to := s.others(owner)[0]
			id := s.moveIntoACut(owner, to, patience, func() { s.net.Cut(owner.host, to.host) })
			time.Sleep(10 * time.Second)
			s.net.HealAll()
			time.Sleep(10 * time.Second)
			if got := s.owners(id); !slices.Equal(got, []string{owner.name}) {
				t.Errorf("after %s the session is on %v, want %s", patience, got, owner.name)
			}
		})
	}
}

// moveIntoACut tries to move a node's only session. The request is stuck until the partition heals.
func (s *testCluster) moveIntoACut(from, to *node, patience time.Duration, cut func()) session.ID {
	s.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if from.door.peers.Call(ctx, to.id, peers.QueryPath, struct{}{}, new(struct{})) != nil { // opens the connection
		s.t.Fatal("the call that opens the connection failed")
	}
	cut()
	defer time.AfterFunc(patience, cancel).Stop()
	id := from.door.Sessions(nil)[0].ID
	if _, err := from.door.MoveSession(ctx, id, to.engine.id, ending.Moved); err == nil {
		s.t.Fatal("MoveSession succeeded during the partition, want an error")
	}
	return id
}

// TestLateMoveAttemptDoesNotDisturbFailover covers an owner that is lost during a move, after which the session fails over to the move's
// target. The late attempt must not disturb it.
func TestLateMoveAttemptDoesNotDisturbFailover(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.net.SetDelay(time.Millisecond)
		b, owner := s.bound()
		defer b.closeConnections()
		to := s.others(owner)[0]
		s.operator(s.others(owner)[1], peer.StateDraining)
		s.moveIntoACut(owner, to, time.Minute, func() { s.net.Isolate(owner.host) })
		time.Sleep(2 * time.Second)
		if a := b.ok(s.nodes[0], "/"); a.seen.Engine != to.name {
			t.Fatalf("the session failed over to %s, want the move's target", a.seen.Engine)
		}
		s.net.HealAll()
		time.Sleep(20 * time.Second)
		if a := b.ok(s.nodes[0], "/"); a.seen.Engine != to.name {
			t.Errorf("the user worked on %s but is now sent to %s", to.name, a.seen.Engine)
		}
	})
}

// TestLatestMoveAttemptDecidesRegardlessOfArrivalOrder delivers attempts (1, 2) and their withdrawals (-1, -2) in different orders.
// The target has the session only if the latest attempt is not withdrawn.
func TestLatestMoveAttemptDecidesRegardlessOfArrivalOrder(t *testing.T) {
	for order, taken := range map[string]bool{
		"1 -1": false, "-1 1": false,
		"1 -1 2": true, "-1 1 2": true, "1 2 -1": true, "-1 2 1": true, "2 1 -1": true, "2 -1 1": true,
		"1 2 -1 -2": false, "2 1 -2 -1": false, "2 -2 1 -1": false, "1 -2 2 -1": false, "-1 2 1 -2": false,
	} {
		bubble(t, 2, func(s *testCluster) {
			b, owner := s.bound()
			defer b.closeConnections()
			to := s.others(owner)[0]
			here, c := s.firstAttempt(owner, to)
			for step := range strings.FieldsSeq(order) {
				if c.Attempt = session.MoveAttempt(step[len(step)-1] - '0'); step[0] == '-' {
					owner.door.withdraw(here, to.engine.id, c)
				} else {
					_ = owner.door.takeAt(context.Background(), to.id, c) // the response to a late attempt is ignored
				}
			}
			if got := to.door.HasSession(c.Session); got != taken {
				t.Errorf("order %s: the target has the session: %v, want %v", order, got, taken)
			}
		})
	}
}

// TestLateMoveAttemptDoesNotUndoLaterMove delivers an abandoned attempt and its withdrawal after a later attempt has moved the session.
func TestLateMoveAttemptDoesNotUndoLaterMove(t *testing.T) {
	var leave func() // closes the user's connections
	for name, meanwhile := range map[string]func(*testCluster, *browser, *node, *node) (now *node){
		"its user has a WebSocket there": func(s *testCluster, b *browser, _, to *node) *node {
			to.engine.on(echo)
			defer to.engine.on(nil)
			ws, _, err := b.dial(s.nodes[0], "/ws")
			testkit.OK(s.t, err)
			leave = func() { _ = ws.CloseNow() }
			return to
		},
		"it has moved on": func(s *testCluster, _ *browser, from, to *node) *node {
			next := s.others(from)[1]
			_, err := s.moveOnRequest(to, next)
			testkit.OK(s.t, err)
			return next
		},
	} {
		bubble(t, 3, func(s *testCluster) {
			b, owner := s.bound()
			defer b.closeConnections()
			to := s.others(owner)[0]
			here, late := s.firstAttempt(owner, to)
			_, err := s.moveOnRequest(owner, to)
			testkit.OK(t, err)
			leave = func() {}
			now := meanwhile(s, b, owner, to)
			defer leave()
			_ = owner.door.takeAt(context.Background(), to.id, late) // the response to a late attempt is ignored
			owner.door.withdraw(here, to.engine.id, late)
			if got := s.owners(late.Session); !slices.Equal(got, []string{now.name}) || b.ok(owner, "/").seen.Engine != now.name {
				t.Errorf("%s: the session is on %v, want %s", name, got, now.name)
			}
		})
	}
}

// TestMoveWaitingForSeatIsCanceledOnlyIfThatAttemptIsWithdrawn checks that only an attempt's own withdrawal cancels it, and that
// the seat ends up with the session.
func TestMoveWaitingForSeatIsCanceledOnlyIfThatAttemptIsWithdrawn(t *testing.T) {
	for withdrawn, moves := range map[session.MoveAttempt]bool{1: true, 2: false} {
		bubble(t, 2, func(s *testCluster) {
			b, owner := s.bound()
			defer b.closeConnections()
			to := s.others(owner)[0]
			here, c := s.firstAttempt(owner, to)
			if f := owner.door.takeAt(context.Background(), to.id, c); f != nil {
				t.Fatalf("open the session on the target = %+v, want success", f)
			}
			seated := make(chan peer.EngineID, 2)
			s.mu.Lock()
			s.admit = func(_ context.Context, o session.Opening) error {
				if seated <- o.Engine; o.Engine == to.engine.id {
					late := c
					late.Attempt = withdrawn
					owner.door.withdraw(here, to.engine.id, late)
				}
				return nil
			}
			s.mu.Unlock()
			c.Attempt = 2
			f := owner.door.takeAt(context.Background(), to.id, c)
			if has := to.door.HasSession(c.Session); has != moves || (f == nil) != moves {
				t.Errorf("attempt %d withdrawn: the target has the session: %v (%v), want %v", withdrawn, has, f, moves)
			}
			if <-seated; !moves && (len(seated) == 0 || <-seated != owner.engine.id) {
				t.Errorf("attempt %d withdrawn: the old owner did not reclaim the seat", withdrawn)
			}
		})
	}
}

func TestNewOwnerKnowsWhySessionMoved(t *testing.T) {
	for why, happens := range map[placement.Reason]func(*testCluster, *node){
		session.AgentStopped: func(s *testCluster, n *node) { s.gossip(n, peer.StatusLeft) },
		placement.Dead:       func(_ *testCluster, n *node) { n.engine.die(); time.Sleep(6 * time.Second) },
	} {
		for at := range 3 {
			bubble(t, 3, func(s *testCluster) {
				b, owner := s.bound()
				defer b.closeConnections()
				if l := owner.door.Sessions(nil); len(l) != 1 || l[0].Moved != nil {
					t.Errorf("sessions before the move: %+v, want one that has not moved", l)
				}
				happens(s, owner)
				if s.nodes[at] == owner && why == session.AgentStopped {
					return // users cannot reach that door
				}
				moved := time.Now()
				now := b.ok(s.nodes[at], "/").seen.Engine
				time.Sleep(time.Minute)
				b.ok(s.nodes[at], "/")
				for _, n := range s.nodes {
					if n.name != now {
						continue
					}
					l := n.door.Sessions(nil)
					if len(l) != 1 || l[0].Moved == nil || l[0].Moved.From != owner.engine.id || l[0].Moved.Why != why ||
						l[0].Moved.At.Sub(moved).Abs() > time.Second {
						t.Errorf("%s, through door %d: sessions %+v, want one with the move's origin, reason and time", why, at, l)
					}
				}
			})
		}
	}
}
