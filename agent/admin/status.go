package admin

import (
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func status(c *call) (api.Status, error) {
	v, err := c.read()
	if err != nil {
		return api.Status{}, err
	}
	s := c.clusterState(v)
	out := statusOf(s)
	out.Alarms, out.NodesByCPU = c.warnings(s), nodesByCPU(s.nodes())
	for _, w := range out.Alarms {
		if w.Acknowledged == nil && w.Silenced == nil {
			out.Warnings = append(out.Warnings, w.String())
		}
	}
	return out, nil
}

// clusterState is a snapshot of the replicated state, Raft and gossip, from which the status and the lists of nodes are built.
type clusterState struct {
	view  fsm.View
	self  peer.ID
	raft  RaftStatus
	peers peersByID
	local rpc.Local
	now   fsm.Stamp

	unreachable []peer.ID // see peer.Unreachable
	statistics  *stats.Keeper

	*clusterLists
	taskRows *taskRows
}

// peersByID holds the nodes that gossip knows. It must not be modified.
type peersByID map[peer.ID]*peer.Peer

// of returns a node's gossip entry, or a zero Peer if there is none.
func (all peersByID) of(id peer.ID) *peer.Peer {
	if p := all[id]; p != nil {
		return p
	}
	return new(peer.Peer)
}

func (c *call) clusterState(v fsm.View) clusterState { return c.s.clusterState(v) }

func (s *Server) clusterState(v fsm.View) clusterState {
	b := s.cfg.Backend
	out := clusterState{view: v, self: b.ID(), raft: b.Raft(), local: b.Local(), now: fsm.StampOf(s.cfg.Now()), taskRows: &s.tasks}
	out.unreachable, out.statistics = peer.Unreachable(b.Peers()), s.cfg.Figures
	out.peers, out.clusterLists = s.lists.of(out, b.Peers)
	return out
}

func statusOf(s clusterState) api.Status {
	out := api.Status{
		Node: refOf(s.view, s.self), Version: s.local.Version, Started: s.local.Started,
		Quorum: s.raft.Quorum, Starting: s.starting(), Index: s.view.Revision(), Door: s.local.Door, API: s.local.API,
		Servers: api.Servers{Voters: len(s.raft.Voters), Reachable: s.reachableVoters()},
		Raft: api.Raft{
			State: s.raft.State, Term: s.raft.Term, LastIndex: s.raft.LastIndex, CommitIndex: s.raft.CommitIndex,
			Applied: s.raft.AppliedIndex, LastContact: api.Duration(s.raft.LastContact),
			Voters: refsOf(s.view, s.raft.Voters), Nonvoters: refsOf(s.view, s.raft.Nonvoters),
		},
	}
	if row := s.view.Cluster(); row != nil {
		out.Cluster = api.ClusterRef{ID: row.UUID, Name: row.Name}
	}
	if s.raft.Leader != "" {
		ref := refOf(s.view, s.raft.Leader)
		out.Central = &ref
	}
	users := s.newUsers()
	out.Counts, out.NewUsers, out.Warnings = s.counts(), &users, []string{}
	return out
}

// startTime is how long a node that has started or joined may take to find the others.
const startTime = 15 * time.Second

// starting reports whether this node has no quorum merely because it has just started.
func (s clusterState) starting() bool {
	return !s.raft.Quorum && s.raft.LastContact < 0 && s.now.Time().Sub(s.local.Started) < startTime
}

// nodeStatus returns a node's gossip status, corrected with information that gossip lacks.
func (s clusterState) nodeStatus(n *fsm.Node) peer.Status {
	p, now := s.peers[n.ID], s.now.Time()
	switch {
	case n.ID == s.self:
		return peer.StatusAlive
	case p == nil && s.statistics.Absences.Stopped(n.ID): // the other nodes saw it stop
		return peer.StatusLeft
	case p == nil && (now.Sub(s.local.Started) < startTime || now.Sub(n.Joined.Time()) < startTime):
		return peer.StatusUnknown
	case p == nil: // it went down before this agent started, or so long ago that gossip has forgotten it
		return peer.StatusFailed
	case s.alive(n.ID):
		return peer.StatusAlive
	case p.Status == peer.StatusAlive:
		return peer.StatusSuspect
	}
	return p.Status
}

// alive reports whether gossip sees a node, and no node reports it as unreachable.
func (s clusterState) alive(id peer.ID) bool {
	switch status := s.peers.of(id).Status; {
	case slices.Contains(s.unreachable, id):
		return false
	case id == s.self || status == peer.StatusAlive:
		return true
	default:
		// A node that accepts no connections receives no gossip responses, so it keeps suspecting the others. Trust the central
		// node instead, which does reach them.
		return status == peer.StatusSuspect && s.raft.Quorum && len(s.unreachable) > 0
	}
}

func (s clusterState) reachableVoters() int {
	n := 0
	for _, id := range s.raft.Voters {
		if s.alive(id) {
			n++
		}
	}
	return n
}

// reachableNonvoter returns a reachable non-voter, or "" if there is none.
func (s clusterState) reachableNonvoter() peer.ID {
	for _, id := range s.raft.Nonvoters {
		if s.alive(id) {
			return id
		}
	}
	return ""
}

// nodesByCPU computes the histogram api.Status.NodesByCPU.
func nodesByCPU(nodes []api.Node) []int {
	if len(nodes) < api.ManyNodes {
		return nil
	}
	out := make([]int, 10)
	for i := range nodes {
		if n := &nodes[i]; n.Status == peer.StatusAlive {
			out[min(max(n.Load.CPUPermille/100, 0), len(out)-1)]++
		}
	}
	return out
}

func countsOf(s clusterState) api.Counts {
	n := api.Counts{TasksUnknown: s.view.Cached()}
	for _, node := range s.nodes() {
		alive := node.Status == peer.StatusAlive
		n.Nodes++
		if alive {
			n.NodesAlive++
		}
		for _, e := range node.Engines {
			n.Engines++
			if e.Health == peer.Healthy && alive {
				n.EnginesHealthy++
			}
			if node.Status == peer.StatusAlive || node.Status == peer.StatusSuspect {
				n.Sessions += e.Sessions // Lost nodes are skipped, because their sessions have moved.
			}
		}
	}
	for _, t := range s.taskRows.of(s.view) {
		n.Tasks++
		if t.paused {
			n.TasksPaused++
		}
	}
	for _, o := range s.view.OpenOccurrences() {
		if o.State != fsm.OccurrencePending {
			n.Running++
		}
	}
	return n
}

// health responds from local knowledge. Its HTTP status reflects only the control plane.
func health(c *call) (api.Health, error) {
	b := c.s.cfg.Backend
	s := c.clusterState(b.View())
	out := api.Health{Status: api.HealthOK, NewUsers: api.NewUsersAdmitted, Reason: s.local.Refuses}
	out.UnreachableVoters = len(s.raft.Voters) - s.reachableVoters()
	out.UnpublishedFolders = s.unpublishedFolders()
	if out.Reason != "" {
		out.NewUsers = api.NewUsersRefused
	}
	switch {
	case b.View().Cluster() == nil:
		out.Status = api.HealthNoState
	case !b.Raft().Quorum:
		out.Status = api.HealthNoQuorum
	}
	return out, nil
}
