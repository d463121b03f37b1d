package cluster

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func (h *handlers) nodeRoutes() []rest.Route {
	return []rest.Route{
		rest.FindRoute("/v1/nodes", fsm.RoleViewer, "List the nodes", h.listNodes, rest.WithScope, rest.WithFallback, rest.WithStatus,
			rest.WithFind("name", "status", "state", "role", "sessions", "cpu", "memory"),
			rest.WithQuery("status",
				"only nodes that are alive, suspect, failed, stopped (which is left) or unknown; separate several by commas"),
			rest.WithQuery("role", "only nodes with the role central, voter, non-voter or edge; the central node is a voter too"),
			rest.WithQuery("tag", "only nodes that have all of these tags, separated by commas"),
			rest.WithQuery("day", "include the peak number of sessions for every ten minutes of the last 24 hours")),
		rest.ShowRoute("/v1/nodes/{id}", fsm.RoleViewer, "Show a node, by name, ID or ID prefix",
			h.showNode, rest.WithScope, rest.WithFallback, rest.WithStatus,
			rest.WithQuery("count", "query the node for its current sessions and streams")),
		rest.RawRoute(http.MethodGet, "/v1/prometheus/targets", fsm.RoleViewer,
			"List the nodes' admin APIs for the HTTP service discovery of Prometheus", h.prometheusTargets),
		rest.WriteRoute(http.MethodPatch, "/v1/nodes/{id}", fsm.KindUpdateNode, "Change a node's weight, priority, tags or public name",
			h.updateNode, rest.WithCondition),
		rest.WriteRoute(http.MethodPost, "/v1/nodes/{id}/drain", fsm.KindSetNodeState,
			"Drain a node: it keeps its sessions and gets no new ones", h.drainNode, rest.WithPreview, rest.WithScope, rest.WithCondition,
			rest.WithOptionalBody),
		rest.WriteRoute(http.MethodPost, "/v1/nodes/{id}/activate", fsm.KindSetNodeState, "Activate a node: it gets new sessions",
			h.activateNode, rest.WithScope, rest.WithCondition, rest.WithOptionalBody),
		rest.WriteRoute(http.MethodPost, "/v1/nodes/{id}/standby", fsm.KindSetNodeState,
			"Put a node on standby: it gets no sessions until it is activated", h.standbyNode, rest.WithScope, rest.WithCondition,
			rest.WithOptionalBody),
		rest.WriteRoute(http.MethodDelete, "/v1/nodes/{id}", fsm.KindRemoveNode, "Remove a node from the cluster permanently", h.removeNode,
			rest.WithQuery("force", "remove the node even if the remaining voters have no quorum, or no other node has its files"), rest.WithAnyLevel),
		rest.FindRoute("/v1/engines", fsm.RoleViewer, "List the engines of all nodes",
			h.listEngines, rest.WithFallback, rest.WithFind("name", "node", "health", "sessions"),
			rest.WithQuery("application", "list only the engines of this application"),
			rest.WithQuery("details", "if true, query the engines' own agents for url, since and error")),
		rest.ShowRoute("/v1/engines/{node}/{engine}", fsm.RoleViewer, "Show an engine, with details from its own agent",
			h.showEngine, rest.WithScope, rest.WithFallback),
		rest.WriteRoute(http.MethodPatch, "/v1/engines/{node}/{engine}", fsm.KindSetEngine,
			"Change an engine's weight relative to the other engines on its node", h.updateEngine, rest.WithScope, rest.WithCondition),
		rest.WriteRoute(http.MethodPost, "/v1/engines/{node}/{engine}/drain", fsm.KindSetEngine,
			"Drain one engine of a node: it keeps its sessions and gets no new ones", h.drainEngine, rest.WithScope, rest.WithCondition,
			rest.WithPreview, rest.WithOptionalBody),
		rest.ActionRoute(http.MethodDelete, "/v1/engines/{node}/{engine}/sessions", fsm.RoleOperator,
			"End all sessions of a shared engine that is draining, including those whose node has stopped", h.closeSharedSessions),
		rest.InternalRoute(http.MethodDelete, "/v1/internal/engines/{engine}/sessions",
			"End all sessions of a shared engine that this node knows", internalCloseSharedSessions),
		rest.WriteRoute(http.MethodPost, "/v1/engines/{node}/{engine}/activate", fsm.KindSetEngine,
			"Activate a drained engine: it gets new sessions", h.activateEngine, rest.WithScope, rest.WithCondition, rest.WithOptionalBody),
	}
}

func (h *handlers) listNodes(c *rest.Call, v fsm.View, q rest.FindRequest) (api.List[api.Node], error) {
	day, err := c.BoolParam("day")
	if err != nil {
		return api.List[api.Node]{}, err
	}
	isWanted, err := nodeFilter(c.Param("status"), c.Param("role"), c.Param("tag"))
	if err != nil {
		return api.List[api.Node]{}, err
	}

	s := h.Overview.State(v)
	all := s.Nodes()
	if c.Caller.Scope != nil { // FilterNode modifies the nodes, so build a private list.
		all = overview.BuildNodes(s)
	}
	inside := rest.InScope(c.Caller.Scope, all, func(n api.Node) bool { return c.Caller.Scope.IncludesNode(n.Tags) })
	if isWanted != nil {
		inside = slices.DeleteFunc(slices.Clone(inside), func(n api.Node) bool { return !isWanted(n) })
	}
	return rest.Find(q, inside, nodeFinder(), func(n api.Node) api.Node {
		if day {
			n.DaySessions = h.Statistics.Nodes.Of(n.ID, c.Now())
		}
		return c.Caller.Scope.FilterNode(v, n)
	})
}

// stateAway is the list state of an unreachable node. It applies in addition to the state that an operator has set.
const stateAway = "away"

// stateUp is the prefix of the list states that contain only reachable nodes, such as up-active.
const stateUp = "up-"

// nodeFilter returns the filter for the parameters status, role and tag, or nil if they are empty.
func nodeFilter(status, role, tags string) (func(api.Node) bool, error) {
	known := []peer.Status{peer.StatusAlive, peer.StatusSuspect, peer.StatusFailed, peer.StatusLeft, peer.StatusUnknown}
	var statuses []peer.Status
	for word := range strings.FieldsFuncSeq(status, func(r rune) bool { return r == ',' }) {
		if word == api.StatusStopped {
			word = string(peer.StatusLeft)
		}
		if !slices.Contains(known, peer.Status(word)) {
			return nil, rest.InvalidParameter("status", word, "use alive, suspect, failed, stopped or unknown")
		}
		statuses = append(statuses, peer.Status(word))
	}

	switch {
	case status+role+tags == "":
		return nil, nil
	case !slices.Contains([]string{"", "central", "voter", "non-voter", "edge"}, role):
		return nil, rest.InvalidParameter("role", role, "use central, voter, non-voter or edge")
	}

	return func(n api.Node) bool {
		hasRole := role == "" || role == n.Role || role == "voter" && n.Voter
		hasStatus := len(statuses) == 0 || slices.Contains(statuses, n.Status)
		lacks := func(tag string) bool { return tag != "" && !slices.Contains(n.Tags, tag) }
		return hasRole && hasStatus && !slices.ContainsFunc(strings.Split(tags, ","), lacks)
	}, nil
}

func nodeFinder() rest.Finder[api.Node] {
	return rest.Finder[api.Node]{
		Key: func(n api.Node) string { return rest.NameKey(n.Name) },
		Text: func(n api.Node) string {
			return strings.Join(append([]string{n.Name, string(n.ID), n.ClusterAddr, n.Door, n.PublicName, n.Version, n.StateReason},
				n.Tags...), "\n")
		},
		Known: []string{
			string(peer.StateActive), string(peer.StateDraining), string(peer.StateStandby), stateAway,
			stateUp + string(peer.StateActive), stateUp + string(peer.StateDraining), stateUp + string(peer.StateStandby),
		},
		States: func(n api.Node, in func(string)) {
			in(string(n.State))
			if !n.Status.Running() {
				in(stateAway)
			} else {
				in(stateUp + string(n.State))
			}
		},
		Columns: map[string]func(api.Node) string{
			"name":     func(n api.Node) string { return rest.NameKey(n.Name) },
			"status":   func(n api.Node) string { return string(n.Status) },
			"role":     func(n api.Node) string { return n.Role },
			"state":    func(n api.Node) string { return string(n.State) },
			"sessions": func(n api.Node) string { return rest.NumberKey(int64(n.Load.Sessions)) },
			"cpu":      func(n api.Node) string { return rest.NumberKey(int64(n.Load.CPUPermille)) },
			"memory": func(n api.Node) string { // the fraction in use
				return rest.NumberKey(int64(float64(n.Load.MemTotalBytes-n.Load.MemFreeBytes) / float64(max(n.Load.MemTotalBytes,
					1)) * 1e6))
			},
		},
	}
}

func (h *handlers) showNode(c *rest.Call, v fsm.View) (api.Node, error) {
	n, err := nodeInScope(c, v)
	if err != nil {
		return api.Node{}, err
	}
	count, err := c.BoolParam("count")
	if err != nil {
		return api.Node{}, err
	}
	out := c.Caller.Scope.FilterNode(v, h.Overview.State(v).Node(n))
	out.Runs, out.Homes = runsOn(c, v, n.ID, ""), len(v.HomesOn(n.ID))
	if count {
		out.Count = sessionCount(c, n.ID)
	}
	return out, nil
}

// nodeInScope returns the node in the request path. A node outside the caller's scope is reported as not found.
func nodeInScope(c *rest.Call, v fsm.View) (*fsm.Node, error) {
	return findNodeInScope(c, v, c.Request.PathValue("id"))
}

// findNodeInScope is rest.FindNode, except that a node outside the caller's scope is unknown.
func findNodeInScope(c *rest.Call, v fsm.View, name string) (*fsm.Node, error) {
	n, err := rest.FindNode(v, name)
	if c.Caller.Scope != nil && (err != nil || !c.Caller.Scope.IncludesNode(n.Tags)) {
		return nil, rest.UnknownNode(name)
	}
	return n, err
}

// sessionCount queries a node for its current number of sessions. It returns nil if the node does not respond.
func sessionCount(c *rest.Call, id peer.ID) *api.Count {
	if id == c.Self() {
		own := c.Backend().Count()
		return &own
	}
	ctx, cancel := context.WithTimeout(c.BoundedContext(), rest.PeerTimeout)
	defer cancel()
	local, err := c.Peers().Local(ctx, id)
	if err != nil {
		return nil
	}
	return local.Count
}

// drainInstead is the advice for a weight of 0, with which other load balancers stop new sessions.
const drainInstead = "to keep new sessions away, run usher node drain"

func (h *handlers) updateNode(c *rest.Call, in api.NodeUpdate) (api.Node, error) {
	n, err := rest.FindNode(c.Backend().View(), c.Request.PathValue("id"))
	if err != nil {
		return api.Node{}, err
	}
	if in == (api.NodeUpdate{}) {
		return api.Node{}, rest.Invalid("there is nothing to change", "specify weight, priority, tags or public_name")
	}
	if in.Weight != nil && *in.Weight == 0 {
		return api.Node{}, rest.Invalid("the weight of a node must be from 1 to 1000", drainInstead)
	}
	if name := in.PublicName; name != nil && *name != "" && !config.ValidHost(*name) {
		return api.Node{}, rest.Invalid(fmt.Sprintf("%.64q is not a host name or an IP address", *name), "omit any scheme, port and path")
	}
	return h.changeNode(c, n.ID, &fsm.UpdateNode{
		ID: n.ID, If: c.Condition.Match, Weight: in.Weight, Priority: in.Priority, Tags: in.Tags, PublicName: in.PublicName,
	})
}

func (h *handlers) changeNode(c *rest.Call, id peer.ID, cmd fsm.Command) (api.Node, error) {
	if _, err := c.Propose(cmd); err != nil {
		return api.Node{}, err
	}
	n, err := rest.FindNode(c.View, string(id)) // The node may have been removed in the meantime.
	if err != nil {
		return api.Node{}, err
	}
	return c.Caller.Scope.FilterNode(c.View, h.Overview.State(c.View).Node(n)), nil
}

// maxDrain is the longest deadline of a drain.
const maxDrain = 30 * 24 * time.Hour

func (h *handlers) drainNode(c *rest.Call, in api.StateChange) (api.Node, error) {
	return h.setNodeState(c, peer.StateDraining, in)
}

// warnOfDrain names the applications that lose their last engine with a node, or with its engine of a name.
func (h *handlers) warnOfDrain(c *rest.Call, node peer.ID, engine string) {
	nodes := h.Overview.State(c.Backend().View()).Nodes()
	c.Caution(safeguard.LastEngines(c.Locale(), nodes, node, engine, c.Caller.Scope != nil)...)
}

func (h *handlers) activateNode(c *rest.Call, in api.StateChange) (api.Node, error) {
	return h.setNodeState(c, peer.StateActive, in)
}

func (h *handlers) standbyNode(c *rest.Call, in api.StateChange) (api.Node, error) {
	return h.setNodeState(c, peer.StateStandby, in)
}

func (h *handlers) setNodeState(c *rest.Call, to peer.State, in api.StateChange) (api.Node, error) {
	n, err := nodeInScope(c, c.Backend().View())
	if err != nil {
		return api.Node{}, err
	}
	if to != peer.StateActive {
		h.warnOfDrain(c, n.ID, "")
	}

	cmd := &fsm.SetNodeState{ID: n.ID, If: c.Condition.Match, State: to, Reason: in.Reason}
	if in.Reason == "" && to == peer.StateDraining && n.State == to && !n.Waits() {
		cmd.Reason = n.StateReason // Operators often repeat a drain just to wait for it, so keep the reason.
	}
	switch {
	case in.Deadline < 0, in.Deadline != 0 && to != peer.StateDraining:
		return api.Node{}, rest.Invalid("a deadline applies only to a drain, and must be in the future",
			"leave deadline out, or give a duration such as 30m")
	case in.Deadline > api.Duration(maxDrain):
		return api.Node{}, rest.Invalid("the deadline is more than 30 days away", "for a longer period, put the node on standby")
	case in.Deadline > 0:
		cmd.Until = fsm.StampOf(c.Now().Add(in.Deadline.D()))
	}
	switch {
	case in.UntilRestart && (to != peer.StateDraining || in.Then != ""):
		return api.Node{}, rest.Invalid("until_restart applies only to a drain that is not followed by another state", "omit one of them")
	case in.AbandonWork && (to != peer.StateStandby || in.Then != ""):
		return api.Node{}, rest.Invalid("abandon_work applies only to standby", "omit it, or put the node on standby")
	case in.AbandonWork:
		return h.abandonWork(c, n, in.Reason)
	case in.UntilRestart:
		return h.changeNode(c, n.ID, &fsm.DrainForRestart{ID: n.ID, If: cmd.If, Until: cmd.Until, Reason: cmd.Reason})
	case in.Then == "":
		return h.changeNode(c, n.ID, cmd)
	case to != peer.StateDraining || in.Then != peer.StateStandby:
		return api.Node{}, rest.Invalid("only a drain can be followed by another state, and only by standby",
			`omit the field then, or set it to "standby" in a drain`)
	}
	return h.changeNode(c, n.ID, &fsm.DrainNode{ID: n.ID, If: cmd.If, Until: cmd.Until, Reason: cmd.Reason, Then: in.Then})
}

func (h *handlers) removeNode(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	force, err := c.BoolParam("force")
	if err != nil {
		return api.Nothing{}, err
	}
	n, err := rest.FindNode(c.Backend().View(), c.Request.PathValue("id"))
	if err != nil {
		return api.Nothing{}, err
	}
	p, err := c.Proposal(&fsm.RemoveNode{ID: n.ID})
	if err != nil {
		return api.Nothing{}, err
	}

	if !force {
		if err := h.GuardRemoval(c, p.Command); err != nil {
			return api.Nothing{}, err
		}
	}

	r, err := c.Backend().RemoveNode(c.ContextWithCredential(), p, force)
	if n.ID == c.Self() && err == nil && r.Err() == nil {
		return api.Nothing{}, nil // A removed node gets no more updates, so it cannot wait for its own removal.
	}
	_, err = c.AwaitApplied(r, err)
	return api.Nothing{}, err
}

// runsOn returns the IDs of the runs in progress on a node, or on one of its engines. A drain waits for all of them, so those
// outside the caller's scope are listed without their names.
func runsOn(c *rest.Call, v fsm.View, node peer.ID, engine string) []string {
	var out []string
	for _, o := range v.RunsOn(node) {
		switch {
		case engine != "" && o.Engine != engine:
		case c.Caller.Scope.IncludesTask(v, v.Task(o.Task)):
			out = append(out, o.ID().String())
		default:
			out = append(out, api.HiddenRun)
		}
	}
	return out
}
