package sessions

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
)

// portProblems asks the live nodes which of the ports for an application with door.https they cannot bind. Each node also warns of
// that, but only in its own status.
func (h *handlers) portProblems(c *rest.Call, v fsm.View, a *fsm.Application) (out []string) {
	const pause, tries = 50 * time.Millisecond, 20
	if !v.HTTPS(a) {
		return nil
	}
	var nodes []api.Ref
	s := h.Overview.State(v)
	for _, n := range v.Nodes() {
		if s.Alive(n.ID) {
			nodes = append(nodes, rest.RefOf(v, n.ID))
		}
	}
	var mu sync.Mutex
	fanout.Each(c.BoundedContext(), nodes, func(ctx context.Context, n api.Ref) {
		problems := []string{"node " + n.Name + " has not confirmed that its ports for HTTPS are open"}
		for i := 0; i < tries && ctx.Err() == nil; i++ {
			var local rpc.Local
			if n.ID == c.Self() {
				local = c.Backend().Local()
			} else {
				local, _ = c.Peers().Local(ctx, n.ID) // an error leaves Ports nil
			}
			if p := local.Ports; p != nil && p.Revision >= a.Modified {
				problems = p.Problems
				break
			}
			time.Sleep(pause) // The node has not applied the change yet.
		}
		mu.Lock()
		defer mu.Unlock()
		out = append(out, problems...)
	})
	slices.Sort(out)
	return out
}
