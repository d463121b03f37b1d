package overview

import (
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func (h *Service) status(c *rest.Call) (api.Status, error) {
	v, err := c.Read()
	if err != nil {
		return api.Status{}, err
	}
	s := h.State(v)
	out := statusOf(s)
	out.Alarms, out.NodesByCPU = warnings(c, s), nodesByCPU(s.Nodes())
	out.Sites, out.IdleSilences = Sites(s.Nodes()), idleSilences(s, out.Alarms)
	for _, w := range out.Alarms {
		if w.Acknowledged == nil && w.Silenced == nil {
			out.Warnings = append(out.Warnings, w.String())
		}
	}
	return out, nil
}

func statusOf(s State) api.Status {
	out := api.Status{
		Node: rest.RefOf(s.View, s.Self), Version: s.Local.Version, Started: s.Local.Started,
		Quorum: s.Raft.Quorum, Starting: s.starting(), Index: s.View.Revision(), Door: s.Local.Door, API: s.Local.API,
		OwnCertificates: s.Local.Ports != nil && s.Local.Ports.OwnCertificates,
		Servers:         s.servers(),
		Raft: api.Raft{
			State: s.Raft.State, Term: s.Raft.Term, LastIndex: s.Raft.LastIndex, CommitIndex: s.Raft.CommitIndex,
			Applied: s.Raft.AppliedIndex, LastContact: api.Duration(s.Raft.LastContact),
			Voters: rest.RefsOf(s.View, s.Raft.Voters), Nonvoters: rest.RefsOf(s.View, s.Raft.Nonvoters),
		},
	}
	if row := s.View.Cluster(); row != nil {
		out.Cluster = api.ClusterRef{ID: row.UUID, Name: row.Name}
	}
	if s.Raft.Leader != "" {
		ref := rest.RefOf(s.View, s.Raft.Leader)
		out.Central = &ref
	}
	out.Edges = s.edges()
	users := s.newUsers()
	out.Counts, out.NewUsers, out.Warnings = s.Counts(), &users, []string{}
	return out
}

// startTime is how long a node that has started or joined may take to find the others.
const startTime = 15 * time.Second

// starting reports whether this node has no quorum merely because it has just started.
func (s State) starting() bool {
	return !s.Raft.Quorum && s.Raft.LastContact < 0 && s.Now.Time().Sub(s.Local.Started) < startTime
}

// nodeStatus returns a node's gossip status, corrected with information that gossip lacks.
func (s State) nodeStatus(n *fsm.Node) peer.Status {
	p, now := s.Peers[n.ID], s.Now.Time()
	switch {
	case n.ID == s.Self:
		return peer.StatusAlive
	case p == nil && !s.deps.Statistics.Absences.StoppedAt(n.ID).IsZero(): // Gossip has no entry, but the other nodes saw it stop.
		return peer.StatusLeft
	case p == nil && (now.Sub(s.Local.Started) < startTime || now.Sub(n.Joined.Time()) < startTime):
		return peer.StatusUnknown
	case p == nil: // The node went down before this agent started, or so long ago that gossip has forgotten it.
		return peer.StatusFailed
	case s.Alive(n.ID):
		return peer.StatusAlive
	case p.Status == peer.StatusAlive:
		return peer.StatusSuspect
	}
	return p.Status
}

// Alive reports whether gossip sees a node, and no node reports it as unreachable.
func (s State) Alive(id peer.ID) bool {
	switch status := s.Peers.Of(id).Status; {
	case slices.Contains(s.unreachable, id):
		return false
	case id == s.Self || status == peer.StatusAlive:
		return true
	default:
		// A node that accepts no connections receives no gossip responses, so it keeps suspecting the others. If this node has a
		// quorum and the central node reports unreachable nodes, trust that report instead: a suspect node that it does not name
		// counts as alive.
		return status == peer.StatusSuspect && s.Raft.Quorum && len(s.unreachable) > 0
	}
}

func (s State) reachableVoters() int {
	n := 0
	for _, id := range s.Raft.Voters {
		if s.Alive(id) {
			n++
		}
	}
	return n
}

// reachableNonvoter returns a reachable non-voter, or "" if there is none.
func (s State) reachableNonvoter() peer.ID {
	for _, id := range s.Raft.Nonvoters {
		if s.Alive(id) {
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

func countsOf(s State) api.Counts {
	n := api.Counts{TasksUnknown: s.View.Cached()}
	for _, node := range s.Nodes() {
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
			if e.Failing && alive {
				n.EnginesFailing++
			}
			if node.Status.Running() {
				n.Sessions += e.Sessions // Lost nodes are skipped, because their sessions have moved.
			}
		}
	}
	n.Tasks, n.TasksPaused = s.deps.Tasks.Count(s.View)
	for _, o := range s.View.OpenOccurrences() {
		if o.State != fsm.OccurrencePending {
			n.Running++
		}
	}
	return n
}

// health responds from local knowledge. Its HTTP status reflects only the control plane.
func (h *Service) health(c *rest.Call) (api.Health, error) {
	b := c.Backend()
	s := h.State(b.View())
	out := api.Health{Status: api.HealthOK, NewUsers: api.NewUsersAdmitted, Reason: s.Local.Refuses}
	out.UnreachableVoters = len(s.Raft.Voters) - s.reachableVoters()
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

// unpublishedFolders counts the replicas that report unpublished files. It includes stopped replicas in folder mode, because they
// cannot report such files.
func (s State) unpublishedFolders() (n int) {
	for _, l := range s.View.Libraries() {
		for _, c := range s.View.Carriers(l.ID()) {
			if c.Warns(api.WarnLibraryUnpublished) || l.Mode == fsm.ModeFolder && c.Stopped() != "" {
				n++
			}
		}
	}
	return n
}
