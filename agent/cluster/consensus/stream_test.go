package consensus

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestReturningNodeAcceptsLeaderItDoesNotKnow brings a node back after all others were replaced, so the current leader is not in its
// configuration.
func TestReturningNodeAcceptsLeaderItDoesNotKnow(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, away := range map[string]struct{ begin, end func(*group, *member) }{
		"it was off":     {func(c *group, m *member) { c.stop(m.id) }, func(c *group, m *member) { c.start(m.id) }},
		"it was cut off": {func(c *group, m *member) { c.net.Isolate(c.hosts[m.id]) }, func(c *group, _ *member) { c.net.HealAll() }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, l := settled(t, 5)
				defer c.stopAll()
				o := c.others(l)
				gone, other, first, second := o[0], o[1], o[2], o[3]
				for _, m := range []*member{first, second} {
					testkit.OK(t, l.store.Remove(t.Context(), m.id))
					c.stop(m.id)
				}
				c.within(caughtUpWithin, "the node knows three voters", func() bool { return len(gone.store.Status().Voters) == 3 })
				away.begin(c, gone)
				for _, m := range []*member{first, second} {
					m.dir = t.TempDir()
					c.start(m.id)
				}
				for _, m := range []*member{first, second} {
					testkit.OK(t, l.store.AddVoter(t.Context(), m.id))
				}
				c.within(caughtUpWithin, "the new voters have caught up", func() bool {
					return first.store.Status().LastIndex == l.store.Status().LastIndex && !first.store.trans.catchUp.active.Load()
				})
				time.Sleep(time.Second)
				testkit.OK(t, l.store.Handover(t.Context(), first.id))
				if _, err := first.store.Apply(t.Context(), put("first")); err != nil { // wait until its term has begun
					t.Fatal(err)
				}
				for _, old := range []peer.ID{l.id, other.id} {
					testkit.OK(t, first.store.Remove(t.Context(), old))
					c.stop(old)
				}
				away.end(c, gone)
				_, err := first.store.Apply(t.Context(), put("second"))
				testkit.OK(t, err)
				c.within(caughtUpWithin, "the node follows the new leader", func() bool {
					return gone.store.Leader() == first.id && gone.fsm.View().Hash() == first.fsm.View().Hash()
				})
			})
		})
	}
}

// TestUnknownSenderIsAcceptedOnlyWithoutLeader checks senders with and without a leader. Without one, only removed nodes are rejected,
// since any other node might be the leader.
func TestUnknownSenderIsAcceptedOnlyWithoutLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		removed, unknown := id(1), id(9)
		if l.id == removed {
			c.stand(c.nodes[id(2)])
			l = c.leader(removed)
		}
		for _, cmd := range []fsm.Command{
			&fsm.CreateJoinToken{ID: "kkkk", Hash: make([]byte, 32), Uses: 1, Expires: fsm.StampOf(time.Now().Add(time.Hour))},
			&fsm.AdmitNode{TokenID: "kkkk",
				Node: fsm.Node{ID: id(2), Name: "n2", Class: peer.ClassServer, Weight: 100, KeyHash: make([]byte, 32)}},
			&fsm.RemoveNode{ID: removed},
		} {
			if res, err := l.store.Apply(t.Context(), fsm.Proposal{Command: cmd}); err != nil || res.Err() != nil {
				t.Fatalf("Apply(%T) = %v, %v, want success", cmd, res.Err(), err)
			}
		}
		check := func(when string, m *member, want map[peer.ID]bool) {
			t.Helper()
			for from, heard := range want {
				if m.store.acceptsSender(from) != heard {
					t.Errorf("%s: acceptsSender(%s) = %v, want %v", when, from, !heard, heard)
				}
			}
		}
		check("still a member", l, map[peer.ID]bool{removed: true, unknown: false})
		testkit.OK(t, l.store.Remove(t.Context(), removed))
		time.Sleep(time.Second)
		last := c.nodes[id(2)]
		if last == l {
			last = c.nodes[id(3)]
		}
		check("with a leader", last, map[peer.ID]bool{removed: false, unknown: false, l.id: true})
		c.stop(l.id)
		time.Sleep(5 * time.Second)
		check("without one", last, map[peer.ID]bool{removed: false, unknown: true, l.id: true})
	})
}

// TestDialFailuresAreReportedAsNetworkErrors checks that dial errors are network errors, by which the logger distinguishes an
// unreachable peer from a fault.
func TestDialFailuresAreReportedAsNetworkErrors(t *testing.T) {
	errNoRoute := errors.New("no address is known")
	s := stream{dial: func(context.Context, peer.ID) (net.Conn, error) { return nil, errNoRoute }}
	_, err := s.Dial("x", time.Second)
	if _, ok := errors.AsType[*net.OpError](err); !ok || !errors.Is(err, errNoRoute) {
		t.Fatalf("Dial = %v, want a *net.OpError that wraps the cause", err)
	}
}
