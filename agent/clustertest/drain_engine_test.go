package clustertest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestDrainedEngineKeepsSessionsAndGetsNoNewOnes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2)
		set(t, c.Node(1), "door.show_node", "true")
		c.Settle()
		client := c.Node(1).API()
		list := func(node string) []api.Session {
			t.Helper()
			l, err := client.Sessions(t.Context(), api.SessionFilter{Node: node})
			testkit.OK(t, err)
			return l.Items
		}

		// A session records its door and the reason for its placement.
		c.Eventually(10*time.Second, "a session on n1", func() bool {
			session(t, c, c.Node(2))
			return len(list("n1")) > 0
		})
		s := list("n1")[0]
		if s.Door == nil || s.Door.Name != "n2" || s.Placed == nil || s.Placed.Code != api.PlacedBest || s.Placed.Engines != 2 {
			t.Errorf("the session has the door %+v and the placement %+v, want n2 and the best of two engines", s.Door, s.Placed)
		}

		// The drained engine gets no sessions until it is activated.
		engine := peer.MakeEngineID(c.Node(1).ID(), "builtin")
		_, err := client.DrainEngine(t.Context(), engine, api.StateChange{})
		testkit.OK(t, err)
		c.Settle()
		before := len(list("n1"))
		for i := range 10 {
			session(t, c, c.Node(1+i%2))
		}
		if after := len(list("n1")); after != before || before == 0 {
			t.Errorf("the drained engine has %d sessions, want the %d that it had before", after, before)
		}
		_, err = client.ActivateEngine(t.Context(), engine, api.StateChange{})
		testkit.OK(t, err)
		c.Eventually(10*time.Second, "new sessions on n1", func() bool {
			session(t, c, c.Node(1))
			return len(list("n1")) > before
		})

		// A task runs on the requested node.
		_, err = client.PutTask(t.Context(), "here", api.TaskSpec{Document: "sales", Triggers: []string{"external"}})
		testkit.OK(t, err)
		for _, n := range c.Up() {
			o, err := client.RunTaskOn(t.Context(), "here", n.Name, nil)
			testkit.OK(t, err)
			c.Eventually(time.Minute, "end of the run", func() bool {
				o, err = client.Occurrence(t.Context(), o.ID)
				return err == nil && !o.Ended.IsZero()
			})
			if o.State != "succeeded" || o.Node == nil || o.Node.Name != n.Name {
				t.Errorf("the run requested on %s is %s on %+v, want a success there", n.Name, o.State, o.Node)
			}
		}

		// A user whom the door refuses appears in the list that TurnedAway returns.
		set(t, c.Node(1), "license.required", "true")
		c.Settle()
		get(t, c.Browser(), c.Node(2).Door()+"/doc/sales")
		l, err := client.TurnedAway(t.Context())
		if err != nil || len(l.Items) != 1 || l.Items[0].Node.Name != "n2" || l.Items[0].Document != "sales" {
			t.Errorf("TurnedAway() = %+v, %v; want one user of sales at n2", l, err)
		}
	})
}
