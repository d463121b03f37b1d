package autopilot

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Central transfers the central role (Raft leadership) between nodes.
type Central struct {
	Node  *node.Node
	Store *consensus.Store
	Nodes Nodes
	Ask   func(ctx context.Context, leader, to peer.ID) error // asks the leader to transfer leadership
}

// Move transfers leadership to the given voter. If to is empty, it picks the reachable voter with the lowest ID, other than this
// node and the current leader.
func (c *Central) Move(ctx context.Context, to peer.ID) error {
	st, err := c.Store.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	if to == "" {
		for _, id := range st.Voters {
			if id != st.Leader && id != c.Node.Self && c.Nodes.Reachable(id) && c.Node.View().Node(id) != nil && (to == "" || id < to) {
				to = id
			}
		}
		if to == "" && !st.IsLeader && slices.Contains(st.Voters, c.Node.Self) {
			to = c.Node.Self // last resort, because this node may be about to stop
		}
	}
	switch {
	case to == "" && len(st.Voters) > 2: // this node reaches no other voter, and leads only until its lease expires
		return &consensus.QuorumError{Reachable: 1, Voters: len(st.Voters)}
	case to == "":
		return errors.New("no other live voter can take the central role")
	case to == c.Node.Self && st.IsLeader:
		return nil
	case !slices.Contains(st.Voters, to):
		return &fsm.Error{Code: fsm.CodeState, Message: "only a voter can take the central role; usher status shows them"}
	case !st.IsLeader:
		return c.Ask(ctx, st.Leader, to)
	}
	return c.Store.Handover(ctx, to)
}

// WhyNeeded returns the reason why the cluster cannot continue without a node, or "" if it can.
func (c *Central) WhyNeeded(ctx context.Context, id peer.ID) string {
	st := c.Store.Status()
	if !slices.Contains(st.Voters, id) {
		return ""
	}
	stay := slices.DeleteFunc(st.Voters, func(v peer.ID) bool {
		return v == id || c.Node.View().Node(v) == nil // also skip removed nodes that are still in Raft
	})
	voters, alive := len(stay), c.countAlive(ctx, stay, st.Leader)
	links := placement.Quorum{Voters: voters}
	for _, v := range stay {
		p := c.Nodes.Peer(v)
		if p.Status != peer.StatusFailed && p.Status != peer.StatusLeft {
			links.Up = append(links.Up, v)
		}
		for _, other := range p.Load.BrokenLinks {
			links.Broken = append(links.Broken, [2]peer.ID{v, other})
		}
	}

	others := slices.ContainsFunc(c.Node.View().Nodes(), func(n *fsm.Node) bool { return n.ID != id && isServer(n) })
	switch {
	case voters == 0 && others:
		return "this is the only voter, and without it the cluster could not accept changes: wait until usher status shows another " +
			"voter, which takes a few seconds after a node joins"
	case voters == 0:
		return "this is the last node: removing it would destroy the cluster, including its settings, tasks and tokens"
	case alive <= voters/2:
		return fmt.Sprintf("without this node only %d of %d voters would be alive, so the cluster would lose its quorum and could "+
			"not accept changes: first start the other voters, or remove those that are lost", alive, voters)
	case len(links.Broken) > 0 && !links.Holds():
		return "without this node the other voters would have no quorum, because they cannot all reach each other: first repair the " +
			"links that usher central show names"
	}
	return ""
}

// countAlive returns how many of the voters are running. It asks each one, because gossip is slow to notice a failure. Across a broken
// link it cannot, so it takes the central node's word, as the commands do.
func (c *Central) countAlive(ctx context.Context, voters []peer.ID, leader peer.ID) (alive int) {
	self := c.Nodes.Peer(c.Node.Self)
	unreachable := c.Nodes.Peer(leader).Load.Unreachable

	var asked []peer.ID
	for _, id := range voters {
		p := c.Nodes.Peer(id)
		isCutOff := slices.Contains(self.Load.BrokenLinks, id) || slices.Contains(p.Load.BrokenLinks, self.ID)
		hasWitness := leader != "" && leader != self.ID && leader != id
		switch {
		case !isCutOff || !hasWitness:
			asked = append(asked, id)
		case p.Status.Running() && !slices.Contains(unreachable, id):
			alive++
		}
	}
	return alive + c.Store.Answering(ctx, asked)
}
