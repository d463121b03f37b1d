package disk

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
)

// Time limits of the disk watchdog. A leader whose disk hangs keeps its followers waiting (raft#503). After diskSlow it stops
// sending heartbeats, so that another leader is elected, and after diskHung its process exits. The exit cuts every connection of the door,
// which needs no disk, so diskHung must outlast a failover of shared storage, which stalls all nodes at once.
const (
	diskSlow = time.Second
	diskHung = 2 * time.Minute
)

// Log wraps a log store with a watchdog. It warns about slow writes, and stops the process if a write hangs or any operation fails.
// Writes are never retried, because the disk's contents are unknown after a failed fsync.
type Log struct {
	raft.LogStore
	stores  *Stores
	written func([]*raft.Log) // called with the entries of each successful write
	log     zerolog.Logger
	fatal   func(error)
	end     atomic.Pointer[Position]  // the end of the log; nil if unknown
	began   atomic.Pointer[time.Time] // start of the append in progress; nil if there is none
}

var _ raft.MonotonicLogStore = (*Log)(nil)

// NewLog wraps the log of s. It calls written with all entries once they are durable, and fatal with any error after which the
// process must exit.
func NewLog(s *Stores, written func([]*raft.Log), log zerolog.Logger, fatal func(error)) *Log {
	return &Log{LogStore: s.Logs, stores: s, written: written, log: log, fatal: fatal}
}

// EndsAt reports whether at is known to be the log's last entry.
func (w *Log) EndsAt(at Position) bool {
	end := w.end.Load()
	return end != nil && *end == at
}

// Last returns the position of the log's last entry, or of the snapshot if that is later. known is the last index according to Raft, or
// 0. If the cached position is lower than known, Last reads the position from disk.
func (w *Log) Last(known uint64) (Position, error) {
	before := w.end.Load()
	if before != nil && before.Index >= known {
		return *before, nil
	}
	end, err := w.stores.LogEnd() // needed after startup or after installing a snapshot
	if err != nil {
		return Position{}, err
	}
	w.end.CompareAndSwap(before, &end) // do not overwrite the result of a concurrent append or truncation
	return end, nil
}

// IsMonotonic implements raft.MonotonicLogStore by delegating to the underlying store.
func (w *Log) IsMonotonic() bool {
	m, ok := w.LogStore.(raft.MonotonicLogStore)
	return ok && m.IsMonotonic()
}

// StoreLog implements raft.LogStore.
func (w *Log) StoreLog(l *raft.Log) error { return w.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (w *Log) StoreLogs(ls []*raft.Log) error {
	now := time.Now()
	w.began.Store(&now)
	err := w.guard("write raft log", func() error {
		if w.stores.Delay != nil {
			w.stores.Delay()
		}
		return w.LogStore.StoreLogs(ls)
	})
	w.began.Store(nil)
	if err == nil && len(ls) > 0 {
		last := ls[len(ls)-1]
		w.end.Store(&Position{last.Index, last.Term})
		w.stores.marker.appended(last.Index)
		w.written(ls)
	}
	return err
}

// Hangs reports whether an append has been blocked for so long that this node should not be leader. Raft would not notice, because
// heartbeats do not touch the disk.
func (w *Log) Hangs() bool {
	began := w.began.Load()
	return began != nil && time.Since(*began) > diskSlow
}

// DeleteRange implements raft.LogStore.
func (w *Log) DeleteRange(from, to uint64) error {
	if end := w.end.Load(); end != nil && to >= end.Index {
		w.end.Store(nil)
	}
	return w.guard("truncate raft log", func() error {
		return w.stores.marker.truncate(from, to, func() error { return w.LogStore.DeleteRange(from, to) })
	})
}

// GetLog implements raft.LogStore. A missing entry is not a fatal error.
func (w *Log) GetLog(i uint64, l *raft.Log) error {
	err := w.LogStore.GetLog(i, l)
	if err != nil && !errors.Is(err, raft.ErrLogNotFound) {
		w.fatal(fmt.Errorf("read raft log entry %d: %w", i, err))
	}
	return err
}

// Has reports whether an entry is in the log.
func (w *Log) Has(index, term uint64) bool {
	var l raft.Log
	return w.GetLog(index, &l) == nil && l.Term == term
}

// guard runs a disk operation, and calls fatal if it fails or hangs.
func (w *Log) guard(what string, f func() error) error {
	began := time.Now()
	c := w.startCountdown(what)
	err := f()
	c.stop()
	if err != nil {
		w.fatal(fmt.Errorf("%s: %w", what, err))
		return err
	}
	if took := time.Since(began); took > diskSlow {
		w.log.Warn().Str("operation", what).Dur(logs.Duration, took).Msg("the disk answered late")
	}
	return nil
}

// countdown times an operation in steps of diskSlow. A long pause of the whole process, as on a suspended machine, then counts as
// only one step.
type countdown struct {
	w    *Log
	what string

	mu   sync.Mutex
	t    *time.Timer
	left int
	over bool
}

func (w *Log) startCountdown(what string) *countdown {
	c := &countdown{w: w, what: what, left: int(diskHung / diskSlow)}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.t = time.AfterFunc(diskSlow, c.step)
	return c
}

func (c *countdown) step() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.over {
		return
	}
	if c.left--; c.left == 0 {
		c.w.fatal(fmt.Errorf("%s: the disk did not answer for %s", c.what, diskHung))
		return
	}
	// Warn only once for each operation, when it has taken diskSlow.
	if c.left == int(diskHung/diskSlow)-1 {
		c.w.log.Warn().Str("operation", c.what).Msg("the disk is slow")
	}
	c.t.Reset(diskSlow)
}

func (c *countdown) stop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.over = true
	c.t.Stop()
}

// stable wraps the stable store (term and vote) and treats write errors as fatal.
type stable struct {
	raft.StableStore
	fatal func(error)
}

// GuardStable wraps s so that fatal is called when a write fails. The process must then exit.
func GuardStable(s raft.StableStore, fatal func(error)) raft.StableStore { return &stable{s, fatal} }

func (s *stable) Set(k, v []byte) error              { return s.check(s.StableStore.Set(k, v)) }
func (s *stable) SetUint64(k []byte, v uint64) error { return s.check(s.StableStore.SetUint64(k, v)) }

func (s *stable) check(err error) error {
	if err != nil {
		s.fatal(fmt.Errorf("write raft stable store: %w", err))
	}
	return err
}
