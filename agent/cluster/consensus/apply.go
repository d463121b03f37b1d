package consensus

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Limits for retries.
const (
	applyTimeout   = 10 * time.Second // total time for which a command is retried
	leaderlessWait = 3 * time.Second  // time for which it is retried while there is no leader
	barrierTimeout = 5 * time.Second
	retryFirst     = 20 * time.Millisecond
	retryMax       = 250 * time.Millisecond
)

// NotSentError means that a command certainly did not reach a leader.
type NotSentError struct{ Err error }

func (e *NotSentError) Error() string { return "not sent: " + e.Err.Error() }
func (e *NotSentError) Unwrap() error { return e.Err }

// errMoving means that nothing may be appended to the log, because leadership is being transferred.
var errMoving = errors.New("the central role is being moved")

// ErrNotLeader means that the node that received the request is not the leader.
var ErrNotLeader = errors.New("not the leader")

// Apply applies a command to the cluster's state and returns its result. It may be called on any node. It retries for up to ten
// seconds, plus ExtraTime, with the same command ID, so the command is applied at most once.
//
// The error is a *fsm.Error if the state machine rejected the command, or else ErrNoQuorum, ErrBusy, ErrDenied, ErrClosed,
// ErrUnknown or the context's error. If an earlier attempt may have reached a leader, ErrUnknown is joined with the last error.
// ErrNoQuorum, ErrBusy and ErrDenied without ErrUnknown mean that the command was not applied.
func (s *Store) Apply(ctx context.Context, p fsm.Proposal) (fsm.Result, error) {
	if err := s.prepare(&p); err != nil {
		return fsm.Result{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, applyTimeout+s.ExtraTime())
	defer cancel()
	return s.retry(ctx, p)
}

// prepare fills in the proposal's ID and known revision, and checks that the cluster's feature level allows the command.
func (s *Store) prepare(p *fsm.Proposal) error {
	v := s.View()
	if p.ID == (fsm.CommandID{}) {
		if _, err := rand.Read(p.ID[:]); err != nil {
			return fmt.Errorf("generate command id: %w", err)
		}
	}
	if p.Known == 0 {
		p.Known = v.Revision()
	}
	kind := fsm.KindOf(p.Command)
	if c := v.Cluster(); c != nil && fsm.LevelOf(p.Command) > c.FeatureLevel {
		return &fsm.Error{Code: fsm.CodeFeature, Message: fmt.Sprintf(
			"%s needs feature level %d, but the cluster is at %d: upgrade usher on every node first", kind, fsm.LevelOf(p.Command),
			c.FeatureLevel)}
	}
	return nil
}

// retry sends p to the current leader until it has a result, a retry cannot help, or time runs out.
func (s *Store) retry(ctx context.Context, p fsm.Proposal) (fsm.Result, error) {
	wait, sent := retryFirst, false
	var last error
	leaderless := time.Now()
	for {
		changed := s.leaderChanged.listen()
		leader := s.Leader()
		if leader != "" {
			r, err := s.tryOnce(ctx, leader, p)
			if err == nil {
				return r, r.Err()
			}
			// The wait for a leader counts from the end of the attempt, so that a slow attempt does not use it up.
			leaderless = time.Now()
			if final(err) {
				return fsm.Result{}, orUnknown(err, sent)
			}
			var not *NotSentError
			sent = sent || !errors.As(err, &not)
			last = err
		}
		if time.Since(leaderless) >= leaderlessWait+s.ExtraTime() || !waitFor(ctx, changed, wait) {
			return fsm.Result{}, s.giveUpError(ctx, sent, last)
		}
		wait = min(2*wait, retryMax)
	}
}

// final reports whether err is one that a retry cannot fix.
func final(err error) bool {
	var refused *fsm.Error
	return errors.As(err, &refused) || errors.Is(err, ErrDenied) || errors.Is(err, ErrClosed) || errors.Is(err, ErrBusy)
}

// orUnknown adds ErrUnknown to err if an earlier attempt was sent, because that attempt may have been applied. Only a rejection by
// the state machine rules this out, since it recognizes repeated commands by their ID.
func orUnknown(err error, sent bool) error {
	var refused *fsm.Error
	if !sent || errors.As(err, &refused) {
		return err
	}
	return fmt.Errorf("%w (last try: %w)", ErrUnknown, err)
}

// ErrDenied means that the leader did not accept the caller.
var ErrDenied = errors.New("denied by the leader")

// tryOnce sends p to one leader. It abandons a forwarded attempt if another node becomes leader.
func (s *Store) tryOnce(ctx context.Context, leader peer.ID, p fsm.Proposal) (fsm.Result, error) {
	if leader == s.cfg.Self {
		return s.Propose(ctx, p)
	}
	ctx, cancel := context.WithCancel(ctx)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		s.awaitOtherLeader(ctx, leader)
		cancel()
	}()
	defer func() { cancel(); <-watched }()
	return s.cfg.Forward.Apply(ctx, leader, p)
}

// awaitOtherLeader returns when ctx ends, or shortly after a different node has become leader. A leader whose machine is down never
// responds, so the command must be retried at its successor. The short delay lets a former leader that is still alive respond
// first.
func (s *Store) awaitOtherLeader(ctx context.Context, than peer.ID) {
	for {
		changed := s.leaderChanged.listen()
		if now := s.Leader(); now != "" && now != than {
			pause(ctx, retryMax)
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// giveUpError returns the error for a command that was not acknowledged in time.
func (s *Store) giveUpError(ctx context.Context, sent bool, last error) error {
	var err error
	// If the wait for a leader expired and nothing was sent, report a lost quorum, even if a leader has appeared since the last
	// check.
	if s.Leader() == "" || !sent && ctx.Err() == nil {
		st := s.Status()
		err = &QuorumError{Reachable: s.reachable(st), Voters: len(st.Voters)}
	}
	if sent {
		err = errors.Join(err, ErrUnknown)
	}
	if err == nil {
		err = context.Cause(ctx)
	}
	if last != nil {
		err = fmt.Errorf("%w (last try: %w)", err, last)
	}
	return err
}

// proposeError wraps the error of a failed proposal to show whether the command may have been applied.
func proposeError(err error) error {
	var left *abandonedError
	switch {
	case isNotLeader(err), errors.Is(err, raft.ErrEnqueueTimeout):
		return &NotSentError{err}
	case errors.As(err, &left):
		return fmt.Errorf("propose: %w: %w", ErrUnknown, err)
	}
	return fmt.Errorf("propose: %w", err)
}

func isNotLeader(err error) bool { return errors.Is(err, raft.ErrNotLeader) }

// beginEntry registers a call that appends to the log, and waits while a leadership transfer blocks such calls. Handover first
// increments holds and then waits for the calls in progress. The call must therefore be registered before holds is read, or each
// side could miss the other.
func (s *Store) beginEntry(ctx context.Context) error {
	for {
		released := s.released.listen()
		if !s.raftCalls.beginCall() {
			return ErrClosed
		}
		var err error
		switch {
		case s.raft.State() != raft.Leader:
			err = ErrNotLeader
		case s.holds.Load() == 0:
			return nil
		}
		s.raftCalls.endCall()
		if err != nil {
			return err
		}
		select {
		case <-released:
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", errMoving, ctx.Err())
		case <-s.stop:
			return ErrClosed
		}
	}
}

// untilDeadline returns the timeout for a call to Raft. It is never zero, because Raft would then wait without a limit.
func untilDeadline(ctx context.Context) time.Duration {
	if d, ok := ctx.Deadline(); ok {
		return max(time.Until(d), time.Millisecond)
	}
	return applyTimeout
}

// Leader returns the current leader, or "" if this node knows of none.
func (s *Store) Leader() peer.ID {
	_, id := s.raft.LeaderWithID()
	return peer.ID(id)
}

// reachable returns the number of voters that gossip considers alive, including this node. It is used only in messages.
func (s *Store) reachable(st Status) int {
	if s.cfg.Reachable != nil {
		n := 0
		for _, v := range st.Voters {
			if v == s.cfg.Self || s.cfg.Reachable(v) {
				n++
			}
		}
		return n
	}
	return 1
}

// ErrNoQuorum means that no leader could be reached in time: either a majority of the voters is down, or this node is partitioned
// from it. The write may be retried later with the same command ID.
var ErrNoQuorum = errors.New("no quorum")

// ErrUnknown means that a command was sent, but may or may not have been applied. Retrying with the same command ID reveals the
// outcome.
var ErrUnknown = errors.New("outcome unknown")

// ErrClosed means that the store is shut down.
var ErrClosed = errors.New("store closed")

// QuorumError is ErrNoQuorum with details for operators.
type QuorumError struct {
	Reachable, Voters int
}

func (e *QuorumError) Error() string {
	text := fmt.Sprintf("no quorum: %d of %d voters reachable", e.Reachable, e.Voters)
	if e.Reachable > e.Voters/2 {
		text += ", but this node has no contact with a central node"
	}
	return text
}

// Is makes errors.Is(err, ErrNoQuorum) hold.
func (e *QuorumError) Is(target error) bool { return target == ErrNoQuorum }
