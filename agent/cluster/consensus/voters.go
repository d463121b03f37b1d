package consensus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// The node table and Raft's membership are changed by separate log entries. A node that is removed from the table exits
// immediately, and the others reject its connections. If it were still a voter, the cluster could wait forever for its vote: with
// two voters, the remaining one could neither be elected nor commit the other's demotion. So a node is demoted before it is
// removed, unless no quorum would remain:
//
//	RemoveNode n1, or an AdmitNode that replaces it
//	       |
//	leader n1: transfers leadership to n2 instead of proposing the command
//	leader n2: demotes n1, which keeps replicating and so learns of its removal
//	       |
//	       +-- proposes the command
//
// Every demotion goes through removeVoter, and every removal through ProposeAll.

// voterSet changes Raft's members. It has no goroutine, and works only on the leader.
//
// Votes are given and taken one at a time. A node that is being removed gets no vote, and none is taken away if the remaining voters
// would have no quorum.
type voterSet struct {
	local    *replica
	timing   *timing
	gate     *entryGate
	links    *links
	pace     *pace
	handover *handover

	lock     chan struct{} // held while the set of voters is being changed; capacity 1
	removing sync.Map      // peer.ID of a node being removed -> the term in which the removal began
}

// AddVoter makes a node a voter, unless it is being removed. It must be called on the leader.
func (v *voterSet) AddVoter(ctx context.Context, id peer.ID) error {
	release, err := v.lockVoters(ctx)
	if err != nil {
		return fmt.Errorf("add voter: %w", err)
	}
	defer release()

	if v.isRemoved(id) {
		return fmt.Errorf("add voter: node %s is leaving the cluster", id)
	}
	if err := v.pace.awaitFastPace(ctx, id); err != nil {
		return fmt.Errorf("add voter: %w", err)
	}

	return v.changeConfiguration(ctx, "add voter", func(t time.Duration) raft.IndexFuture {
		return v.local.raft.AddVoter(raft.ServerID(id), raft.ServerAddress(id), 0, t)
	})
}

// AddNonvoter adds a node to Raft as a non-voter. It must be called on the leader.
func (v *voterSet) AddNonvoter(ctx context.Context, id peer.ID) error {
	return v.changeConfiguration(ctx, "add non-voter", func(t time.Duration) raft.IndexFuture {
		return v.local.raft.AddNonvoter(raft.ServerID(id), raft.ServerAddress(id), 0, t)
	})
}

// Demote makes a voter a non-voter. It must be called on the leader. If id is the leader itself, it transfers leadership and fails
// with ErrNotLeader. If the remaining voters would have no quorum, it changes nothing and fails with ErrNoMajority.
func (v *voterSet) Demote(ctx context.Context, id peer.ID) error {
	return v.removeVoter(ctx, id, "demote voter", func(t time.Duration) raft.IndexFuture {
		return v.local.raft.DemoteVoter(raft.ServerID(id), 0, t)
	})
}

// Remove removes a node from Raft's configuration. The same rules apply as for Demote.
func (v *voterSet) Remove(ctx context.Context, id peer.ID) error {
	return v.removeVoter(ctx, id, "remove raft member", func(t time.Duration) raft.IndexFuture {
		return v.local.raft.RemoveServer(raft.ServerID(id), 0, t)
	})
}

// changeConfiguration submits a change to Raft's configuration and waits for it.
func (v *voterSet) changeConfiguration(ctx context.Context, what string, call func(timeout time.Duration) raft.IndexFuture) error {
	switch err := v.gate.beginEntry(ctx); { // the change is a log entry, so a leadership transfer blocks it too
	case errors.Is(err, ErrNotLeader):
		return ErrNotLeader
	case err != nil:
		return fmt.Errorf("%s: %w", what, err)
	}

	err := v.gate.await(ctx, func() raft.Future { return call(untilDeadline(ctx)) })
	var left *abandonedError
	switch {
	case err == nil:
		return nil
	case isNotLeader(err):
		return ErrNotLeader
	case errors.As(err, &left):
		return fmt.Errorf("%s: %w: %w", what, ErrUnknown, err)
	}
	return fmt.Errorf("%s: %w", what, err)
}

// ErrNoMajority means that too few of the remaining voters are reachable to form a quorum.
var ErrNoMajority = errors.New("the remaining voters would have no quorum")

// RemovedBy returns the node that cmd would remove from the node table: the target of a RemoveNode, or the node that an AdmitNode
// replaces. It returns "" for any other command.
func RemovedBy(v fsm.View, cmd fsm.Command) peer.ID {
	switch c := cmd.(type) {
	case *fsm.RemoveNode:
		return c.ID
	case *fsm.AdmitNode:
		tok := v.JoinToken(c.TokenID)
		if tok == nil || !strings.EqualFold(tok.Replace, c.Node.Name) {
			return ""
		}
		for _, n := range v.Nodes() {
			if n.ID != c.Node.ID && strings.EqualFold(n.Name, c.Node.Name) {
				return n.ID
			}
		}
	}
	return ""
}

// demoteForRemoval demotes a node that is about to be removed, and prevents its promotion. If no quorum would remain, the node keeps its
// vote and the removal proceeds: the operator has forced it, and the other voters may return.
func (v *voterSet) demoteForRemoval(ctx context.Context, id peer.ID) error {
	v.removing.Store(id, v.local.raft.CurrentTerm())
	release, err := v.lockVoters(ctx)
	if err != nil {
		return err
	}
	// The lock was taken only to wait for any promotion in progress. Later promotions see the node in v.removing.
	release()

	voters := v.local.voters()
	if !v.local.isLeader() || !slices.Contains(voters, id) || len(voters) == 1 {
		// There is no vote that this node could take away. If it is not the leader, proposing the removal reports that.
		return nil
	}

	err = v.Demote(ctx, id)
	switch {
	case errors.Is(err, ErrNoMajority) && id != v.local.self:
		v.local.log.Warn().Str(logs.Peer, string(id)).Msg("removing a voter although the remaining voters have no quorum")
		return nil
	// The removal itself has not been proposed yet, so the caller must not be told that its outcome is unknown.
	case errors.Is(err, ErrUnknown):
		return ctx.Err()
	}
	return err
}

// endRemoval lifts demoteForRemoval's ban on promoting the node, unless the command may still be applied in this term.
func (v *voterSet) endRemoval(id peer.ID, outcome error) {
	if id != "" && !errors.Is(outcome, ErrUnknown) {
		v.removing.Delete(id)
	}
}

// isRemoved reports whether a node was removed, or is about to be.
func (v *voterSet) isRemoved(id peer.ID) bool {
	term, ok := v.removing.Load(id)
	return ok && term == v.local.raft.CurrentTerm() || v.local.View().Removed(id)
}

// removeVoter makes a configuration change that ends a node's vote, if it has one. If the remaining voters would have no quorum, it
// changes nothing and fails with ErrNoMajority. A leader never demotes itself, because the entry might reach only its own log; the
// longest log would then belong to a node that cannot be elected. Instead it transfers leadership and returns ErrNotLeader.
func (v *voterSet) removeVoter(ctx context.Context, id peer.ID, what string, call func(timeout time.Duration) raft.IndexFuture) error {
	if id == v.local.self {
		return fmt.Errorf("%s: %w", what, v.handover.stepDown(ctx, v.isRemoved))
	}

	release, err := v.lockVoters(ctx)
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	defer release()

	for began := time.Now(); ; {
		reached, stay := v.remainingVoters(id)
		// Stop waiting if leadership is lost, too: changeConfiguration then returns the right error.
		if reached > stay/2 || !v.local.isLeader() {
			break
		}
		// Try again for a while, because a connection may still be opening.
		if time.Since(began) >= v.timing.electionTimeout() || !pause(ctx, retryFirst) {
			return fmt.Errorf("%s: %w: %d of %d are reachable", what, ErrNoMajority, reached, stay)
		}
	}
	return v.changeConfiguration(ctx, what, call)
}

// remainingVoters returns how many voters other than id are reachable from this leader, and their total number.
func (v *voterSet) remainingVoters(id peer.ID) (reached, stay int) {
	for _, other := range v.local.voters() {
		if other == id {
			continue
		}
		stay++
		if other == v.local.self || v.links.hub.Alive(other) {
			reached++
		}
	}
	return reached, stay
}

// lockVoters serializes changes to the set of voters. The lock is held until release is called.
func (v *voterSet) lockVoters(ctx context.Context) (release func(), err error) {
	select {
	case v.lock <- struct{}{}:
		return func() { <-v.lock }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-v.local.life.stop:
		return nil, ErrClosed
	}
}

// Progress queries a node for the index of its last log entry. It also returns the node to the fast pace for a while, because under
// many writes a slow node would never seem to have caught up.
func (v *voterSet) Progress(ctx context.Context, id peer.ID) (uint64, error) {
	v.pace.quicken(id)
	at, err := v.links.hub.Ask(ctx, id)
	return at.LastIndex, err
}

// untilDeadline returns the timeout for a call to Raft. It is never zero, because Raft would then wait without a limit.
func untilDeadline(ctx context.Context) time.Duration {
	if d, ok := ctx.Deadline(); ok {
		return max(time.Until(d), time.Millisecond)
	}
	return applyTimeout
}
