package autopilot

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Central moves the central role.
type Central struct {
	Node  *node.Node
	Store *consensus.Store
	Nodes Nodes
	Ask   func(ctx context.Context, leader, to peer.ID) error // the leader, to hand its role over
}

// Move moves the central role to a voter; "" is the voter with the lowest ID that can be reached, other than
// this node and the present leader.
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
			to = c.Node.Self // last, for this node may be about to stop
		}
	}
	switch {
	case to == "" && len(st.Voters) > 2: // this node leads for the rest of its lease, and reaches nobody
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

// WhyNeeded says why the cluster could not go on without a node; "" when it could.
func (c *Central) WhyNeeded(ctx context.Context, id peer.ID) string {
	st := c.Store.Status()
	if !slices.Contains(st.Voters, id) {
		return ""
	}
	stay := slices.DeleteFunc(st.Voters, func(v peer.ID) bool {
		return v == id || c.Node.View().Node(v) == nil // the second: removed, on its way out of Raft
	})
	voters, alive := len(stay), c.Store.Answering(ctx, stay)
	others := slices.ContainsFunc(c.Node.View().Nodes(), func(n *fsm.Node) bool { return n.ID != id && isServer(n) })
	switch {
	case voters == 0 && others:
		return "this is the only server with a vote, and without it nothing could be changed any more: wait until usher status shows another voter, some seconds after it has joined"
	case voters == 0:
		return "this is the last server: without it there is no cluster, and settings, tasks and tokens are gone"
	case alive <= voters/2:
		return fmt.Sprintf("without this node only %d of %d voters would be alive, no majority, and nothing could be changed any more: bring the others up first, or remove those that are lost", alive, voters)
	}
	return ""
}
