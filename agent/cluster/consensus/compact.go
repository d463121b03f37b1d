package consensus

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// Raft checks every few minutes whether some thousands of entries have accumulated, and then takes a snapshot and truncates the
// log. But an entry may hold 256 KiB, and a busy leader writes many. So the store also counts bytes, and takes a snapshot as soon
// as the log has grown by logBudget or by the size of the last snapshot, whichever is larger. A quarter of that amount stays in the
// log for followers that lag.
const (
	logBudget   = 64 << 20
	trailingMax = 10_240 // the most log entries that are kept behind a snapshot
	trailingMin = 64
	// A failed snapshot is retried at the first append after a delay, which doubles from snapshotRetryFirst up to snapshotRetryMax.
	snapshotRetryFirst, snapshotRetryMax = 100 * time.Millisecond, 30 * time.Second
)

// logGrowth counts what is added to the log between two snapshots.
type logGrowth struct {
	bytes, entries atomic.Int64
	budget         atomic.Int64
	full           chan struct{} // signals that the budget is used up; capacity 1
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
		default: // already signaled
		}
	}
}

// addBack restores the counters after a failed snapshot.
func (g *logGrowth) addBack(bytes, entries int64) {
	g.bytes.Add(bytes)
	g.entries.Add(entries)
}

// trailing returns how many entries to keep in the log after a snapshot so that they take about room bytes, based on the average
// size of recent entries.
func trailing(room, bytes, entries int64) uint64 {
	return uint64(min(max(room*entries/max(bytes, 1), trailingMin), trailingMax))
}

// compact takes a snapshot whenever the log exceeds its budget, until the store closes.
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

// keepTrailing sets how many entries stay in the log after a snapshot.
func (s *Store) keepTrailing(entries uint64) {
	s.reloadRaftConfig(func(rc *raft.ReloadableConfig) { rc.TrailingLogs = entries })
}

// reloadRaftConfig changes the settings that Raft can reload at run time.
func (s *Store) reloadRaftConfig(change func(*raft.ReloadableConfig)) {
	s.config.Lock()
	defer s.config.Unlock()
	rc := s.raft.ReloadableConfig()
	change(&rc)
	if err := s.raft.ReloadConfig(rc); err != nil {
		s.log.Error().Err(err).Msg("raft rejected the new settings") // a bug, because our values are always valid
	}
}

// newestSnapshot returns the metadata of the newest snapshot, or the zero value if there is none.
func (s *Store) newestSnapshot() raft.SnapshotMeta {
	list, err := s.cfg.Stores.Snapshots.List()
	if err != nil || len(list) == 0 {
		return raft.SnapshotMeta{}
	}
	return *list[0]
}

// Snapshot makes Raft write a snapshot and truncate its log now.
func (s *Store) Snapshot() error {
	err := s.raft.Snapshot().Error()
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return nil
	}
	return err
}
