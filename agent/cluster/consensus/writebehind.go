package consensus

import (
	"slices"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
)

// writeBehind lets a leader send commands to its followers while it writes them to its own disk (Ongaro's thesis, 10.2.1).
// hashicorp/raft does these steps in sequence, so each write would wait for two disks in a row:
//
//	without   leader's disk ──► followers' disks ──► committed
//	with      leader's disk ─────┬─► committed
//	          followers' disks ──┘
//
// StoreLogs returns immediately, so Raft counts this node as having stored the entries. That alone commits nothing as long as
// another voter has to agree. Until the write has finished, the transport withholds everything that would rely on it: followers'
// acknowledgments of those entries, and all of this node's responses to other nodes.
//
// At most one write is in progress, and other log operations wait for it. In the meantime, the log cache serves the entries.
type writeBehind struct {
	below *disk.Log
	leads func() bool // this node is the leader and is not the only voter
	last  atomic.Pointer[pendingWrite]
}

// pendingWrite is a background write of the entries starting at index first.
type pendingWrite struct {
	first uint64
	done  chan struct{}
	err   error // valid once done is closed
}

var _ raft.MonotonicLogStore = (*writeBehind)(nil)

// await blocks until all entries that Raft has stored are on disk. After an error, their state is unknown.
func (w *writeBehind) await() error {
	if p := w.last.Load(); p != nil {
		<-p.done
		return p.err
	}
	return nil
}

// awaitIndex is like await, but only for the entries up to index.
func (w *writeBehind) awaitIndex(index uint64) error {
	if p := w.last.Load(); p != nil && p.first <= index {
		<-p.done
		return p.err
	}
	return nil
}

// written returns index, capped at the last entry before the write in progress.
func (w *writeBehind) written(index uint64) uint64 {
	p := w.last.Load()
	if p == nil {
		return index
	}
	select {
	case <-p.done:
		return index
	default:
		return min(index, p.first-1)
	}
}

// StoreLogs implements raft.LogStore. Raft calls it from one goroutine.
func (w *writeBehind) StoreLogs(ls []*raft.Log) error {
	if err := w.await(); err != nil {
		return err
	}
	// Only a leader's commands are written in the background. Other entry types change the set of voters or begin a term, so they are
	// written synchronously.
	if len(ls) == 0 || slices.ContainsFunc(ls, func(l *raft.Log) bool { return l.Type != raft.LogCommand }) || !w.leads() {
		return w.below.StoreLogs(ls)
	}
	p := &pendingWrite{first: ls[0].Index, done: make(chan struct{})}
	w.last.Store(p)
	go func() { // Store.Close waits for this goroutine
		defer close(p.done)
		p.err = w.below.StoreLogs(ls)
	}()
	return nil
}

// StoreLog implements raft.LogStore.
func (w *writeBehind) StoreLog(l *raft.Log) error { return w.StoreLogs([]*raft.Log{l}) }

// GetLog implements raft.LogStore.
func (w *writeBehind) GetLog(index uint64, l *raft.Log) error {
	if err := w.awaitIndex(index); err != nil {
		return err
	}
	return w.below.GetLog(index, l)
}

// DeleteRange implements raft.LogStore.
func (w *writeBehind) DeleteRange(from, to uint64) error {
	if err := w.await(); err != nil {
		return err
	}
	return w.below.DeleteRange(from, to)
}

// FirstIndex implements raft.LogStore.
func (w *writeBehind) FirstIndex() (uint64, error) {
	if err := w.await(); err != nil {
		return 0, err
	}
	return w.below.FirstIndex()
}

// LastIndex implements raft.LogStore.
func (w *writeBehind) LastIndex() (uint64, error) {
	if err := w.await(); err != nil {
		return 0, err
	}
	return w.below.LastIndex()
}

// IsMonotonic implements raft.MonotonicLogStore by delegating to the underlying store.
func (w *writeBehind) IsMonotonic() bool { return w.below.IsMonotonic() }
