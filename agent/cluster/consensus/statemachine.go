package consensus

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm"
)

// stateMachine wraps the FSM for Raft. It also reports configuration changes and tracks the applied index.
type stateMachine struct {
	fsm.Raft
	reconfigured func()
	moved        func() // called after the state has changed
	applied      *appliedIndex
	committed    func(disk.Position)
}

// ApplyBatch implements raft.BatchingFSM.
func (m stateMachine) ApplyBatch(entries []*raft.Log) []any {
	for _, e := range entries {
		if e.Type == raft.LogConfiguration {
			m.reconfigured()
		}
	}
	if hold := m.applied.hold.Load(); hold != nil {
		(*hold)()
	}

	last := entries[len(entries)-1]
	m.committed(disk.Position{Index: last.Index, Term: last.Term})
	out := m.Raft.ApplyBatch(entries)
	m.moved()
	m.applied.advance(last.Index)
	return out
}

// Restore implements raft.FSM.
func (m stateMachine) Restore(r io.ReadCloser) error {
	disk.Unlimit(r)
	defer m.moved()
	return m.Raft.Restore(r)
}

// appliedIndex is the log index up to which all entries have been applied to the state. Raft's AppliedIndex is not enough, because
// it includes entries that are only queued for the FSM. Barriers and a term's initial no-op never reach the FSM, so the code that
// waits for a barrier advances the index. The zero value is ready to use.
type appliedIndex struct {
	index atomic.Uint64
	moved broadcast
	hold  atomic.Pointer[func()] // lets tests delay the state machine
}

func (p *appliedIndex) advance(index uint64) {
	for old := p.index.Load(); index > old; old = p.index.Load() {
		if p.index.CompareAndSwap(old, index) {
			p.moved.wake()
			return
		}
	}
}

// wait returns when everything up to an index has been applied.
func (p *appliedIndex) wait(ctx context.Context, index uint64) error {
	for p.index.Load() < index { // the index has usually been applied already
		moved := p.moved.listen()
		if p.index.Load() >= index {
			return nil
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return fmt.Errorf("wait until entry %d is applied: %w", index, ctx.Err())
		}
	}
	return nil
}
