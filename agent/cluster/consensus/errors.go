package consensus

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/fsm/peer"
)

// NotSentError means that a command certainly did not reach a leader.
type NotSentError struct{ Err error }

func (e *NotSentError) Error() string { return "not sent: " + e.Err.Error() }
func (e *NotSentError) Unwrap() error { return e.Err }

// ErrNotLeader means that the node that received the request is not the leader.
var ErrNotLeader = errors.New("not the leader")

// ErrDenied means that the leader did not accept the caller.
var ErrDenied = errors.New("denied by the leader")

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

// abandonedError means that the caller stopped waiting while Raft was still processing the call.
type abandonedError struct{ err error }

func (e *abandonedError) Error() string { return "stopped waiting: " + e.err.Error() }
func (e *abandonedError) Unwrap() error { return e.err }

func isNotLeader(err error) bool { return errors.Is(err, raft.ErrNotLeader) }

// giveUpError returns the error for a read or write that did not succeed in time. sent says whether a leader may have received the
// command, and last is the error of the last attempt, or nil.
func (r *replica) giveUpError(ctx context.Context, sent bool, last error) error {
	var err error
	// If the wait for a leader expired and nothing was sent, report a lost quorum, even if a leader has appeared since the last
	// check.
	if r.Leader() == "" || !sent && ctx.Err() == nil {
		voters := r.voters()
		err = &QuorumError{Reachable: r.countReachable(voters), Voters: len(voters)}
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

// countReachable returns the number of voters that gossip considers alive, including this node. It is used only in messages.
func (r *replica) countReachable(voters []peer.ID) int {
	if r.reachable == nil {
		return 1
	}

	n := 0
	for _, id := range voters {
		if id == r.self || r.reachable(id) {
			n++
		}
	}
	return n
}
