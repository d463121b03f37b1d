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

// The node table and Raft's voters are changed by different entries. A server that the table has
// lost ends at once, and the others refuse its connections. If it were a voter still, its vote would
// be needed and never come: of two, the one that stays could neither be elected nor commit the change
// that takes the other's vote away. So whoever is removed has lost its vote before:
//
//	RemoveNode n1, or AdmitNode in its place
//	       |
//	leader n1: hands its role to n2, and does not propose it
//	leader n2: takes n1's vote; n1 follows on, so that it hears of its removal
//	       |
//	       +-- proposes the command
//
// Every way to take a vote away leads through removeVoter, and every removal through ProposeAll.

// AddVoter makes a server a voter, unless it is being removed. Only the leader can.
func (s *Store) AddVoter(ctx context.Context, id peer.ID) error {
	release, err := s.lockVoters(ctx)
	if err != nil {
		return fmt.Errorf("add voter: %w", err)
	}
	defer release()
	if s.isRemoved(id) {
		return fmt.Errorf("add voter: node %s leaves the cluster", id)
	}
	return s.changeConfiguration(ctx, "add voter", func(t time.Duration) raft.IndexFuture {
		return s.raft.AddVoter(raft.ServerID(id), raft.ServerAddress(id), 0, t)
	})
}

// AddNonvoter lets a server follow the log without a vote. Only the leader can.
func (s *Store) AddNonvoter(ctx context.Context, id peer.ID) error {
	return s.changeConfiguration(ctx, "add non-voter", func(t time.Duration) raft.IndexFuture {
		return s.raft.AddNonvoter(raft.ServerID(id), raft.ServerAddress(id), 0, t)
	})
}

// Demote takes a server's vote. Only the leader can, and not its own: asked for that it hands its
// role over and fails with ErrNotLeader. ErrNoMajority means that the others could not go on, and
// that nothing was changed.
func (s *Store) Demote(ctx context.Context, id peer.ID) error {
	return s.removeVoter(ctx, id, "demote voter", func(t time.Duration) raft.IndexFuture {
		return s.raft.DemoteVoter(raft.ServerID(id), 0, t)
	})
}

// Remove takes a server out of Raft's configuration, as Demote takes its vote.
func (s *Store) Remove(ctx context.Context, id peer.ID) error {
	return s.removeVoter(ctx, id, "remove server", func(t time.Duration) raft.IndexFuture {
		return s.raft.RemoveServer(raft.ServerID(id), 0, t)
	})
}

// changeConfiguration makes a change of Raft's configuration.
func (s *Store) changeConfiguration(ctx context.Context, what string, ask func(timeout time.Duration) raft.IndexFuture) error {
	switch err := s.beginEntry(ctx); { // it is an entry too, which a planned move holds back
	case errors.Is(err, ErrNotLeader):
		return ErrNotLeader
	case err != nil:
		return fmt.Errorf("%s: %w", what, err)
	}
	err := s.await(ctx, func() raft.Future { return ask(untilDeadline(ctx)) })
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

// ErrNoMajority means that of the voters that would stay no majority is reached.
var ErrNoMajority = errors.New("the voters that stay would be no majority")

// RemovedBy is the node that a command would remove from the node table: that of RemoveNode, or the one that
// AdmitNode replaces; "" when there is none.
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

// takeVote sees to it that a node has no vote, and gets none, when the state removes it. Where no
// majority would be left it keeps its vote: somebody insists, and the others may come back.
func (s *Store) takeVote(ctx context.Context, id peer.ID) error {
	s.removing.Store(id, s.raft.CurrentTerm())
	release, err := s.lockVoters(ctx)
	if err != nil {
		return err
	}
	release() // whoever was making it a voter has done so, and the next one sees that it leaves
	st := s.Status()
	if !st.IsLeader || !slices.Contains(st.Voters, id) || len(st.Voters) == 1 {
		return nil // the proposal itself says whether this node leads
	}
	err = s.Demote(ctx, id)
	switch {
	case errors.Is(err, ErrNoMajority) && id != s.cfg.Self:
		s.log.Warn().Str(logs.Peer, string(id)).Msg("a voter is removed, and those that stay are no majority")
		return nil
	case errors.Is(err, ErrUnknown): // of the vote, not of the command
		return ctx.Err()
	}
	return err
}

// endRemoval ends what takeVote began, unless the command may still be applied in this term.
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

// removeVoter makes a change that takes a server's vote, if it has one. It fails with ErrNoMajority,
// and changes nothing, when the others could not go on. A leader never takes its own vote: the entry
// that does may be in its log alone, which no longer counts, and be longer than that of those
// whose votes do. It hands its role over, and the error is ErrNotLeader then.
func (s *Store) removeVoter(ctx context.Context, id peer.ID, what string, ask func(timeout time.Duration) raft.IndexFuture) error {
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
		if reached > stay/2 || s.raft.State() != raft.Leader { // changeConfiguration says the latter
			break
		}
		if time.Since(began) >= s.cfg.Election || !pause(ctx, retryFirst) { // a connection may be a moment old
			return fmt.Errorf("%s: %w: %d of %d are reached", what, ErrNoMajority, reached, stay)
		}
	}
	return s.changeConfiguration(ctx, what, ask)
}

// remainingVoters counts the voters but one, and how many of them this leader reaches.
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

// Answering counts the servers that answer now, this one included. Gossip knows of a loss seconds later. One that does
// not answer is asked again for an election timeout: its connection may be a moment old.
func (s *Store) Answering(ctx context.Context, ids []peer.ID) int {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Election)
	defer cancel()
	var wg sync.WaitGroup
	var answer atomic.Int64
	for _, id := range ids {
		wg.Go(func() {
			for id != s.cfg.Self {
				if _, err := s.pulse.Ask(ctx, id); err == nil {
					break
				}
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

// lockVoters lets one change of the voters be decided and made at a time, until it is released.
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
