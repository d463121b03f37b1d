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

// stateMachine is what Raft applies entries to. It also reports changes of Raft's configuration, and
// how far it is.
type stateMachine struct {
	fsm.Raft
	reconfigured func()
	moved        func() // the state is another one
	applied      *appliedIndex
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
	out := m.Raft.ApplyBatch(entries)
	m.moved()
	m.applied.advance(entries[len(entries)-1].Index)
	return out
}

// appliedIndex is the index of Raft's log up to which everything has been applied to the state.
// raft's AppliedIndex counts what was handed over. Barriers, and the entries that begin a term,
// reach no state machine: whoever waited for a barrier advances it. Its zero value is ready.
type appliedIndex struct {
	index atomic.Uint64
	moved broadcast
	hold  atomic.Pointer[func()] // tests let the state lag behind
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
	for p.index.Load() < index { // nearly never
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

// Restore implements raft.FSM.
func (m stateMachine) Restore(r io.ReadCloser) error {
	disk.Unlimit(r)
	defer m.moved()
	return m.Raft.Restore(r)
}
