package snapshot

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
)

// Every node saves snapshots automatically, so any one surviving disk is enough for a restore. snapshot.interval sets how often,
// and snapshot.keep how many each node keeps. The files are small, and only the recovery key can decrypt them.
const (
	suffix      = ".usher-snapshot"
	timeFormat  = "20060102T150405Z"
	retryWait   = 10 * time.Minute // delay after a failure, capped at snapshot.interval
	firstWait   = time.Minute      // delay after startup, so that a new node has received the state
	confirmTime = 5 * time.Second  // time for a quorum to confirm that the state is current
	partSuffix  = ".part"
)

// Saver saves snapshots to a directory.
type Saver struct {
	*node.Node
	source  Source
	confirm func(context.Context) error
	dir     string
	newest  prometheus.Gauge
	failed  prometheus.Counter
}

// NewSaver returns a Saver that writes to dir. confirm checks with a quorum that the local state is current.
func NewSaver(source Source, dir string, confirm func(context.Context) error, registry prometheus.Registerer) *Saver {
	s := &Saver{Node: source.Node, source: source, confirm: confirm, dir: dir,
		newest: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "usher_agent_snapshot_timestamp_seconds",
			Help: "Time of this node's last automatic snapshot, in Unix seconds; 0 before the first.",
		}),
		failed: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "usher_agent_snapshot_failures_total", Help: "Automatic snapshots that this node failed to save.",
		}),
	}
	registry.MustRegister(s.newest, s.failed)
	return s
}

// Run saves a snapshot whenever one is due, until ctx ends.
func (s *Saver) Run(ctx context.Context) error {
	wait := firstWait
	for {
		t := time.NewTimer(wait)
		select {
		case <-t.C:
		case <-ctx.Done():
			t.Stop()
			return nil
		}
		wait = s.saveIfDue(ctx)
	}
}

// checkEvery is how often a Saver checks whether a snapshot is due, since snapshot.interval may change at any time.
const checkEvery = time.Minute

// saveIfDue saves a snapshot if the last one is older than the interval. It returns when to check again.
func (s *Saver) saveIfDue(ctx context.Context) time.Duration {
	interval := fsm.SnapshotInterval.In(s.View())
	if interval == 0 || s.View().Cached() || s.View().Cluster() == nil {
		return checkEvery
	}
	files, err := s.files()
	if last := newestBefore(files, s.Now()); err == nil && !last.IsZero() {
		s.newest.Set(float64(last.Unix()))
		if left := last.Add(interval).Sub(s.Now()); left > 0 && left <= interval {
			return min(left, checkEvery)
		}
	}
	if err == nil {
		err = s.save(ctx)
	}
	if err == nil {
		err = s.prune(int(fsm.SnapshotKeep.In(s.View())))
	}
	s.setNotice(err)
	if err != nil {
		s.failed.Inc()
		s.Log.Error().Err(err).Str("directory", s.dir).Msg("cannot save a snapshot")
		return min(retryWait, interval)
	}
	return min(interval, checkEvery)
}

// setNotice shows a failed save in the node's status, or clears that warning if err is nil.
func (s *Saver) setNotice(err error) {
	const about = "snapshots"
	if err == nil {
		s.Notices.Clear(about)
		return
	}
	s.Notices.Keep(about, fmt.Sprintf("this node cannot save snapshots to %s: %v", s.dir, err), s.Now())
}

// newestBefore returns the time of the newest file, or the zero time if there is none. It ignores files dated after now, which were
// saved while the clock was ahead.
func newestBefore(files []savedFile, now time.Time) time.Time {
	var at time.Time
	for _, f := range files {
		if !f.at.After(now) {
			at = f.at
		}
	}
	return at
}

// savedFile is a snapshot file that this node saved.
type savedFile struct {
	path string
	at   time.Time
}

// files returns this node's snapshot files, oldest first. It ignores other nodes' files in the same directory.
func (s *Saver) files() ([]savedFile, error) {
	entries, err := os.ReadDir(s.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	var out []savedFile
	for _, e := range entries {
		name, ours := strings.CutPrefix(e.Name(), s.prefix())
		stamp, whole := strings.CutSuffix(name, suffix)
		if !ours || !whole {
			continue
		}
		if at, err := time.Parse(timeFormat, stamp); err == nil {
			out = append(out, savedFile{filepath.Join(s.dir, e.Name()), at})
		}
	}
	slices.SortFunc(out, func(a, b savedFile) int { return a.at.Compare(b.at) })
	return out, nil
}

// Saved lists this node's snapshots, oldest first.
func (s *Saver) Saved() ([]api.SavedSnapshot, error) {
	files, err := s.files()
	out := make([]api.SavedSnapshot, 0, len(files))
	for _, f := range files {
		info, err := os.Stat(f.path)
		if err != nil {
			continue // the file was just pruned
		}
		out = append(out, api.SavedSnapshot{Name: filepath.Base(f.path), At: f.at, Size: info.Size()})
	}
	return out, err
}

// prefix returns the prefix of this node's file names.
func (s *Saver) prefix() string { return s.Self.Short() + "-" }

// save writes a snapshot. The file gets its final name only once it is complete and synced.
func (s *Saver) save(ctx context.Context) error {
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return fmt.Errorf("save snapshot: %w", err)
	}
	if err := s.sweep(); err != nil {
		return fmt.Errorf("save snapshot: %w", err)
	}
	rctx, cancel := context.WithTimeout(ctx, confirmTime)
	unconfirmed := s.confirm(rctx)
	cancel()
	path := filepath.Join(s.dir, s.prefix()+s.Now().UTC().Format(timeFormat)+suffix)
	f, err := os.OpenFile(path+partSuffix, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("save snapshot: %w", err)
	}
	err = s.source.Write(f, unconfirmed == nil)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = durable.Rename(path+partSuffix, path)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("save snapshot: %w", err), os.Remove(path+partSuffix))
	}
	s.newest.Set(float64(s.Now().Unix()))
	s.Log.Info().Str("file", path).Bool("newest", unconfirmed == nil).Msg("snapshot saved")
	return nil
}

// sweep removes unfinished files that a crash left.
func (s *Saver) sweep() error {
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), s.prefix()) && strings.HasSuffix(e.Name(), suffix+partSuffix) {
			if err := os.Remove(filepath.Join(s.dir, e.Name())); err != nil {
				return err
			}
		}
	}
	return nil
}

// prune removes the oldest snapshots until keep remain. Files dated in the future count as the oldest, because their real age is
// unknown.
func (s *Saver) prune(keep int) error {
	files, err := s.files()
	if err != nil {
		return err
	}
	now := s.Now()
	if ahead := slices.IndexFunc(files, func(f savedFile) bool { return f.at.After(now) }); ahead >= 0 {
		files = slices.Concat(files[ahead:], files[:ahead])
	}
	for len(files) > keep {
		if err := durable.Remove(files[0].path); err != nil {
			return fmt.Errorf("remove an old snapshot: %w", err)
		}
		files = files[1:]
	}
	return nil
}
