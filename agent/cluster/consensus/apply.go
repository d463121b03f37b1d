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

// Bounds of retrying.
const (
	applyTimeout   = 10 * time.Second // a command is tried this long at most
	leaderlessWait = 3 * time.Second  // and this long without any leader
	barrierTimeout = 5 * time.Second
	retryFirst     = 20 * time.Millisecond
	retryMax       = 250 * time.Millisecond
)

// NotSentError means that a command certainly did not reach a leader.
type NotSentError struct{ Err error }

func (e *NotSentError) Error() string { return "not sent: " + e.Err.Error() }
func (e *NotSentError) Unwrap() error { return e.Err }

// errMoving means that nothing may be added to the log while the central role moves.
var errMoving = errors.New("the central role is being moved")

// ErrNotLeader means that the node that was asked does not lead.
var ErrNotLeader = errors.New("not the leader")

// Apply applies a command to the cluster's state and returns its result. It may be called on
// any node. It tries for at most ten seconds, always with the
// same command ID, so that the command is applied once at most. Errors: *fsm.Error
// when the state refused it, ErrNoQuorum, ErrBusy, ErrDenied, ErrClosed, ErrUnknown (also
// joined with one of the others when an earlier try had been sent), or the context's.
// Without ErrUnknown, ErrNoQuorum, ErrBusy and ErrDenied say that nothing was done.
func (s *Store) Apply(ctx context.Context, p fsm.Proposal) (fsm.Result, error) {
	if err := s.prepare(&p); err != nil {
		return fsm.Result{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, applyTimeout)
	defer cancel()
	return s.retry(ctx, p)
}

// prepare fills in what a first try needs.
func (s *Store) prepare(p *fsm.Proposal) error {
	v := s.View()
	if p.ID == (fsm.CommandID{}) {
		if _, err := rand.Read(p.ID[:]); err != nil {
			return fmt.Errorf("draw command id: %w", err)
		}
	}
	if p.Known == 0 {
		p.Known = v.Revision()
	}
	kind := fsm.KindOf(p.Command)
	if c := v.Cluster(); c != nil && fsm.LevelOf(p.Command) > c.FeatureLevel {
		return &fsm.Error{Code: fsm.CodeFeature, Message: fmt.Sprintf(
			"%s needs feature level %d, the cluster is at %d: upgrade usher on every server first", kind, fsm.LevelOf(p.Command), c.FeatureLevel)}
	}
	return nil
}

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
			leaderless = time.Now() // now: the try may have taken long
			if final(err) {
				return fsm.Result{}, orUnknown(err, sent)
			}
			var not *NotSentError
			sent = sent || !errors.As(err, &not)
			last = err
		}
		if time.Since(leaderless) >= leaderlessWait || !waitFor(ctx, changed, wait) {
			return fsm.Result{}, s.giveUpError(ctx, sent, last)
		}
		wait = min(2*wait, retryMax)
	}
}

// final reports whether trying again cannot help.
func final(err error) bool {
	var refused *fsm.Error
	return errors.As(err, &refused) || errors.Is(err, ErrDenied) || errors.Is(err, ErrClosed) || errors.Is(err, ErrBusy)
}

// orUnknown adds ErrUnknown to the last error if an earlier try was sent, which may have been
// applied. Only a refusal by the state itself rules that out, because it knows the command by its ID.
func orUnknown(err error, sent bool) error {
	var refused *fsm.Error
	if !sent || errors.As(err, &refused) {
		return err
	}
	return fmt.Errorf("%w (last try: %w)", ErrUnknown, err)
}

// ErrDenied means that the leader did not accept the caller.
var ErrDenied = errors.New("denied by the leader")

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

// awaitOtherLeader waits until ctx ends, or another than that one leads for a moment. A leader whose machine is gone
// answers nothing: the next one is asked what became of a command. One that lives still answers in that moment.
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

// giveUpError says why a command was not acknowledged in time.
func (s *Store) giveUpError(ctx context.Context, sent bool, last error) error {
	var err error
	// Without a leader for long, and without a try, it is no quorum, even if one has been
	// found since the last look.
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

// proposeError says of a proposal that failed what is known of it.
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

// beginEntry begins a call that adds an entry to the log, and waits while a planned move holds such calls
// back. Handover first sets holds and then waits for the calls under way; so the call must be counted
// before holds is read, or both could miss each other.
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

func untilDeadline(ctx context.Context) time.Duration {
	if d, ok := ctx.Deadline(); ok {
		return max(time.Until(d), time.Millisecond)
	}
	return applyTimeout
}

// Leader is who leads as far as this node knows; "" is nobody.
func (s *Store) Leader() peer.ID {
	_, id := s.raft.LeaderWithID()
	return peer.ID(id)
}

// reachable is how many voters gossip sees alive, this node included. It is for messages only.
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

// ErrNoQuorum means that no leader could be reached in time: either a majority of
// voters is away, or this node is cut off from it. A write that fails with it may
// be tried again later with the same command ID.
var ErrNoQuorum = errors.New("no quorum")

// ErrUnknown means that a command was sent and its outcome is not known: it may or
// may not have been applied. A repeat with the same command ID finds out.
var ErrUnknown = errors.New("outcome unknown")

// ErrClosed means that the store is shut down.
var ErrClosed = errors.New("store closed")

// QuorumError is ErrNoQuorum with what is known, for people.
type QuorumError struct {
	Reachable, Voters int
}

func (e *QuorumError) Error() string {
	text := fmt.Sprintf("no quorum: %d of %d servers reachable", e.Reachable, e.Voters)
	if e.Reachable > e.Voters/2 {
		text += ", but this node has no contact with a central node"
	}
	return text
}

// Is makes errors.Is(err, ErrNoQuorum) hold.
func (e *QuorumError) Is(target error) bool { return target == ErrNoQuorum }
