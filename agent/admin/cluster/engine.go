package cluster

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func (h *handlers) listEngines(c *rest.Call, v fsm.View, q rest.FindRequest) (api.List[api.Engine], error) {
	var all []api.Engine
	s := h.Overview.State(v)
	for _, n := range s.Nodes() {
		all = append(all, n.Engines...)
	}
	if name := c.Param("application"); name != "" {
		if name != fsm.DefaultApplication && v.Application(name) == nil {
			return api.List[api.Engine]{}, rest.NotFound("there is no application %q", excerpt.Of(name, 64))
		}
		all = slices.DeleteFunc(all, func(e api.Engine) bool { return e.Application != name })
	}
	details, err := c.BoolParam("details")
	if err != nil {
		return api.List[api.Engine]{}, err
	}
	out, err := rest.Find(q, all, engineFinder(), func(e api.Engine) api.Engine { return e })
	if details {
		addDetails(c, s, out.Items)
	}
	return out, err
}

// addDetails adds to engines what only their own agents know. A shared engine has several.
func addDetails(c *rest.Call, s overview.State, engines []api.Engine) {
	locals := map[api.Ref]*rpc.Local{}
	for _, e := range engines {
		for _, route := range s.Routes().All(e.ID) {
			locals[rest.RefOf(s.View, route.Node())] = new(rpc.Local)
		}
	}
	fanout.Each(c.BoundedContext(), slices.Collect(maps.Keys(locals)), func(ctx context.Context, n api.Ref) {
		if n.ID == s.Self {
			*locals[n] = s.Local
		} else if s.Alive(n.ID) {
			*locals[n], _ = c.Peers().Local(ctx, n.ID) // A node that does not respond is named as missing.
		}
	})

	for i := range engines {
		e := &engines[i]
		var counts []stats.Count
		var missing []string
		for _, route := range s.Routes().All(e.ID) {
			n := rest.RefOf(s.View, route.Node())
			l := engineIn(locals[n], e.Name)
			if route == e.ID && l.Name != "" {
				overview.AddDetails(e, l)
			}
			if l.Tripped {
				e.Health, e.Error = e.Health.Shown(true), l.Error
				e.Failing, e.Busy = false, false
			}

			if l.Recent == nil {
				missing = append(missing, n.Name)
			} else {
				counts = append(counts, *l.Recent)
			}
		}
		e.Recent = stats.Responses(counts...)
		e.Recent.Missing = slices.Sorted(slices.Values(missing))
	}
}

// engineIn returns a node's engine, or the zero value.
func engineIn(local *rpc.Local, name string) rpc.LocalEngine {
	if i := slices.IndexFunc(local.Engines, func(l rpc.LocalEngine) bool { return l.Name == name }); i >= 0 {
		return local.Engines[i]
	}
	return rpc.LocalEngine{}
}

func engineFinder() rest.Finder[api.Engine] {
	return rest.Finder[api.Engine]{
		Key: engineKey,
		Text: func(e api.Engine) string {
			return strings.Join(append([]string{e.Name, e.Node.Name, string(e.ID), e.Application}, e.Documents...), "\n")
		},
		Known: []string{api.ConditionHealthy, api.ConditionFailing, string(peer.Unhealthy), string(peer.Dead), api.ConditionUnknown},
		States: func(e api.Engine, in func(string)) {
			e.Busy = false // A search for unhealthy engines must find the busy ones too.
			in(e.Condition())
		},
		Columns: map[string]func(api.Engine) string{
			"name":     func(e api.Engine) string { return rest.NameKey(e.Name) },
			"node":     func(e api.Engine) string { return rest.NameKey(e.Node.Name) },
			"health":   api.Engine.Condition,
			"sessions": func(e api.Engine) string { return rest.NumberKey(int64(e.Sessions)) },
		},
	}
}

// engineKey sorts engines by the names of their nodes.
func engineKey(e api.Engine) string { return rest.NameKey(e.Node.Name + "\x00" + e.Name) }

// showEngine queries the engine's own agent for the details that gossip does not carry. If that agent does not respond, they are
// omitted.
func (h *handlers) showEngine(c *rest.Call, v fsm.View) (api.Engine, error) {
	n, err := findNodeInScope(c, v, c.Request.PathValue("node"))
	if err != nil {
		return api.Engine{}, err
	}
	s := h.Overview.State(v)
	n, err = ownerOf(c, s, n)
	if err != nil {
		return api.Engine{}, err
	}
	if n.ID != s.Self && s.Alive(n.ID) {
		ctx, cancel := context.WithTimeout(c.BoundedContext(), rest.PeerTimeout)
		defer cancel()
		if local, err := c.Peers().Local(ctx, n.ID); err == nil {
			s.Self, s.Local = n.ID, local
		}
	}
	for _, e := range c.Caller.Scope.FilterNode(v, s.Node(n)).Engines {
		if e.Name == c.Request.PathValue("engine") {
			for _, route := range s.Routes().All(e.ID) {
				e.Runs = append(e.Runs, runsOn(c, v, route.Node(), e.Name)...)
			}
			e.SameServer = activeTwins(c, v, e)
			one := []api.Engine{e}
			addDetails(c, s, one)
			return one[0], nil
		}
	}
	return api.Engine{}, rest.NotFound("node %s has no engine %q", n.Name, excerpt.Of(c.Request.PathValue("engine"), 64))
}

// activeTwins returns api.Engine.SameServer. A caller with a scope must not learn of other applications.
func activeTwins(c *rest.Call, v fsm.View, e api.Engine) []string {
	if c.Caller.Scope != nil {
		return nil
	}
	return slices.DeleteFunc(overview.SameServer(v, e.Name), func(name string) bool {
		return v.EngineWish(peer.MakeEngineID(e.Node.ID, name)).State == peer.StateDraining
	})
}

// ownerOf returns the owner of the engine in the request's path if that is shared, and otherwise the node that the path names. A shared
// engine belongs to all of its nodes, so all must be in the caller's scope.
func ownerOf(c *rest.Call, s overview.State, named *fsm.Node) (*fsm.Node, error) {
	name := c.Request.PathValue("engine")
	all := s.Routes()[name]
	if len(all) == 0 {
		return named, nil
	}
	for _, r := range all {
		if !c.Caller.Scope.MatchesNode(s.View, r.Node.ID) {
			return nil, rest.OutOfScope(c.Caller.Scope, "the shared engine "+name)
		}
	}
	return all[0].Node, nil
}

func (h *handlers) drainEngine(c *rest.Call, in api.StateChange) (api.Engine, error) {
	if in.Deadline != 0 || in.Then != "" {
		return api.Engine{}, rest.Invalid("the fields deadline and then apply only to nodes; an engine drains until it is activated",
			"leave them out")
	}
	return h.setEngine(c, &fsm.SetEngine{State: peer.StateDraining, Reason: in.Reason})
}

// closeSharedSessions asks every running route of the engine. One that is down learns of the endings from the others when it returns.
func (h *handlers) closeSharedSessions(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	s := h.Overview.State(c.Backend().View())
	name := c.Request.PathValue("engine")
	all, isShared := s.Routes()[name]
	if !isShared || s.View.EngineWish(peer.MakeEngineID(s.Self, name)).State != peer.StateDraining {
		return api.Nothing{}, rest.Invalid(fmt.Sprintf("%q is not a shared engine that is draining", excerpt.Of(name, 64)),
			"drain it first with usher node drain --engine NAME, or end single sessions with usher session close")
	}

	var others []peer.ID
	for _, r := range all {
		if r.Node.ID != s.Self && s.Alive(r.Node.ID) {
			others = append(others, r.Node.ID)
		}
	}

	c.Backend().CloseSharedSessions(name)
	failures := make(chan error, len(others))
	fanout.Each(c.BoundedContext(), rest.RefsOf(s.View, others), func(ctx context.Context, n api.Ref) {
		if err := c.Peers().CloseSharedSessions(ctx, n.ID, name); err != nil {
			failures <- rest.NewProblem(http.StatusBadGateway, api.CodeUnreachable,
				"node "+n.Name+" has not ended the sessions: "+err.Error(), "upgrade or check that node, and try again")
		}
	})
	if len(failures) > 0 {
		return api.Nothing{}, <-failures
	}

	// This is not a Raft command and leaves no audit row, so log it.
	c.Log().Info().Str("actor", c.Caller.Actor("").String()).Str(logs.Engine, name).Msg("all sessions of an engine closed by request")
	return api.Nothing{}, nil
}

func internalCloseSharedSessions(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	c.Backend().CloseSharedSessions(c.Request.PathValue("engine"))
	return api.Nothing{}, nil
}

func (h *handlers) activateEngine(c *rest.Call, in api.StateChange) (api.Engine, error) {
	return h.setEngine(c, &fsm.SetEngine{State: peer.StateActive, Reason: in.Reason})
}

func (h *handlers) updateEngine(c *rest.Call, in api.EngineUpdate) (api.Engine, error) {
	if in.Weight == nil {
		return api.Engine{}, rest.Invalid("there is nothing to change", "specify weight")
	}
	if *in.Weight < 1 { // Reject 0 here, because SetEngine would treat it as "unchanged".
		return api.Engine{}, rest.Invalid("the weight of an engine must be from 1 to 1000", drainInstead)
	}
	return h.setEngine(c, &fsm.SetEngine{Weight: *in.Weight})
}

// setEngine proposes a change to the engine in the request path.
func (h *handlers) setEngine(c *rest.Call, cmd *fsm.SetEngine) (api.Engine, error) {
	v := c.Backend().View()
	n, err := rest.FindNode(v, c.Request.PathValue("node"))
	if c.Caller.Scope != nil && (err != nil || !c.Caller.Scope.IncludesNode(n.Tags)) {
		err = rest.UnknownNode(c.Request.PathValue("node"))
	}
	if err != nil {
		return api.Engine{}, err
	}
	if _, err := ownerOf(c, h.Overview.State(v), n); err != nil {
		return api.Engine{}, err
	}
	cmd.ID, cmd.If = peer.MakeEngineID(n.ID, c.Request.PathValue("engine")), c.Condition.Match
	if old := v.EngineWish(cmd.ID); cmd.Reason == "" && cmd.State == peer.StateDraining && old.State == cmd.State {
		cmd.Reason = old.Reason
	}
	if cmd.State == peer.StateDraining {
		h.warnOfDrain(c, n.ID, cmd.ID.Name())
	}

	if _, err := c.Propose(cmd); err != nil {
		return api.Engine{}, err
	}
	s := h.Overview.State(c.View)
	n, err = ownerOf(c, s, n)
	if err != nil {
		return api.Engine{}, err
	}
	shown := c.Caller.Scope.FilterNode(c.View, api.Node{Engines: s.Node(n).Engines})
	for _, e := range shown.Engines {
		if e.Name == cmd.ID.Name() {
			return e, nil
		}
	}
	return api.Engine{}, rest.NotFound("node %s no longer has the engine", n.Name)
}
