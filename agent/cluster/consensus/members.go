package consensus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// The node table and Raft's membership are changed by separate log entries. A node that is removed from the table exits
// immediately, and the others reject its connections. If it were still a voter, the cluster could wait forever for its vote: with
// two voters, the remaining one could neither be elected nor commit the other's demotion. So a node is always demoted before it is
// removed:
//
//	RemoveNode n1, or an AdmitNode that replaces it
//	       |
//	leader n1: transfers leadership to n2 instead of proposing the command
//	leader n2: demotes n1, which keeps replicating and so learns of its removal
//	       |
//	       +-- proposes the command
//
// Every demotion goes through removeVoter, and every removal through ProposeAll.

// AddVoter makes a node a voter, unless it is being removed. It must be called on the leader.
func (s *Store) AddVoter(ctx context.Context, id peer.ID) error {
	release, err := s.lockVoters(ctx)
	if err != nil {
		return fmt.Errorf("add voter: %w", err)
	}
	defer release()
	if s.isRemoved(id) {
		return fmt.Errorf("add voter: node %s is leaving the cluster", id)
	}
	if err := s.awaitFastPace(ctx, id); err != nil {
		return fmt.Errorf("add voter: %w", err)
	}
	return s.changeConfiguration(ctx, "add voter", func(t time.Duration) raft.IndexFuture {
		return s.raft.AddVoter(raft.ServerID(id), raft.ServerAddress(id), 0, t)
	})
}

// AddNonvoter adds a node to Raft as a non-voter. It must be called on the leader.
func (s *Store) AddNonvoter(ctx context.Context, id peer.ID) error {
	return s.changeConfiguration(ctx, "add non-voter", func(t time.Duration) raft.IndexFuture {
		return s.raft.AddNonvoter(raft.ServerID(id), raft.ServerAddress(id), 0, t)
	})
}

// Demote makes a voter a non-voter. It must be called on the leader. If id is the leader itself, it transfers leadership and fails
// with ErrNotLeader. If the remaining voters would have no quorum, it changes nothing and fails with ErrNoMajority.
func (s *Store) Demote(ctx context.Context, id peer.ID) error {
	return s.removeVoter(ctx, id, "demote voter", func(t time.Duration) raft.IndexFuture {
		return s.raft.DemoteVoter(raft.ServerID(id), 0, t)
	})
}

// Remove removes a node from Raft's configuration. The same rules apply as for Demote.
func (s *Store) Remove(ctx context.Context, id peer.ID) error {
	return s.removeVoter(ctx, id, "remove raft member", func(t time.Duration) raft.IndexFuture {
		return s.raft.RemoveServer(raft.ServerID(id), 0, t)
	})
}

// changeConfiguration submits a change to Raft's configuration and waits for it.
func (s *Store) changeConfiguration(ctx context.Context, what string, call func(timeout time.Duration) raft.IndexFuture) error {
	switch err := s.beginEntry(ctx); { // the change is a log entry, so a leadership transfer blocks it too
	case errors.Is(err, ErrNotLeader):
		return ErrNotLeader
	case err != nil:
		return fmt.Errorf("%s: %w", what, err)
	}
	err := s.await(ctx, func() raft.Future { return call(untilDeadline(ctx)) })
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
func (s *Store) demoteForRemoval(ctx context.Context, id peer.ID) error {
	s.removing.Store(id, s.raft.CurrentTerm())
	release, err := s.lockVoters(ctx)
	if err != nil {
		return err
	}
	// The lock was taken only to wait for any promotion in progress. Later promotions see the node in s.removing.
	release()
	st := s.Status()
	if !st.IsLeader || !slices.Contains(st.Voters, id) || len(st.Voters) == 1 {
		// There is no vote that this node could take away. If it is not the leader, proposing the removal reports that.
		return nil
	}
	err = s.Demote(ctx, id)
	switch {
	case errors.Is(err, ErrNoMajority) && id != s.cfg.Self:
		s.log.Warn().Str(logs.Peer, string(id)).Msg("removing a voter although the remaining voters have no quorum")
		return nil
		// The removal itself has not been proposed yet, so the caller must not be told that its outcome is unknown.
	case errors.Is(err, ErrUnknown):
		return ctx.Err()
	}
	return err
}

// endRemoval lifts demoteForRemoval's ban on promoting the node, unless the command may still be applied in this term.
func (s *Store) endRemoval(id peer.ID, outcome error) {
	if id != "" && !errors.Is(outcome, ErrUnknown) {
		s.removing.Delete(id)
	}
}

// isRemoved reports whether a node was removed, or is about to be.
func (s *Store) isRemoved(id peer.ID) bool {
	term, ok := s.removing.Load(id)
	return ok && term == s.raft.CurrentTerm() || s.View().Removed(id)
}

// removeVoter makes a configuration change that ends a node's vote, if it has one. If the remaining voters would have no quorum, it
// changes nothing and fails with ErrNoMajority. A leader never demotes itself, because the entry might reach only its own log; the
// longest log would then belong to a node that cannot be elected. Instead it transfers leadership and returns ErrNotLeader.
func (s *Store) removeVoter(ctx context.Context, id peer.ID, what string, call func(timeout time.Duration) raft.IndexFuture) error {
	if id == s.cfg.Self {
		return fmt.Errorf("%s: %w", what, s.stepDown(ctx))
	}
	release, err := s.lockVoters(ctx)
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	defer release()
	for began := time.Now(); ; {
		reached, stay := s.remainingVoters(id)
		// Stop waiting if leadership is lost, too: changeConfiguration then returns the right error.
		if reached > stay/2 || s.raft.State() != raft.Leader {
			break
		}
		if time.Since(began) >= s.electionTimeout() || !pause(ctx, retryFirst) { // retry, because a connection may still be opening
			return fmt.Errorf("%s: %w: %d of %d are reachable", what, ErrNoMajority, reached, stay)
		}
	}
	return s.changeConfiguration(ctx, what, call)
}

// remainingVoters returns how many voters other than id are reachable from this leader, and their total number.
func (s *Store) remainingVoters(id peer.ID) (reached, stay int) {
	for _, v := range s.Status().Voters {
		if v == id {
			continue
		}
		stay++
		if v == s.cfg.Self || s.pulse.Alive(v) {
			reached++
		}
	}
	return reached, stay
}

// Answering returns how many of the given nodes respond right now; this node always counts. Gossip would notice a failure only
// seconds later. Unresponsive nodes are retried for one election timeout, because their connections may still be opening.
func (s *Store) Answering(ctx context.Context, ids []peer.ID) int {
	ctx, cancel := context.WithTimeout(ctx, s.electionTimeout())
	defer cancel()
	var wg sync.WaitGroup
	var answer atomic.Int64
	for _, id := range ids {
		wg.Go(func() {
			for id != s.cfg.Self && !s.responds(ctx, id) {
				if !pause(ctx, retryFirst) {
					return
				}
			}
			answer.Add(1)
		})
	}
	wg.Wait()
	return int(answer.Load())
}

func (s *Store) responds(ctx context.Context, id peer.ID) bool {
	// A non-voter exchanges pulses only with the leader.
	if !slices.Contains(s.pulseNeeded(), id) {
		return s.canDial(ctx, id)
	}
	_, err := s.pulse.Ask(ctx, id)
	return err == nil
}

// InEveryQuorum reports whether this node is a voter among at most two members. A third counts even without a vote, because the
// leader could promote it without this node's knowledge.
func (s *Store) InEveryQuorum() bool {
	return len(s.servers()) <= 2 && slices.Contains(s.voters(), s.cfg.Self)
}

// lockVoters serializes changes to the set of voters. The lock is held until release is called.
func (s *Store) lockVoters(ctx context.Context) (release func(), err error) {
	select {
	case s.votersLock <- struct{}{}:
		return func() { <-s.votersLock }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-s.stop:
		return nil, ErrClosed
	}
}
