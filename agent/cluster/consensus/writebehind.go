package consensus

import (
	"slices"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
)

// writeBehind lets a leader send commands to its followers while it writes them to its own disk (Ongaro's thesis, 10.2.1).
// hashicorp/raft does one after the other, so that a write waits for two disks in a row:
//
//	there   leader's disk ──► followers' disks ──► committed
//	here    leader's disk ─────┬─► committed
//	        followers' disks ──┘
//
// Raft is told at once that the entries are stored, and counts this server for them. That commits nothing while another voter
// has to agree, and the transport keeps from Raft and from other servers whatever would build on it until the write has ended:
// a follower's answer for those entries, and every answer of this server.
//
// One write is under way at most, and whatever else Raft asks of the log waits for it. The cache above has the entries meanwhile.
type writeBehind struct {
	below *disk.Log
	leads func() bool // this server leads, and is not the only voter
	last  atomic.Pointer[pendingWrite]
}

// pendingWrite is one of entries from first on.
type pendingWrite struct {
	first uint64
	done  chan struct{}
	err   error // to be read after done
}

var _ raft.MonotonicLogStore = (*writeBehind)(nil)

// await returns when all entries that Raft has stored are on the disk. After an error nothing is known of them.
func (w *writeBehind) await() error {
	if p := w.last.Load(); p != nil {
		<-p.done
		return p.err
	}
	return nil
}

// awaitIndex is await for those up to an index.
func (w *writeBehind) awaitIndex(index uint64) error {
	if p := w.last.Load(); p != nil && p.first <= index {
		<-p.done
		return p.err
	}
	return nil
}

// written is an index, or the last one before those that are being written.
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
	// Other entries change who counts, or begin a term.
	if len(ls) == 0 || slices.ContainsFunc(ls, func(l *raft.Log) bool { return l.Type != raft.LogCommand }) || !w.leads() {
		return w.below.StoreLogs(ls)
	}
	p := &pendingWrite{first: ls[0].Index, done: make(chan struct{})}
	w.last.Store(p)
	go func() { // Close awaits it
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

// IsMonotonic implements raft.MonotonicLogStore for the store below.
func (w *writeBehind) IsMonotonic() bool { return w.below.IsMonotonic() }

// leadsOthers reports whether this server leads and cannot commit alone.
func (s *Store) leadsOthers() bool {
	return s.raft.State() == raft.Leader && slices.ContainsFunc(s.raft.GetConfiguration().Configuration().Servers, func(v raft.Server) bool {
		return v.Suffrage == raft.Voter && v.ID != raft.ServerID(s.cfg.Self)
	})
}
