package fault

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/lab/history"
	"github.com/ushercluster/usher/scripts/lab/world"
)

// snapshotTransfer stops a follower until the other nodes have compacted the entries that it lacks, so that it needs a snapshot.
type snapshotTransfer struct {
	Env
	last  uint64 // index of the victim's last log entry
	began time.Time
}

const (
	bigWriters = 24
	bigWithin  = 3 * time.Minute
	// reconnectTime is a pause before the writers saturate the machine. It lets the victim's WebSocket users reconnect within the time
	// limit that the checks apply.
	reconnectTime = 2 * time.Second
)

func (f *snapshotTransfer) Healthy(ctx context.Context) error { return running(ctx, f.World.Nodes...) }

func (f *snapshotTransfer) Inject(ctx context.Context) error {
	f.Lost(f.Victim, history.LossRestarted)
	s, err := f.Victim.Client.Status(ctx, api.Stale())
	if err != nil {
		return err
	}
	if err := f.Victim.Stop(ctx); err != nil {
		return err
	}
	f.last, f.began = s.Raft.LastIndex, time.Now()
	_ = cadence.Sleep(ctx, reconnectTime)
	bounded, cancel := context.WithTimeout(ctx, bigWithin)
	defer cancel()
	var wg sync.WaitGroup
	for i := range bigWriters {
		wg.Go(func() { f.write(bounded, i, cancel) })
	}
	wg.Wait()
	return ctx.Err()
}

// bulkySettings hold the long values that fill the log. They limit nobody's access, so the
// API does not spend time on comparing who is admitted before and after each write.
var bulkySettings = []string{"session.idle_timeout_by_document", "session.max_life_by_document", "door.access_log_redact"}

// write fills the log until every other node has a snapshot that is far beyond the victim's log.
func (f *snapshotTransfer) write(ctx context.Context, i int, enough context.CancelFunc) {
	others := f.others()
	for n := 0; ctx.Err() == nil; n++ {
		client := others[(i+n)%len(others)].Client
		_, _ = client.ImportSettings(ctx, api.Settings{Settings: map[string]string{
			bulkySettings[0]: longList(i, n, "=1h"), bulkySettings[1]: longList(i, n, "=24h"), bulkySettings[2]: longList(i, n, ""),
		}}) // the next write makes up for one that is refused or lost
		if n%20 == 0 && f.Verify(ctx) == nil {
			enough()
		}
	}
}

// longList returns a list of almost 2 KiB that differs for each writer and each write. Its names
// match no document and no query parameter, so the settings have no effect.
func longList(writer, n int, suffix string) string {
	var out []string
	for k := range 30 {
		out = append(out, fmt.Sprintf("laboratory_%020d_%020d_%05d%s", writer, n, k, suffix))
	}
	return strings.Join(out, ",")
}

// Verify checks that every other node has taken a snapshot since the victim stopped, so far ahead that its retained log no longer
// reaches back to the victim's.
func (f *snapshotTransfer) Verify(context.Context) error {
	for _, o := range f.others() {
		index, at, err := newest(o)
		if err != nil {
			return err
		}
		if index <= f.last+mostTrailing || at.Before(f.began) {
			return fmt.Errorf("the newest snapshot of %s ends at %d, and %s has %d entries", o.Name, index, f.Victim.Name, f.last)
		}
	}
	return nil
}

// mostTrailing exceeds the number of this fault's entries that fit in a lab build's log budget. A snapshot this far ahead is at
// least the second one, so the retained log is too short for the victim to catch up from.
const mostTrailing = 2500

// newest returns the last index and the creation time of a node's newest snapshot. Snapshot directories are named
// TERM-INDEX-MILLISECONDS.
func newest(n *world.Node) (uint64, time.Time, error) {
	entries, err := os.ReadDir(filepath.Join(n.Data(), "raft", "snapshots"))
	if err != nil {
		return 0, time.Time{}, fmt.Errorf("list the snapshots of %s: %w", n.Name, err)
	}
	var index uint64
	var at time.Time
	for _, e := range entries {
		parts := strings.Split(e.Name(), "-")
		if len(parts) != 3 {
			continue // not a snapshot's directory
		}
		i, err1 := strconv.ParseUint(parts[1], 10, 64)
		ms, err2 := strconv.ParseInt(parts[2], 10, 64)
		if err1 == nil && err2 == nil && i > index {
			index, at = i, time.UnixMilli(ms)
		}
	}
	return index, at, nil
}

// Heal starts the victim, waits until it has received a snapshot from the others, and resets the bulky settings.
func (f *snapshotTransfer) Heal(ctx context.Context) error {
	if err := startAll(f.Victim); err != nil || f.last == 0 {
		return err
	}
	err := cluster.Until(ctx, time.Minute, "the follower has a snapshot of the others", func(context.Context) error {
		index, at, err := newest(f.Victim)
		if err == nil && (index <= f.last || at.Before(f.began)) {
			err = errors.New("it has none")
		}
		return err
	})
	return errors.Join(err, cluster.Until(ctx, 20*time.Second, "the settings are as before", func(ctx context.Context) error {
		for _, key := range bulkySettings {
			ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
			_, err := f.others()[0].Client.UnsetSetting(ctx, key)
			cancel()
			if err != nil {
				return err
			}
		}
		return nil
	}))
}

// snapshotCut cuts a follower off while it is receiving a snapshot.
type snapshotCut struct {
	snapshotTransfer
	link *cut
}

func newSnapshotCut(e Env) Fault {
	return &snapshotCut{snapshotTransfer: snapshotTransfer{Env: e}, link: newCut(e, both)}
}

// Setting rateKey to its minimum, slowRate, makes the transfer slow enough to interrupt.
const (
	rateKey  = "raft.snapshot_rate"
	slowRate = "64KiB"
)

func (f *snapshotCut) Healthy(ctx context.Context) error {
	return errors.Join(f.snapshotTransfer.Healthy(ctx), f.link.Healthy(ctx))
}

func (f *snapshotCut) Inject(ctx context.Context) error {
	if err := f.snapshotTransfer.Inject(ctx); err != nil {
		return err
	}
	if err := f.snapshotTransfer.Verify(ctx); err != nil {
		return err
	}
	if err := f.set(ctx, func(ctx context.Context) error {
		_, err := f.others()[0].Client.SetSetting(ctx, rateKey, slowRate)
		return err
	}); err != nil {
		return err
	}
	if err := startAll(f.Victim); err != nil {
		return err
	}
	bounded, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for !f.arriving() {
		if cadence.Sleep(bounded, 10*time.Millisecond) != nil {
			return errors.New("no snapshot was sent to the follower, or the transfer was too fast to observe")
		}
	}
	return f.link.Inject(ctx)
}

// set calls change, which modifies a setting, until it succeeds or 20 seconds have passed. An attempt can fail during an election.
func (f *snapshotCut) set(ctx context.Context, change func(ctx context.Context) error) error {
	return cluster.Until(ctx, 20*time.Second, rateKey+" is changed", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		return change(ctx)
	})
}

// arriving reports whether the victim is writing a snapshot that it cannot have made itself.
func (f *snapshotCut) arriving() bool {
	entries, _ := os.ReadDir(filepath.Join(f.Victim.Data(), "raft", "snapshots"))
	for _, e := range entries {
		parts := strings.Split(e.Name(), "-")
		if len(parts) != 3 || !strings.HasSuffix(parts[2], ".tmp") {
			continue
		}
		if index, err := strconv.ParseUint(parts[1], 10, 64); err == nil && index > f.last {
			return true
		}
	}
	return false
}

// Verify checks that the link was cut before the snapshot arrived. It then waits for the fault's length, which counts from the cut
// and excludes the long preparation.
func (f *snapshotCut) Verify(ctx context.Context) error {
	if err := f.link.Verify(ctx); err != nil {
		return err
	}
	index, _, err := newest(f.Victim)
	if err != nil {
		return err
	}
	if index > f.last {
		return errors.New("the snapshot arrived before the link was cut")
	}
	_ = cadence.Sleep(ctx, f.Use.Length)
	return ctx.Err()
}

func (f *snapshotCut) Heal(ctx context.Context) error {
	err := errors.Join(f.link.Heal(ctx), f.set(ctx, func(ctx context.Context) error {
		_, err := f.others()[0].Client.UnsetSetting(ctx, rateKey)
		return err
	}))
	return errors.Join(err, f.snapshotTransfer.Heal(ctx))
}
