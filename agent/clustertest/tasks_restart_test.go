package clustertest

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

func TestNodeKeepsItsOwnTasksWhileItsRestartWaitsForPages(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _ := newRestartingCluster(t)
		ctx, n1, n2 := t.Context(), c.Node(1), c.Node(2)
		c.connectUsers()
		c.engines["n2"].reloadTime.Store(int64(3 * time.Second))
		c.succeeds(n1.API().UpdateNode(ctx, "n2", api.NodeUpdate{Tags: &[]string{"batch"}}))
		c.succeeds(n1.API().Restart(ctx, "n2", api.RestartSpec{Deadline: api.Duration(time.Minute)}))
		for name, tag := range map[string]string{"own": "batch", "any": ""} {
			c.succeeds(n1.API().PutTask(ctx, name, api.TaskSpec{Document: "sales", Tag: tag, Every: api.Duration(10 * time.Second)}))
		}
		time.Sleep(70 * time.Second)
		testkit.OK(t, n2.Ended())
		own := n1.Agent.View().Occurrences("own")
		if len(own) < 5 {
			t.Errorf("the node's own task has %d runs, want one every ten seconds", len(own))
		}
		for _, o := range own {
			if o.Started != 0 && (o.State != fsm.OccurrenceSucceeded || o.Attempt != 1) {
				t.Errorf("the run due %s is %s at attempt %d, want a success at the first", o.Due.Time(), o.State, o.Attempt)
			}
		}
		for _, o := range n1.Agent.View().Occurrences("any") {
			if o.Node == own[0].Node {
				t.Errorf("the run due %s went to the restarting node, want another", o.Due.Time())
			}
		}
	})
}

func TestOnlyNodeServesUsersWhileARunOutlastsTheDeadlineOfItsRestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) { n.Binary = new(fakeBinary) })
		ctx, n := t.Context(), c.Node(1)
		listen(t, n, "127.0.0.1:3000", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { pause(r.Context(), time.Minute) }))
		c.succeeds(n.API().PutTask(ctx, "late", api.TaskSpec{HTTP: &api.HTTPCall{URL: "http://127.0.0.1:3000/"}, Triggers: []string{"external"}}))
		user := c.NewBrowser(n)
		user.Get("/doc/sales")
		user.Get("/doc/sales")
		c.succeeds(n.API().Restart(ctx, n.Name, api.RestartSpec{Deadline: api.Duration(20 * time.Second)}))
		time.Sleep(10 * time.Second)
		c.succeeds(n.API().RunTask(ctx, "late"))
		time.Sleep(50 * time.Second)
		for name, b := range map[string]browser{"an earlier user": user, "a new user": c.NewBrowser(n)} {
			if got := b.Get("/doc/sales"); got.status != http.StatusOK {
				t.Errorf("after the deadline, %s got %v, want status 200", name, got)
			}
		}
		testkit.OK(t, n.Ended())
	})
}
