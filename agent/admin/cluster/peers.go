package cluster

import (
	"net/http"
	"strconv"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
)

// peerRoutes returns the internal routes for joining, leadership and diagnostics.
func (h *handlers) peerRoutes() []rest.Route {
	return []rest.Route{
		rest.InternalRoute(http.MethodPost, "/v1/internal/move", "Move the central role", internalMove),
		rest.InternalRoute(http.MethodPost, "/v1/internal/join", "Admit a joining machine", internalJoin),
		rest.InternalRoute(http.MethodPost, "/v1/internal/dialback", "Try to reach a joining machine", internalDialBack),
		rest.InternalRoute(http.MethodGet, "/v1/internal/boot", "Show the caller's last recorded start", internalBoot),
		rest.InternalRoute(http.MethodPost, "/v1/internal/fork", "Record that the caller has changes that this node lacks", internalFork),
		rest.InternalRoute(http.MethodPost, "/v1/internal/forget", "Remove the caller, which was rolled back, from Raft", internalForget),
		rest.InternalRoute(http.MethodGet, rpc.ClockPath, "Read this node's wall clock", internalClock),
		rest.InternalRoute(http.MethodPost, "/v1/internal/reach", "Try a new connection to the caller", h.internalReach),
		rest.InternalRoute(http.MethodGet, "/v1/internal/local", "Show this node's local data", internalLocal),
		rest.InternalRoute(http.MethodPost, "/v1/internal/doctor", "Check this node", h.runDoctor),
		rest.InternalRoute(http.MethodPost, "/v1/internal/archive-logs", "Archive this node's newest logs", internalArchiveLogs),
	}
}

func internalArchiveLogs(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	return api.Nothing{}, c.Backend().ArchiveLogs(c.BoundedContext())
}

func internalMove(c *rest.Call, in rpc.MoveRequest) (api.Nothing, error) {
	if err := c.CheckLeader(); err != nil {
		return api.Nothing{}, err
	}
	if in.Token != "" {
		if err := c.AuthorizeForwarded(in.Token, fsm.RoleOperator, "the central role"); err != nil {
			return api.Nothing{}, err
		}
	}
	return api.Nothing{}, moveProblem(c.Backend().MoveCentral(c.BoundedContext(), in.To))
}

func internalJoin(c *rest.Call, in rpc.JoinRequest) (rpc.JoinAnswer, error) {
	if err := c.CheckLeader(); err != nil {
		return rpc.JoinAnswer{}, err
	}
	a, refused := c.Backend().Admit(c.BoundedContext(), in.Request, c.Caller.Peer)
	if refused != nil {
		return rpc.JoinAnswer{Error: refused}, nil
	}
	return rpc.JoinAnswer{Answer: &a}, nil
}

func internalDialBack(c *rest.Call, in rpc.DialBackRequest) (rpc.DialBackAnswer, error) {
	if err := c.Backend().DialBack(c.BoundedContext(), in.Addr, in.Nonce); err != nil {
		return rpc.DialBackAnswer{Error: err.Error()}, nil
	}
	return rpc.DialBackAnswer{}, nil
}

func internalLocal(c *rest.Call, _ api.Nothing) (rpc.Local, error) {
	local, count := c.Backend().Local(), c.Backend().Count()
	local.Count, local.Progress = &count, progressOf(c.Backend().Raft())
	return local, nil
}

func internalClock(c *rest.Call, _ api.Nothing) (rpc.ClockAnswer, error) {
	return rpc.ClockAnswer{Now: c.Now()}, nil
}

func (h *handlers) internalReach(c *rest.Call, _ api.Nothing) (rpc.ReachAnswer, error) {
	if err := h.Debug.Reach(c.BoundedContext(), c.Caller.Peer); err != nil {
		return rpc.ReachAnswer{Error: err.Error()}, nil
	}
	return rpc.ReachAnswer{}, nil
}

// internalBoot returns the calling node's last recorded start, so that the node can detect that its data directory was rolled back.
// The local state is sufficient, because the caller queries every member and uses the newest response.
func internalBoot(c *rest.Call, _ api.Nothing) (rpc.Boot, error) {
	v := c.Backend().View()
	c.SetView(v)
	var out rpc.Boot
	out.LastIndex, out.LastTerm = c.Backend().LogEnd()
	if n := v.Node(c.Caller.Peer); n != nil {
		out.Number, out.Nonce, out.Addr = n.Boot, n.Nonce, n.Addr
	}
	if index, err := strconv.ParseUint(c.Request.URL.Query().Get("committed"), 10, 64); err == nil {
		out.Committed = c.Backend().CommittedEntry(index)
	}
	return out, nil
}

func internalFork(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	c.Backend().NoteFork(c.Caller.Peer)
	return api.Nothing{}, nil
}

func internalForget(c *rest.Call, in rpc.ForgetRequest) (api.Nothing, error) {
	id := c.Caller.Peer
	if in.For != "" {
		if err := c.CheckLeader(); err != nil { // Another node has forwarded this request, so only the leader may handle it.
			return api.Nothing{}, err
		}
		id = in.For
	}
	return api.Nothing{}, c.Backend().Forget(c.BoundedContext(), id)
}
