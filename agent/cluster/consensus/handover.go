package consensus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm/peer"
)

// handover gives up this node's leadership: it transfers it to a chosen voter, or falls silent so that the others hold an election.
//
// A transfer holds the gate, so the chosen node can catch up. If that node never stands, this one stays in charge. The election is an
// ordinary one, so no committed entry is lost.
type handover struct {
	local  *replica
	timing *timing
	gate   *entryGate
	links  *links

	yieldedAt atomic.Pointer[time.Time]
}

const handoverTimeout = time.Second

// Handover transfers leadership to another voter. It blocks new proposals, waits until that voter has our entire log, and asks it
// to start an election. If this node is still leader after an election timeout, it resumes and returns an error.
//
// Raft's own LeadershipTransfer is not used, because it can leave the cluster without a leader for a long time (raft#696).
func (h *handover) Handover(ctx context.Context, to peer.ID) error {
	t, err := h.local.leading(ctx)
	if err != nil {
		return err
	}

	defer h.gate.hold()()
	ctx, cancel := context.WithTimeout(ctx, handoverTimeout+h.timing.ExtraTime())
	defer cancel()

	// Wait for the proposals in flight. Otherwise the log would keep growing while the chosen node catches up.
	if !h.gate.calls.awaitIdle(ctx) {
		return fmt.Errorf("move central role: entries are still in flight: %w", ctx.Err())
	}
	return h.transferTerm(ctx, t, to)
}

// transferTerm transfers leadership to another voter. The caller must have blocked proposals.
func (h *handover) transferTerm(ctx context.Context, t term, to peer.ID) error {
	var end disk.Position
	for {
		end = h.local.logEnd() // read each time, because a new term may not have written its first entry yet
		at, err := h.links.hub.Ask(ctx, to)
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

	if err := h.links.hub.Stand(to, t.number, end.Index); err != nil {
		return fmt.Errorf("move central role: %w", err)
	}

	limit := time.NewTimer(h.timing.electionTimeout())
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

// stepDown transfers leadership to any other voter that is not being removed, preferring reachable ones. It never returns nil: on
// success it returns ErrNotLeader.
func (h *handover) stepDown(ctx context.Context, isRemoved func(peer.ID) bool) error {
	if !h.local.isLeader() {
		return ErrNotLeader
	}

	next := slices.DeleteFunc(h.local.voters(), func(id peer.ID) bool { return id == h.local.self || isRemoved(id) })
	rank := func(id peer.ID) int {
		if h.links.hub.Alive(id) {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(next, func(a, b peer.ID) int { return cmp.Compare(rank(a), rank(b)) })

	failed := ErrNoMajority
	for _, id := range next {
		err := h.Handover(ctx, id)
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
func (h *handover) Yield() bool {
	now := time.Now()
	if at := h.yieldedAt.Load(); at != nil && now.Sub(*at) < yieldPause {
		return false
	}
	h.yieldedAt.Store(&now)
	return true
}

func (h *handover) yielding() bool {
	at := h.yieldedAt.Load()
	return at != nil && time.Since(*at) < yieldElections*h.timing.election+2*h.timing.ExtraTime()
}

// votersByLog returns the other voters that have a pulse connection, longest log first.
func (h *handover) votersByLog() []peer.ID {
	var out []peer.ID
	for _, id := range h.local.voters() {
		if id != h.local.self && h.links.hub.Alive(id) {
			out = append(out, id)
		}
	}

	slices.SortStableFunc(out, func(a, b peer.ID) int {
		x, _ := h.links.hub.Latest(a)
		y, _ := h.links.hub.Latest(b)
		return cmp.Compare(y.LastIndex, x.LastIndex)
	})
	return out
}
