package cluster

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
)

const installationTimeout = 8 * time.Second

func (h *handlers) restartRoutes() []rest.Route {
	return []rest.Route{
		rest.ActionRoute(http.MethodPost, "/v1/nodes/{id}/installation", fsm.RoleOperator,
			"Have a node's installed binary check its configuration", h.checkInstallation, rest.WithScope, rest.WithOptionalBody),
		rest.WriteRoute(http.MethodPost, "/v1/nodes/{id}/restart", fsm.KindDrainForRestart,
			"Drain a node, restart its agent, and return it to its previous state", h.restartNode, rest.WithScope, rest.WithCondition,
			rest.WithOptionalBody),
		rest.InternalRoute(http.MethodPost, "/v1/internal/installation", "Check this node's installed binary", h.ownInstallation),
	}
}

func (h *handlers) ownInstallation(c *rest.Call, _ api.Nothing) (api.Installation, error) {
	out := h.Debug.Installation(c.BoundedContext())
	out.Problem = string(h.Debug.Scrub([]byte(out.Problem))) // it may quote the configuration
	return out, nil
}

func (h *handlers) checkInstallation(c *rest.Call, in api.Nothing) (out api.Installation, err error) {
	c.SetView(c.Backend().View())
	n, err := nodeInScope(c, c.View)
	if err != nil {
		return out, err
	}
	if n.ID == c.Self() {
		return h.ownInstallation(c, in)
	}
	err = c.CallNode(n.Name, installationTimeout, func(ctx context.Context, p *rpc.Client) (err error) {
		out, err = p.Installation(ctx, n.ID)
		return err
	})
	return out, err
}

func (h *handlers) restartNode(c *rest.Call, in api.RestartSpec) (api.Node, error) {
	n, err := nodeInScope(c, c.Backend().View())
	if err != nil {
		return api.Node{}, err
	}
	if in.Deadline < 0 || in.Deadline > api.Duration(maxDrain) {
		return api.Node{}, rest.Invalid("the deadline must be in the next 30 days", "leave deadline out, or give a duration such as 30m")
	}
	switch installed, err := h.checkInstallation(c, api.Nothing{}); {
	case err != nil:
		return api.Node{}, err
	case installed.Problem != "":
		return api.Node{}, rest.NewProblem(http.StatusConflict, api.CodeConflict, "cannot restart "+n.Name+": "+installed.Problem,
			"correct that, or drain the node and restart its agent yourself")
	}
	c.RestartTimeout()
	reason := cmp.Or(in.Reason, "restart")
	until := fsm.StampOf(c.Now().Add(cmp.Or(in.Deadline.D(), api.DefaultRestartDeadline)))
	if in.KeepApps {
		return h.changeNode(c, n.ID, &fsm.RestartAgent{ID: n.ID, If: c.Condition.Match, Until: until, Reason: reason})
	}
	return h.changeNode(c, n.ID, &fsm.DrainForRestart{ID: n.ID, If: c.Condition.Match, Until: until, Reason: reason, Exit: true})
}
