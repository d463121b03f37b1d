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

// compactor takes a snapshot whenever the log exceeds its budget.
type compactor struct {
	local  *replica
	budget int64 // see Config.LogBudget
	growth *logGrowth
}

func newCompactor(local *replica, budget int64) *compactor {
	c := &compactor{local: local, budget: budget}
	c.growth = newLogGrowth(c.nextBudget())
	return c
}

// nextBudget returns by how many bytes the log may grow after the newest snapshot.
func (c *compactor) nextBudget() int64 {
	list, err := c.local.stores.Snapshots.List()
	if err != nil || len(list) == 0 {
		return c.budget
	}
	return max(c.budget, list[0].Size)
}

// run compacts the log until the store closes.
func (c *compactor) run() {
	again := snapshotRetryFirst
	for {
		select {
		case <-c.growth.full:
		case <-c.local.life.stop:
			return
		}

		bytes, entries := c.growth.bytes.Swap(0), c.growth.entries.Swap(0)
		c.keepTrailing(trailing(c.growth.budget.Load()/4, bytes, entries))
		err := c.local.raft.Snapshot().Error()
		c.keepTrailing(trailingMax)

		switch {
		case err == nil:
			again = snapshotRetryFirst
			c.local.log.Debug().Int64("bytes", bytes).Int64("entries", entries).Msg("log compacted")
		case errors.Is(err, raft.ErrRaftShutdown), errors.Is(err, raft.ErrNothingNewToSnapshot):
		default:
			c.local.log.Warn().Err(err).Dur("again_in", again).Msg("snapshot failed; the log grows until the next one")
			pause(c.local.life.ctx, again)
			again = min(2*again, snapshotRetryMax)
			c.growth.addBack(bytes, entries)
		}
		c.growth.budget.Store(c.nextBudget())
	}
}

// keepTrailing sets how many entries stay in the log after a snapshot.
func (c *compactor) keepTrailing(entries uint64) {
	c.local.reloadRaftConfig(func(rc *raft.ReloadableConfig) { rc.TrailingLogs = entries })
}
