package consensus

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// This file is the first half of the proposer: it finds the leader, and retries. propose.go continues on the leader.

// Limits for retries.
const (
	applyTimeout   = 10 * time.Second // total time for which a command is retried
	leaderlessWait = 3 * time.Second  // time for which it is retried while there is no leader
	barrierTimeout = 5 * time.Second
	retryFirst     = 20 * time.Millisecond
	retryMax       = 250 * time.Millisecond
)

// Apply applies a command to the cluster's state and returns its result. It may be called on any node. It retries for up to ten
// seconds, plus ExtraTime, with the same command ID, so the command is applied at most once.
//
// The error is a *fsm.Error if the state machine rejected the command, or else ErrNoQuorum, ErrBusy, ErrDenied, ErrClosed,
// ErrUnknown or the context's error. If an earlier attempt may have reached a leader, ErrUnknown is joined with the last error.
// ErrNoQuorum, ErrBusy and ErrDenied without ErrUnknown mean that the command was not applied.
func (p *proposer) Apply(ctx context.Context, cmd fsm.Proposal) (fsm.Result, error) {
	if err := p.prepare(&cmd); err != nil {
		return fsm.Result{}, err
	}

	ctx, cancel := context.WithTimeout(ctx, applyTimeout+p.timing.ExtraTime())
	defer cancel()
	return p.retry(ctx, cmd)
}

// prepare fills in the proposal's ID and known revision, and checks that the cluster's feature level allows the command.
func (p *proposer) prepare(cmd *fsm.Proposal) error {
	v := p.local.View()
	if cmd.ID == (fsm.CommandID{}) {
		if _, err := rand.Read(cmd.ID[:]); err != nil {
			return fmt.Errorf("generate command id: %w", err)
		}
	}
	if cmd.Known == 0 {
		cmd.Known = v.Revision()
	}

	kind := fsm.KindOf(cmd.Command)
	if c := v.Cluster(); c != nil && fsm.LevelOf(cmd.Command) > c.FeatureLevel {
		return &fsm.Error{Code: fsm.CodeFeature, Message: fmt.Sprintf(
			"%s needs feature level %d, but the cluster is at %d: upgrade usher on every node first", kind, fsm.LevelOf(cmd.Command),
			c.FeatureLevel)}
	}
	return nil
}

// retry sends a command to the current leader until it has a result, a retry cannot help, or time runs out.
func (p *proposer) retry(ctx context.Context, cmd fsm.Proposal) (fsm.Result, error) {
	wait, sent := retryFirst, false
	var last error
	leaderless := time.Now()

	for {
		changed := p.local.leaderChanged.listen()
		leader := p.local.Leader()
		if leader != "" {
			r, err := p.tryOnce(ctx, leader, cmd)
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

		if time.Since(leaderless) >= leaderlessWait+p.timing.ExtraTime() || !waitFor(ctx, changed, wait) {
			return fsm.Result{}, p.local.giveUpError(ctx, sent, last)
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

// tryOnce sends a command to one leader. It abandons a forwarded attempt if another node becomes leader.
func (p *proposer) tryOnce(ctx context.Context, leader peer.ID, cmd fsm.Proposal) (fsm.Result, error) {
	if leader == p.local.self {
		return p.Propose(ctx, cmd)
	}

	ctx, cancel := context.WithCancel(ctx)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		p.awaitOtherLeader(ctx, leader)
		cancel()
	}()
	defer func() { cancel(); <-watched }()
	return p.forward.Apply(ctx, leader, cmd)
}

// awaitOtherLeader returns when ctx ends, or shortly after a different node has become leader. A leader whose machine is down never
// responds, so the command must be retried at its successor. The short delay lets a former leader that is still alive respond
// first.
func (p *proposer) awaitOtherLeader(ctx context.Context, than peer.ID) {
	for {
		changed := p.local.leaderChanged.listen()
		if now := p.local.Leader(); now != "" && now != than {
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
