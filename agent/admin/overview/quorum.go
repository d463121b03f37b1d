package overview

import (
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"slices"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// quorum combines the voters' reports on their links. A link on which nobody reports counts as working.
func (s State) quorum() placement.Quorum {
	q := placement.Quorum{Voters: len(s.Raft.Voters)}
	for _, id := range s.Raft.Voters {
		if s.Alive(id) {
			q.Up = append(q.Up, id)
		}
	}

	for i, a := range q.Up {
		for _, b := range q.Up[i+1:] {
			if slices.Contains(s.cannotReach(a), b) || slices.Contains(s.cannotReach(b), a) {
				q.Broken = append(q.Broken, [2]peer.ID{a, b})
			}
		}
	}
	return q
}

// cannotReach returns the running voters to which a running voter reports a broken link.
func (s State) cannotReach(id peer.ID) []peer.ID {
	isOut := func(id peer.ID) bool { return !s.Peers.Of(id).Status.Running() || !slices.Contains(s.Raft.Voters, id) }
	if isOut(id) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(s.Peers.Of(id).Load.BrokenLinks), isOut)
}

// awaitingVotes counts the running nodes that the central node is going to make voters. A node that has just joined counts as running.
func (s State) awaitingVotes() int {
	var servers []placement.Server
	for _, node := range s.Nodes() {
		if node.Class == peer.ClassServer {
			isRunning := node.Status != peer.StatusFailed && node.Status != peer.StatusLeft
			servers = append(servers, placement.Server{
				ID: node.ID, Voter: node.Voter, Leader: node.Central, Alive: node.Voter || isRunning, Site: node.Site,
			})
		}
	}

	hasVote := func(id peer.ID) bool { return slices.Contains(s.Raft.Voters, id) }
	return len(slices.DeleteFunc(placement.Voters(servers), hasVote))
}

func (s State) servers() api.Servers {
	q := s.quorum()
	out := api.Servers{Voters: q.Voters, Reachable: len(q.Up), BrokenLinks: len(q.Broken), Awaiting: s.awaitingVotes()}
	if s.Raft.Quorum {
		out.Survives = max(q.Survives(), 0)
	}
	return out
}

// linkWarnings names the pairs of running voters that cannot reach each other.
func (s State) linkWarnings() (out []api.Warning) {
	q := s.quorum()
	for _, pair := range q.Broken {
		if s.stalls(pair[0]) || s.stalls(pair[1]) { // That node has its own warning, and the network is not to blame.
			continue
		}

		names := []string{rest.RefOf(s.View, pair[0]).Name, rest.RefOf(s.View, pair[1]).Name}
		slices.Sort(names)
		text := fmt.Sprintf("the link between the voters %s and %s is broken", names[0], names[1])
		if q.Survives() < 1 {
			text += ", so one failure can cost the quorum"
		}

		w := NewWarning(api.WarnLinkBroken, nodeObject(names[0]), text,
			"check the firewalls between their cluster ports; usher central show says which of them cannot reach the other")
		w.ID += "/" + names[1]
		out = append(out, w)
	}
	return out
}

// StatusDigest implements rest.Config.StatusDigest.
func (h *Service) StatusDigest() uint64 {
	raft, peers := h.Backend.Raft(), h.Backend.Peers()
	digest := fnv.New64a()
	fmt.Fprint(digest, raft.Leader, raft.ContactWithin(electionTime), raft.Voters, peer.Unreachable(peers))

	// Every waiting request computes this, so the part that grows with the cluster avoids fmt.
	var b []byte
	for i := range peers {
		b = binary.AppendUvarint(append(append(b[:0], peers[i].ID...), peers[i].Status...), peers[i].Boot)
		for _, id := range peers[i].Load.BrokenLinks {
			b = append(b, id...)
		}
		digest.Write(b)
	}
	return digest.Sum64()
}
