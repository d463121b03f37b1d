package consensus

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// entryGate admits the calls that append to the log: commands, barriers and changes of the members.
//
// Every such call is counted from before Raft sees it until its future has resolved, even if the caller has stopped waiting. While a
// hold is in place, beginEntry admits nothing. So a leader that holds the gate and waits for the count to reach zero knows that only the
// barrier of a new term can still be appended.
type entryGate struct {
	local   *replica
	repeats *repeats

	calls    callCount
	holds    atomic.Int64 // number of leadership transfers that are blocking proposals
	released broadcast    // signals that holds or this node's leadership has changed
}

// errMoving means that nothing may be appended to the log, because leadership is being transferred.
var errMoving = errors.New("the central role is being moved")

// beginEntry registers a call that appends to the log, and waits while a leadership transfer blocks such calls. If it returns nil, the
// caller must pass the call to await, or end it.
func (g *entryGate) beginEntry(ctx context.Context) error {
	for {
		released := g.released.listen()

		// A handover first increments holds and then waits for the calls in progress. The call must therefore be registered before
		// holds is read, or each side could miss the other.
		if !g.calls.beginCall() {
			return ErrClosed
		}
		isLeader := g.local.isLeader()
		if isLeader && g.holds.Load() == 0 {
			return nil
		}

		g.calls.endCall()
		if !isLeader {
			return ErrNotLeader
		}

		select {
		case <-released:
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", errMoving, ctx.Err())
		case <-g.local.life.stop:
			return ErrClosed
		}
	}
}

// await makes a registered call to Raft and waits for its future. If ctx ends first, it returns an *abandonedError.
//
// Raft's futures cannot be canceled, so each is awaited by its own goroutine. That ends the call when the entry is applied, leadership
// is lost or Raft shuts down.
func (g *entryGate) await(ctx context.Context, call func() raft.Future) error {
	answer := make(chan error, 1)
	go func() {
		defer g.calls.endCall()
		g.repeats.beginEntry()
		defer g.repeats.endEntry()
		answer <- call().Error()
	}()

	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return &abandonedError{ctx.Err()}
	}
}

// hold blocks proposals and membership changes until release is called.
func (g *entryGate) hold() (release func()) {
	g.holds.Add(1)
	return func() {
		g.holds.Add(-1)
		g.released.wake()
	}
}
