package admin

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func listNodes(c *call) (api.List[api.Node], error) {
	q, err := c.parseFind()
	if err != nil {
		return api.List[api.Node]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Node]{}, err
	}
	day, err := c.boolParam("day")
	if err != nil {
		return api.List[api.Node]{}, err
	}
	s := c.clusterState(v)
	all := s.nodes()
	if c.caller.scope != nil { // filterNode modifies the nodes, so build a private list.
		all = nodesOf(s)
	}
	inside := inScope(c.caller.scope, all, func(n api.Node) bool { return c.caller.scope.includesNode(n.Tags) })
	return find(q, inside, nodeFinder(), func(n api.Node) api.Node {
		if day {
			n.DaySessions = c.s.cfg.Figures.Nodes.Of(n.ID, c.now())
		}
		return c.caller.scope.filterNode(v, n)
	})
}

// stateAway is the list state of an unreachable node. It applies in addition to the state that an operator has set.
const stateAway = "away"

func nodeFinder() finder[api.Node] {
	return finder[api.Node]{
		key: func(n api.Node) string { return n.Name },
		text: func(n api.Node) string {
			return strings.Join(append([]string{n.Name, string(n.ID), n.ClusterAddr, n.Door, n.PublicName, n.Version, n.StateReason}, n.Tags...), "\n")
		},
		known: []string{string(peer.StateActive), string(peer.StateDraining), string(peer.StateStandby), stateAway},
		states: func(n api.Node, in func(string)) {
			in(string(n.State))
			if n.Status != peer.StatusAlive && n.Status != peer.StatusSuspect {
				in(stateAway)
			}
		},
		columns: map[string]func(api.Node) string{
			"name":     func(n api.Node) string { return n.Name },
			"state":    func(n api.Node) string { return string(n.State) },
			"sessions": func(n api.Node) string { return numberKey(int64(n.Load.Sessions)) },
			"cpu":      func(n api.Node) string { return numberKey(int64(n.Load.CPUPermille)) },
			"memory": func(n api.Node) string { // the fraction in use
				return numberKey(int64(float64(n.Load.MemTotalBytes-n.Load.MemFreeBytes) / float64(max(n.Load.MemTotalBytes, 1)) * 1e6))
			},
		},
	}
}

func showNode(c *call) (api.Node, error) {
	v, err := c.read()
	if err != nil {
		return api.Node{}, err
	}
	n, err := c.nodeInScope(v)
	if err != nil {
		return api.Node{}, err
	}
	count, err := c.boolParam("count")
	if err != nil {
		return api.Node{}, err
	}
	out := c.caller.scope.filterNode(v, c.clusterState(v).node(n))
	out.Runs = c.runsOn(v, n.ID, "")
	if count {
		out.Count = c.sessionCount(n.ID)
	}
	return out, nil
}

// nodeInScope returns the node in the request path. A node outside the caller's scope is reported as not found.
func (c *call) nodeInScope(v fsm.View) (*fsm.Node, error) {
	return c.findNodeInScope(v, c.r.PathValue("id"))
}

// findNodeInScope is findNode, except that a node outside the caller's scope is unknown.
func (c *call) findNodeInScope(v fsm.View, name string) (*fsm.Node, error) {
	n, err := findNode(v, name)
	if c.caller.scope != nil && (err != nil || !c.caller.scope.includesNode(n.Tags)) {
		return nil, unknownNode(name)
	}
	return n, err
}

// sessionCount queries a node for its current number of sessions. It returns nil if the node does not respond.
func (c *call) sessionCount(id peer.ID) *api.Count {
	if id == c.self() {
		own := c.s.cfg.Backend.Count()
		return &own
	}
	ctx, cancel := context.WithTimeout(c.boundedContext(), peerTimeout)
	defer cancel()
	local, err := c.s.cfg.Peers.Local(ctx, id)
	if err != nil {
		return nil
	}
	return local.Count
}

// findNode accepts a name, an ID, or an unambiguous prefix of an ID.
func findNode(v fsm.View, s string) (*fsm.Node, error) {
	if n := v.FindNode(s); n != nil {
		return n, nil
	}
	for _, r := range v.RemovedNodes() {
		if string(r.ID) == s {
			return nil, problem(http.StatusGone, api.CodeRemoved, "node "+s+" was removed from the cluster", "")
		}
	}
	return nil, unknownNode(s)
}

func unknownNode(s string) *api.Problem {
	p := notFound("there is no node %q", truncate(s, 64))
	p.Next = "run usher node list to see names and IDs"
	return p
}

// nodesOf returns all members, sorted by name.
func nodesOf(s clusterState) []api.Node {
	rows := slices.Clone(s.members())
	slices.SortFunc(rows, func(a, b *fsm.Node) int { return strings.Compare(a.Name, b.Name) })
	out, rules := make([]api.Node, len(rows)), engineRulesIn(s.view)
	for i, r := range rows {
		out[i] = nodeOf(&s, r, rules)
	}
	return out
}

// node returns the API representation of one node.
func (s clusterState) node(n *fsm.Node) api.Node { return nodeOf(&s, n, engineRulesIn(s.view)) }

func nodeOf(s *clusterState, n *fsm.Node, rules engineRules) api.Node {
	out := api.Node{
		Row: rowOf(n.Meta), ID: n.ID, Name: n.Name, Class: n.Class, ClusterAddr: n.Addr, Door: n.Door,
		PublicName: n.PublicName, Version: n.Version, Boot: n.Boot, Joined: n.Joined.Time(),
		State: n.State, StateUntil: n.StateUntil.Time(), StateReason: n.StateReason,
		Weight: n.Weight, Priority: n.Priority, Tags: list(n.Tags), Programs: n.Programs,
		Status: s.nodeStatus(n), Central: n.ID == s.raft.Leader, Voter: slices.Contains(s.raft.Voters, n.ID), Self: n.ID == s.self,
	}
	if n.State == peer.StateDraining {
		if d := s.view.Drain(n.ID); d != nil {
			out.StateThen = d.Then
		}
	}
	if p := s.peers[n.ID]; p != nil {
		out.Since = p.Since
		if p.Version != "" {
			out.Version = p.Version
		}
		if p.Status != peer.StatusFailed && p.Status != peer.StatusLeft { // The report of a lost node is obsolete.
			out.Load = api.NodeLoad{CPUPermille: p.Load.CPUPermille, MemFreeBytes: p.Load.MemFreeBytes, MemTotalBytes: p.Load.MemTotalBytes}
		}
		if !p.Load.Received.IsZero() {
			out.Load.ReportAge = ageOfReport(s.now.Time().Sub(p.Load.Received))
		}
	}
	out.Engines = enginesOf(s, n, rules)
	for _, e := range out.Engines {
		out.Load.Sessions += e.Sessions
		out.Load.InFlight += e.InFlight
	}
	return out
}

func updateNode(c *call, in api.NodeUpdate) (api.Node, error) {
	n, err := findNode(c.s.cfg.Backend.View(), c.r.PathValue("id"))
	if err != nil {
		return api.Node{}, err
	}
	if in == (api.NodeUpdate{}) {
		return api.Node{}, invalid("there is nothing to change", "specify weight, priority, tags or public_name")
	}
	return c.changeNode(n.ID, &fsm.UpdateNode{
		ID: n.ID, If: c.condition.match, Weight: in.Weight, Priority: in.Priority, Tags: in.Tags, PublicName: in.PublicName,
	})
}

func (c *call) changeNode(id peer.ID, cmd fsm.Command) (api.Node, error) {
	if _, err := c.propose(cmd); err != nil {
		return api.Node{}, err
	}
	n, err := findNode(c.view, string(id)) // The node may have been removed in the meantime.
	if err != nil {
		return api.Node{}, err
	}
	return c.caller.scope.filterNode(c.view, c.clusterState(c.view).node(n)), nil
}

// maxDrain is the longest deadline of a drain.
const maxDrain = 30 * 24 * time.Hour

func drainNode(c *call, in api.StateChange) (api.Node, error) {
	return c.setNodeState(peer.StateDraining, in)
}

func activateNode(c *call, in api.StateChange) (api.Node, error) {
	return c.setNodeState(peer.StateActive, in)
}

func standbyNode(c *call, in api.StateChange) (api.Node, error) {
	return c.setNodeState(peer.StateStandby, in)
}

func (c *call) setNodeState(to peer.State, in api.StateChange) (api.Node, error) {
	n, err := c.nodeInScope(c.s.cfg.Backend.View())
	if err != nil {
		return api.Node{}, err
	}
	cmd := &fsm.SetNodeState{ID: n.ID, If: c.condition.match, State: to, Reason: in.Reason}
	if in.Reason == "" && to == peer.StateDraining && n.State == to && !n.Waits() {
		cmd.Reason = n.StateReason // Operators often repeat a drain just to wait for it, so keep the reason.
	}
	switch {
	case in.Deadline < 0, in.Deadline != 0 && to != peer.StateDraining:
		return api.Node{}, invalid("a deadline applies only to a drain, and must be in the future", "leave deadline out, or give a duration such as 30m")
	case in.Deadline > api.Duration(maxDrain):
		return api.Node{}, invalid("the deadline is more than 30 days away", "for a longer period, put the node on standby")
	case in.Deadline > 0:
		cmd.Until = fsm.StampOf(c.now().Add(in.Deadline.D()))
	}
	switch {
	case in.Then == "":
		return c.changeNode(n.ID, cmd)
	case to != peer.StateDraining || in.Then != peer.StateStandby:
		return api.Node{}, invalid("only a drain can be followed by another state, and only by standby", `omit the field then, or set it to "standby" in a drain`)
	}
	return c.changeNode(n.ID, &fsm.DrainNode{ID: n.ID, If: cmd.If, Until: cmd.Until, Reason: cmd.Reason, Then: in.Then})
}

func removeNode(c *call, _ api.Nothing) (api.Nothing, error) {
	force, err := c.boolParam("force")
	if err != nil {
		return api.Nothing{}, err
	}
	n, err := findNode(c.s.cfg.Backend.View(), c.r.PathValue("id"))
	if err != nil {
		return api.Nothing{}, err
	}
	p, err := c.proposal(&fsm.RemoveNode{ID: n.ID})
	if err != nil {
		return api.Nothing{}, err
	}
	r, err := c.s.cfg.Backend.RemoveNode(c.contextWithCredential(), p, force)
	if n.ID == c.self() && err == nil && r.Err() == nil {
		return api.Nothing{}, nil // A removed node gets no more updates, so it cannot wait for its own removal.
	}
	_, err = c.awaitApplied(r, err)
	return api.Nothing{}, err
}
