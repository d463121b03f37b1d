package consensus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm/peer"
)

// terms turns Raft's leadership notifications into contexts. Raft's own LeaderCh keeps only the latest change, whereas here every
// lost term cancels its context, even if it was won and lost between two checks.
type terms struct {
	mu      sync.Mutex
	present term
	cancel  context.CancelFunc
	changed broadcast
}

// term is a Raft term in which this node is the leader.
type term struct {
	ctx    context.Context // canceled when leadership is lost; nil if this node is not the leader
	number uint64
	ready  chan struct{} // closed when all entries of earlier terms have been applied locally
}

func (t term) isReady() bool {
	select {
	case <-t.ready:
		return true
	default:
		return false
	}
}

// set ends the current term, if any, and begins a new one if leads is true.
func (t *terms) set(leads bool, number uint64) term {
	t.mu.Lock()
	if t.cancel != nil {
		t.cancel()
		t.present, t.cancel = term{}, nil
	}
	if leads {
		t.present = term{number: number, ready: make(chan struct{})}
		t.present.ctx, t.cancel = context.WithCancel(context.Background())
	}
	now := t.present
	t.mu.Unlock()
	t.changed.wake()
	return now
}

func (t *terms) now() term {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.present
}

// leading returns the term in which this node is leader, waiting for Raft's notification if necessary. It returns ErrNotLeader on
// any other node.
func (s *Store) leading(ctx context.Context) (term, error) {
	for {
		changed := s.term.changed.listen()
		switch t := s.term.now(); {
		case s.life.Err() != nil:
			return term{}, ErrClosed
		case t.ctx != nil:
			return t, nil
		case s.raft.State() != raft.Leader:
			return term{}, ErrNotLeader
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return term{}, fmt.Errorf("wait for the term to begin: %w", ctx.Err())
		case <-s.stop:
			return term{}, ErrClosed
		}
	}
}

// watchLeadership begins and ends a term whenever Raft reports that this node has won or lost leadership.
func (s *Store) watchLeadership(notify <-chan bool) {
	for {
		select {
		case leads := <-notify:
			number := s.raft.CurrentTerm()
			if leads {
				s.log.Info().Uint64(logs.Term, number).Msg("this node is the central node now")
			} else {
				s.log.Info().Uint64(logs.Term, number).Msg("this node is no longer the central node")
			}
			s.metrics.leaderChanges.Inc()
			t := s.term.set(leads, number)
			if leads {
				s.wg.Go(func() { s.beginTerm(t) })
				s.wg.Go(func() { s.prefetchHeartbeats(t) })
			} else {
				s.trans.repeats.news.wake() // release delayed requests, because Raft keeps sending heartbeats while one is pending
			}
			s.released.wake() // wake blocked proposals, so that they notice the change of leadership
		case <-s.stop:
			s.term.set(false, 0)
			return
		}
	}
}

// beginTerm prepares a new term. It steps down if this node's clock is far off, and otherwise waits until all entries of earlier
// terms are applied.
func (s *Store) beginTerm(t term) {
	s.stepDownForClock(t)
	for t.ctx.Err() == nil {
		if !s.raftCalls.beginCall() {
			return
		}
		var barrier raft.Future
		err := s.await(t.ctx, func() raft.Future {
			barrier = s.raft.Barrier(barrierTimeout)
			return barrier
		})
		if err == nil {
			if at, ok := barrier.(raft.IndexFuture); ok { // the future of a barrier always has an index
				s.applied.advance(at.Index())
			}
			s.setClock(t.ctx)
			close(t.ready)
			s.keepTime(t)
			return
		}
		if t.ctx.Err() == nil && !errors.Is(err, raft.ErrLeadershipLost) && !isNotLeader(err) {
			s.log.Warn().Err(err).Msg("barrier at the beginning of a term failed")
		}
		pause(t.ctx, retryFirst)
	}
}

// Lead calls fn each time this node becomes leader, once all entries of earlier terms have been applied locally. fn's context is
// canceled when leadership is lost, and calls never overlap. If fn fails, the error is logged and fn is called again while the term
// lasts. Lead returns when ctx ends.
func (s *Store) Lead(ctx context.Context, fn func(ctx context.Context, term uint64) error) error {
	for ctx.Err() == nil {
		changed := s.term.changed.listen()
		t := s.term.now()
		if t.ctx == nil {
			select {
			case <-changed:
				continue
			case <-ctx.Done():
				return nil
			case <-s.stop:
				return nil
			}
		}
		s.serveTerm(ctx, t, fn)
	}
	return nil
}

// serveTerm calls fn once the term is ready. If fn fails, it pauses so that Lead does not call it again at once.
func (s *Store) serveTerm(ctx context.Context, t term, fn func(context.Context, uint64) error) {
	tctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(t.ctx, cancel)()
	select {
	case <-t.ready:
	case <-tctx.Done():
		return
	}
	if err := fn(tctx, t.number); err != nil && tctx.Err() == nil {
		s.log.Error().Func(logs.Notify("central work")).Err(err).Uint64(logs.Term, t.number).Msg("the central node's work ended early")
		pause(tctx, time.Second)
	}
}

// watchLeader signals leaderChanged whenever the leader changes or is lost.
func (s *Store) watchLeader() {
	// Observations that overflow this channel may be dropped, because a full channel already guarantees a wakeup.
	seen := make(chan raft.Observation, 16)
	o := raft.NewObserver(seen, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	s.raft.RegisterObserver(o)
	defer s.raft.DeregisterObserver(o)
	for {
		select {
		case <-seen:
			s.leaderChanged.wake()
			s.timerChanged.wake()
			s.membersChanged()
		case <-s.stop:
			return
		}
	}
}

// Handover transfers leadership to another voter. It blocks new proposals, waits until that voter has our entire log, and asks it
// to start an election. If this node is still leader after an election timeout, it resumes and returns an error.
//
// Raft's own LeadershipTransfer is not used, because it can leave the cluster without a leader for a long time (raft#696).
func (s *Store) Handover(ctx context.Context, to peer.ID) error {
	t, err := s.leading(ctx)
	if err != nil {
		return err
	}
	defer s.holdProposals()()
	ctx, cancel := context.WithTimeout(ctx, handoverTimeout+s.ExtraTime())
	defer cancel()
	// Wait for the proposals in flight. Otherwise the log would keep growing while the chosen node catches up.
	for s.raftCalls.count() > 0 {
		if !pause(ctx, time.Millisecond) {
			return fmt.Errorf("move central role: entries are still in flight: %w", ctx.Err())
		}
	}
	return s.transferTerm(ctx, t, to)
}

// holdProposals blocks proposals and membership changes until release is called.
func (s *Store) holdProposals() (release func()) {
	s.holds.Add(1)
	return func() {
		s.holds.Add(-1)
		s.released.wake()
	}
}

// transferTerm transfers leadership to another voter. The caller must have blocked proposals.
func (s *Store) transferTerm(ctx context.Context, t term, to peer.ID) error {
	var end disk.Position
	for {
		end = s.logEnd() // read each time, because a new term may not have written its first entry yet
		at, err := s.pulse.Ask(ctx, to)
		if err != nil {
			return fmt.Errorf("move central role: query the chosen node's progress: %w", err)
		}
		// The chosen node must have all entries, including one of this term, or its election could fail.
		if end.Term == t.number && at.LastTerm == end.Term && at.LastIndex >= end.Index {
			break
		}
		if !pause(ctx, time.Millisecond) {
			return fmt.Errorf("move central role: the chosen node has %d of %d entries: %w", at.LastIndex, end.Index, ctx.Err())
		}
	}
	if err := s.pulse.Stand(to, t.number, end.Index); err != nil {
		return fmt.Errorf("move central role: %w", err)
	}
	limit := time.NewTimer(s.electionTimeout())
	defer limit.Stop()
	select {
	case <-t.ctx.Done():
		return nil
	case <-limit.C:
		return errors.New("move central role: the chosen node did not win its election; this node remains the central node")
	case <-ctx.Done():
		return fmt.Errorf("move central role: wait for the election: %w", ctx.Err())
	}
}

const handoverTimeout = time.Second

// standOnRequest starts an election at another node's request. It does so only if the request comes from the current leader in the
// current term and this node has the leader's entire log. It waits briefly if no leader is known, because a new leader's request
// may arrive before its first heartbeat.
func (s *Store) standOnRequest(from peer.ID, term, index uint64) {
	s.spawn(func() {
		ctx, cancel := s.whileOpen(s.electionTimeout())
		defer cancel()
		for {
			changed := s.leaderChanged.listen()
			leader, now, ok := s.following()
			if ok && from == leader && now == term && s.raft.LastIndex() >= index {
				break
			}
			if leader != "" || now > term || !waitFor(ctx, changed, s.electionTimeout()) {
				s.log.Warn().Str(logs.Peer, string(from)).Uint64(logs.Term, term).Msg("ignoring a request to start an election")
				return
			}
		}
		if err := s.standAfter(ctx, term); err != nil {
			s.log.Warn().Err(err).Msg("cannot start an election")
		}
	})
}

// stepDown transfers leadership to any other voter that is not being removed, preferring reachable ones. It never returns nil: on
// success it returns ErrNotLeader.
func (s *Store) stepDown(ctx context.Context) error {
	if s.raft.State() != raft.Leader {
		return ErrNotLeader
	}
	next := slices.DeleteFunc(s.Status().Voters, func(id peer.ID) bool { return id == s.cfg.Self || s.isRemoved(id) })
	rank := func(id peer.ID) int {
		if s.pulse.Alive(id) {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(next, func(a, b peer.ID) int { return cmp.Compare(rank(a), rank(b)) })
	failed := ErrNoMajority
	for _, id := range next {
		err := s.Handover(ctx, id)
		if err == nil || errors.Is(err, ErrNotLeader) {
			return ErrNotLeader
		}
		failed = err
	}
	return failed
}

// errYielding means that this node is letting the others elect a leader.
var errYielding = errors.New("this node is giving up the central role")

const (
	yieldElections = 10 // how long a node stays silent, in election timeouts
	// yieldPause is the minimum time between two attempts to yield. If the others cannot elect a leader after all, this node is elected
	// again and should then get work done.
	yieldPause = time.Minute
)

// Yield makes this node fall silent for a while, as if it had hung, so that the other voters elect one of themselves. Unlike Handover,
// it needs no connection from them. It returns false, and does nothing, if this node has yielded recently.
func (s *Store) Yield() bool {
	now := time.Now()
	if at := s.yieldedAt.Load(); at != nil && now.Sub(*at) < yieldPause {
		return false
	}
	s.yieldedAt.Store(&now)
	return true
}

func (s *Store) yielding() bool {
	at := s.yieldedAt.Load()
	return at != nil && time.Since(*at) < yieldElections*s.cfg.Election+2*s.ExtraTime()
}
