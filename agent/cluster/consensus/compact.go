package consensus

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// Raft takes a snapshot, and drops the log before it, when some thousands of entries have
// come since the last one; it looks every few minutes. But an entry may hold 256 KiB, and
// a busy leader writes many of them. So bytes are counted as well: after logBudget of
// them, or as many as the last snapshot has if that is more, there is a snapshot at once.
// A quarter of that stays in the log before it, for followers that are behind.
const (
	logBudget   = 64 << 20
	trailingMax = 10_240 // entries
	trailingMin = 64
	// A failed snapshot is tried again with an entry that comes this much later, twice as much each
	// time, up to the second.
	snapshotRetryFirst, snapshotRetryMax = 100 * time.Millisecond, 30 * time.Second
)

// logGrowth counts what is added to the log between two snapshots.
type logGrowth struct {
	bytes, entries atomic.Int64
	budget         atomic.Int64
	full           chan struct{} // has room for the one signal
}

func newLogGrowth(budget int64) *logGrowth {
	g := &logGrowth{full: make(chan struct{}, 1)}
	g.budget.Store(budget)
	return g
}

// add counts entries that were written.
func (g *logGrowth) add(ls []*raft.Log) {
	n := 0
	for _, l := range ls {
		n += len(l.Data)
	}
	g.entries.Add(int64(len(ls)))
	if g.bytes.Add(int64(n)) >= g.budget.Load() {
		select {
		case g.full <- struct{}{}:
		default: // signalled already
		}
	}
}

// addBack counts again what a failed snapshot did not compact.
func (g *logGrowth) addBack(bytes, entries int64) {
	g.bytes.Add(bytes)
	g.entries.Add(entries)
}

// trailing is how many entries stay before a snapshot: room bytes of them, as entries
// were lately.
func trailing(room, bytes, entries int64) uint64 {
	return uint64(min(max(room*entries/max(bytes, 1), trailingMin), trailingMax))
}

// compact takes snapshots until the store closes.
func (s *Store) compact() {
	again := snapshotRetryFirst
	for {
		select {
		case <-s.growth.full:
		case <-s.stop:
			return
		}
		bytes, entries := s.growth.bytes.Swap(0), s.growth.entries.Swap(0)
		s.keepTrailing(trailing(s.growth.budget.Load()/4, bytes, entries))
		err := s.raft.Snapshot().Error()
		s.keepTrailing(trailingMax)
		switch {
		case err == nil:
			again = snapshotRetryFirst
			s.log.Debug().Int64("bytes", bytes).Int64("entries", entries).Msg("log compacted")
		case errors.Is(err, raft.ErrRaftShutdown), errors.Is(err, raft.ErrNothingNewToSnapshot):
		default:
			s.log.Warn().Err(err).Dur("again_in", again).Msg("snapshot failed; the log grows until the next one")
			pause(s.life, again)
			again = min(2*again, snapshotRetryMax)
			s.growth.addBack(bytes, entries)
		}
		s.growth.budget.Store(max(s.cfg.LogBudget, s.newestSnapshot().Size))
	}
}

// keepTrailing says how many entries before a snapshot stay.
func (s *Store) keepTrailing(entries uint64) {
	s.reloadRaftConfig(func(rc *raft.ReloadableConfig) { rc.TrailingLogs = entries })
}

// reloadRaftConfig changes what Raft lets change while it runs.
func (s *Store) reloadRaftConfig(change func(*raft.ReloadableConfig)) {
	s.config.Lock()
	defer s.config.Unlock()
	rc := s.raft.ReloadableConfig()
	change(&rc)
	if err := s.raft.ReloadConfig(rc); err != nil {
		s.log.Error().Err(err).Msg("raft takes no new settings") // a defect: ours are in bounds
	}
}

// newestSnapshot is what is said of the newest one; zero when there is none.
func (s *Store) newestSnapshot() raft.SnapshotMeta {
	list, err := s.cfg.Stores.Snapshots.List()
	if err != nil || len(list) == 0 {
		return raft.SnapshotMeta{}
	}
	return *list[0]
}

// Snapshot makes Raft write a snapshot and give its log back now.
func (s *Store) Snapshot() error {
	err := s.raft.Snapshot().Error()
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return nil
	}
	return err
}
