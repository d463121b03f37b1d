package consensus

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/cluster/consensus/pulse"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// reader performs linearizable reads without writing to the log. Its rounds run in short goroutines, at most one of each kind at a time.
//
// A read reflects every write that was acknowledged before it began, because it uses only a confirmation that began after that.
type reader struct {
	local  *replica
	timing *timing
	hub    *pulse.Hub

	queries  rounds // on a follower: read index queries to the leader
	confirms rounds // on the leader: leadership confirmations
}

// Read returns a view that contains every write that any node acknowledged before the call. It writes nothing to the log. Instead,
// a majority of the voters confirms the leader, and concurrent reads share that confirmation.
func (r *reader) Read(ctx context.Context) (fsm.View, error) {
	// Fast path on the leader: a round has its own timeout, so no timer is needed here.
	if t := r.local.terms.now(); t.ctx != nil && t.isReady() {
		if v, err := r.ReadHere(ctx); err == nil {
			return v, nil
		}
	}

	ctx, cancel := context.WithTimeout(ctx, applyTimeout+r.timing.ExtraTime())
	defer cancel()

	wait, leaderless := retryFirst, time.Now()
	var last error
	for {
		changed := r.local.leaderChanged.listen()
		if leader := r.local.Leader(); leader != "" {
			leaderless = time.Now()
			v, err := r.readFrom(ctx, leader)
			if err == nil {
				return v, nil
			}
			last = err
		}

		if time.Since(leaderless) >= leaderlessWait+r.timing.ExtraTime() || !waitFor(ctx, changed, wait) {
			return fsm.View{}, r.local.giveUpError(ctx, false, last)
		}
		wait = min(2*wait, retryMax)
	}
}

// readFrom performs one linearizable read. A follower queries the leader for its revision and waits until it has reached it.
func (r *reader) readFrom(ctx context.Context, leader peer.ID) (fsm.View, error) {
	if leader == r.local.self {
		return r.ReadHere(ctx)
	}

	rev, err := r.queries.join(ctx, r.local.life.spawn, func() (uint64, error) {
		ctx, cancel := r.local.life.whileOpen(r.timing.electionTimeout())
		defer cancel()
		return r.hub.ReadIndex(ctx, r.local.Leader())
	})
	if err != nil {
		return fsm.View{}, fmt.Errorf("query the leader: %w", err)
	}
	return r.AwaitRevision(ctx, rev)
}

// ReadHere performs a linearizable read on the leader, and returns ErrNotLeader on any other node. It takes the view once:
//
//   - all entries of earlier terms have been applied locally;
//   - a majority of the voters has confirmed, after the call began, that it knows of no later term;
//   - this node is still leader in the same term; and
//   - all entries committed before the call have been applied locally, since a faster follower may have exposed them already.
func (r *reader) ReadHere(ctx context.Context) (fsm.View, error) {
	if _, err := r.confirmHere(ctx); err != nil {
		return fsm.View{}, err
	}
	return r.local.state.View(), nil
}

// confirmHere joins a confirmation round on the leader and returns the confirmed revision.
func (r *reader) confirmHere(ctx context.Context) (uint64, error) {
	t, err := r.local.leading(ctx)
	if err != nil {
		return 0, err
	}

	select {
	case <-t.ready:
	case <-t.ctx.Done():
		return 0, ErrNotLeader
	case <-ctx.Done():
		return 0, fmt.Errorf("wait for the entries of earlier terms: %w", ctx.Err())
	}
	return r.confirms.join(ctx, r.local.life.spawn, r.confirm)
}

// confirm runs one confirmation round on the leader.
func (r *reader) confirm() (uint64, error) {
	t := r.local.terms.now()
	if t.ctx == nil || !t.isReady() {
		return 0, ErrNotLeader
	}

	ctx, cancel := r.local.life.whileOpen(r.timing.electionTimeout())
	defer cancel()
	committed := r.local.raft.CommitIndex()
	if err := r.hub.ConfirmLeadership(ctx, r.local.voters(), t.number); err != nil {
		return 0, fmt.Errorf("confirm the leadership: %w", err)
	}
	if err := r.local.applied.wait(ctx, committed); err != nil {
		return 0, err
	}

	revision := r.local.state.View().Revision()
	if now := r.local.terms.now(); now.number != t.number || !r.local.isLeader() || r.local.raft.CurrentTerm() != t.number {
		return 0, ErrNotLeader
	}
	return revision, nil
}

// AwaitRevision waits until this node's state has reached a revision.
func (r *reader) AwaitRevision(ctx context.Context, rev uint64) (fsm.View, error) {
	for {
		v := r.local.state.View()
		if v.Revision() >= rev {
			return v, nil
		}
		select {
		case <-v.Newer():
		case <-ctx.Done():
			return fsm.View{}, fmt.Errorf("wait for revision %d: %w", rev, ctx.Err())
		case <-r.local.life.stop:
			return fsm.View{}, ErrClosed
		}
	}
}

// rounds lets concurrent reads share a leadership confirmation, running one round at a time. A read may join only a round that
// starts after it arrived, because an earlier round says nothing about writes that were acknowledged since. The zero value is ready
// to use.
//
//	read --> next ----+          +-> next ...
//	read --> next ----+-> round -+-> their results
type rounds struct {
	mu      sync.Mutex
	next    *round // shared by the readers that arrived after the current round started
	running bool
}

type round struct {
	done     chan struct{}
	revision uint64 // the revision that the reads must reflect
	err      error
}

// join waits for the result of a round that starts after the call. At most one goroutine calls confirm at a time. Canceling ctx
// does not cancel the round, because other readers may share it.
func (r *rounds) join(ctx context.Context, spawn func(func()) bool, confirm func() (uint64, error)) (uint64, error) {
	r.mu.Lock()
	if r.next == nil {
		r.next = &round{done: make(chan struct{})}
	}
	mine := r.next
	if !r.running {
		r.running = spawn(func() { r.run(confirm) })
		if !r.running {
			r.next = nil
			r.mu.Unlock()
			return 0, ErrClosed
		}
	}
	r.mu.Unlock()

	select {
	case <-mine.done:
		return mine.revision, mine.err
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// run executes rounds until no reader is waiting.
func (r *rounds) run(confirm func() (uint64, error)) {
	for {
		r.mu.Lock()
		now := r.next
		r.next = nil
		if now == nil {
			r.running = false
			r.mu.Unlock()
			return
		}
		r.mu.Unlock()
		now.revision, now.err = confirm()
		close(now.done)
	}
}
