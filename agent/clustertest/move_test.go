package clustertest

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestMovedSessionKeepsItsUserAndSeat(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithNamedUsers(t)
		c.license("NUMBER_OF_CLUSTER_NODES;3\nSESSION_CALS;1")
		ada := c.namedUser("ada")
		ada.mustGet(200, c.Node(1))
		only := func(at *Node) api.Session {
			t.Helper()
			var all api.List[api.Session]
			c.Eventually(10*time.Second, "one session", func() bool {
				var err error
				all, err = at.API().Sessions(t.Context(), api.SessionFilter{})
				return err == nil && len(all.Items) == 1
			})
			return all.Items[0]
		}

		// The session moves four times, through each node's API.
		for i := range 4 {
			at := c.Node(i%3 + 1)
			s := only(at)
			got, err := at.API().MoveSession(t.Context(), s.ID, api.SessionMove{From: s.Engine})
			if err != nil || got.To == s.Engine || got.From != s.Engine {
				t.Fatalf("move %d: %+v, %v; want another engine", i, got, err)
			}
			now := only(c.Node(1))
			if now.ID != s.ID || now.Engine != got.To || now.User != "ada" || now.Created.Sub(s.Created).Abs() > time.Second {
				t.Errorf("the session was %+v and is %+v, want the same one on the new engine", s, now)
			}
			if i%2 == 0 { // after every other move, the user sends no request
				ada.mustGet(200, c.Node((i+1)%3+1))
				if again := only(c.Node(1)); again.Engine != got.To || again.Requests != 1 {
					t.Errorf("after her next request, the session is %+v, want it on %s with one request", again, got.To)
				}
			}
			one, err := at.API().Session(t.Context(), s.ID)
			if err != nil || one.Placed == nil || one.Placed.Code != api.PlacedRequested || one.Seat == nil {
				t.Errorf("the placement is %+v, %v; want requested, with a seat", one.Placed, err)
			}
		}
		time.Sleep(2 * time.Minute)
		if n := c.seatsTaken(); n != 1 {
			t.Errorf("%d seats are taken, want 1", n)
		}
		ada.mustGet(200, c.Node(2))

		// If all other nodes are draining, the move fails and the session stays.
		s := only(c.Node(1))
		for _, n := range c.Up() {
			if n.ID() != s.Engine.Node() {
				_, err := c.Node(1).API().Drain(t.Context(), n.Name, api.StateChange{})
				testkit.OK(t, err)
			}
		}
		c.Settle()
		var p *api.Problem
		_, err := c.Node(2).API().MoveSession(t.Context(), s.ID, api.SessionMove{})
		if !errors.As(err, &p) || p.Detail != "no other engine accepts the session: 2 draining" {
			t.Errorf("MoveSession with all other nodes draining: %v, want \"no other engine accepts the session: 2 draining\"", err)
		}
		if now := only(c.Node(1)); now.Engine != s.Engine {
			t.Errorf("after the failed move, the session is on %s, want %s", now.Engine, s.Engine)
		}
		audit, err := c.Node(1).API().Audit(t.Context(), api.AuditFilter{Action: "session.move"})
		if err != nil || len(audit.Items) != 4 || audit.Items[0].Target != s.ID[:16] { // the short form of the ID
			t.Errorf("the audit log has %+v, %v; want four moves of the session", audit.Items, err)
		}
	})
}
