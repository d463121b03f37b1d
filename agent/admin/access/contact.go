package access

import (
	"context"
	"net/http"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
)

// OutOfContact implements rest.Config.OutOfContact. It calls the nodes, because gossip takes seconds to notice that one is cut off.
func (d Deps) OutOfContact(c *rest.Call) (names []string) {
	state := d.Overview.State(c.View)
	var alive []api.Ref
	for _, n := range c.View.Nodes() {
		if !state.Alive(n.ID) {
			names = append(names, n.Name)
		} else if n.ID != c.Self() {
			alive = append(alive, rest.RefOf(c.View, n.ID))
		}
	}

	c.RestartTimeout()
	ping := func(ctx context.Context, n api.Ref) (out rpc.ClockAnswer, err error) {
		return out, c.Peers().Call(ctx, n.ID, http.MethodGet, rpc.ClockPath, nil, &out)
	}
	for _, n := range fanout.Collect(c, alive, nil, ping, func([]rpc.ClockAnswer) (none api.List[api.Nothing]) { return none }).Missing {
		names = append(names, n.Name)
	}
	return names
}
