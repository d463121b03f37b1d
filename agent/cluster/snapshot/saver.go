package snapshot

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/cluster/backup"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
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
	// OpenFile opens the content of a library file. If it is set before Run, libraries are saved with each snapshot.
	OpenFile func(ctx context.Context, library uint64, id fsm.Content, size int64) (*os.File, error)
	// Unpublished returns the files whose latest changes a backup would lack. It may be nil.
	Unpublished func(ctx context.Context, library uint64) (paths []string, silent []peer.ID)
	// MountFile records the disk that has the directory. If it is set before Run, nothing is saved while that disk is not mounted.
	MountFile string

	source  Source
	confirm func(context.Context) error
	dir     string
	newest  prometheus.Gauge
	failed  prometheus.Counter

	nextFill   time.Time                 // when Run next checks the newest library backups for gaps
	gapNotices []node.Notice             // see fillGaps
	dueSince   atomic.Pointer[time.Time] // when the unfinished backup was first attempted; nil if there is none
	upgrading  chan uint32
	savedLevel atomic.Uint32
}

// NewSaver returns a Saver that writes to dir. confirm checks with a quorum that the local state is current.
func NewSaver(source Source, dir string, confirm func(context.Context) error, registry prometheus.Registerer) *Saver {
	s := &Saver{Node: source.Node, source: source, confirm: confirm, dir: dir, upgrading: make(chan uint32),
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
	// A cluster that is on hold for a restore drill saves nothing, because its backups could be mistaken for the original's if they
	// share a directory.
	if interval == 0 || s.View().Cached() || s.View().Cluster() == nil || fsm.ClusterHold.In(s.View()) {
		s.dueSince.Store(nil)
		s.setNotice(nil)
		s.clearGapNotices()
		return checkEvery
	}
	s.dueSince.CompareAndSwap(nil, new(s.Now()))
	last, err := s.backUp(ctx, interval)
	s.setNotice(err)
	if err != nil && ctx.Err() == nil {
		s.failed.Inc()
		s.Log.Error().Err(err).Str("directory", s.dir).Msg("cannot save a snapshot")
		return min(retryWait, interval)
	}
	s.dueSince.Store(nil)
	return min(max(last.Add(interval).Sub(s.Now()), time.Second), checkEvery)
}

// backUp saves a snapshot if one is due, and then any libraries that the newest snapshot lacks. It returns that snapshot's time.
func (s *Saver) backUp(ctx context.Context, interval time.Duration) (time.Time, error) {
	if err := s.checkMounted(); err != nil {
		return time.Time{}, err
	}
	files, err := s.scheduled().files()
	if err != nil {
		return time.Time{}, err
	}
	v, now := s.View(), s.Now()
	last := newestBefore(files, now)
	if !last.IsZero() {
		s.newest.Set(float64(last.Unix()))
	}
	// Also save at once if the newest snapshot has another recovery key. The replaced key may be lost, and with it every existing
	// snapshot.
	id, known := keyOf(s.scheduled().path(last))
	if !now.Before(last.Add(interval)) || known && id != fsm.RecoveryKeyID(v.Cluster().RecoveryPublic) {
		if v, err = s.save(ctx, s.scheduled(), now); err != nil {
			// Prune although the save failed, so that lowering snapshot.keep frees a full disk.
			return last, errors.Join(err, s.pruneAll(now))
		}
		s.newest.Set(float64(now.Unix()))
		last, err = now, s.scheduled().prune(int(fsm.SnapshotKeep.In(v)), now)
	}
	return last, errors.Join(err, s.saveLibraries(ctx, v, last))
}

// keyOf returns the ID of the recovery key that opens a snapshot, which is empty if an older version saved it. ok is false if the file
// is unreadable.
func keyOf(path string) (id string, ok bool) {
	h, err := headerOf(path)
	return h.RecoveryKeyID, err == nil
}

// pruneAll removes unfinished library backups, and the snapshots and library backups that exceed snapshot.keep.
func (s *Saver) pruneAll(now time.Time) error {
	v := s.View()
	keep := int(fsm.SnapshotKeep.In(v))
	err := s.scheduled().prune(keep, now)
	for _, l := range s.libraries(v) {
		backups := s.backupsOf(l.Name)
		err = errors.Join(err, backups.sweep(), backups.prune(keep, now))
	}
	return err
}

// Overdue returns when the scheduled backup was due, if it is late by more than a quarter of the interval, and otherwise zero. It does
// not use the disk, so it also notices a backup that hangs.
func (s *Saver) Overdue() time.Time {
	if due := s.dueSince.Load(); due != nil && s.Now().Sub(*due) > max(fsm.SnapshotInterval.In(s.View())/4, retryWait) {
		return *due
	}
	return time.Time{}
}

// setNotice shows a failed save in the node's status, or clears that warning if err is nil.
func (s *Saver) setNotice(err error) {
	const about = "snapshots"
	if err == nil {
		s.Notices.Clear(about)
		return
	}
	why := strings.ReplaceAll(hint.ReadOnly(err, s.dir).Error(), "\n", "; ")
	s.Notices.KeepCritical(about, fmt.Sprintf("this node cannot save snapshots to %s: %s", s.dir, why), s.Now())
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

// series is a set of files or directories in dir whose names differ only in their time.
type series struct{ dir, prefix, suffix string }

func (s *Saver) scheduled() series { return series{s.dir, s.prefix(), suffix} }

func (s series) path(at time.Time) string {
	return filepath.Join(s.dir, s.prefix+at.UTC().Format(timeFormat)+s.suffix)
}

// files returns the files, oldest first. It ignores other nodes' files in the same directory.
func (s series) files() ([]savedFile, error) {
	entries, err := os.ReadDir(s.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	var out []savedFile
	for _, e := range entries {
		name, ours := strings.CutPrefix(e.Name(), s.prefix)
		stamp, whole := strings.CutSuffix(name, s.suffix)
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

// Saved lists this node's snapshots.
func (s *Saver) Saved() ([]api.SavedSnapshot, error) {
	files, err := s.scheduled().files()
	upgrades, _ := s.beforeUpgrades().files() // The call above reads the same directory and reports any error.
	files = append(upgrades, files...)
	out := make([]api.SavedSnapshot, 0, len(files))
	for _, f := range files {
		info, err := os.Stat(f.path)
		if err != nil {
			continue // the file was just pruned
		}
		key, _ := keyOf(f.path)
		out = append(out, api.SavedSnapshot{
			Name: filepath.Base(f.path), At: f.at, Size: info.Size(), Libraries: s.librariesAt(f.at), RecoveryKeyID: key,
		})
	}
	return out, err
}

// prefix returns the prefix of this node's file names.
func (s *Saver) prefix() string { return s.Self.Short() + "-" }

// save writes a snapshot and returns its state. The file gets its final name only once it is synced and verified.
func (s *Saver) save(ctx context.Context, to series, at time.Time) (v fsm.View, err error) {
	if err = os.MkdirAll(s.dir, 0o700); err == nil {
		err = to.sweep()
	}
	if err != nil {
		return v, fmt.Errorf("save snapshot: %w", err)
	}
	rctx, cancel := context.WithTimeout(ctx, confirmTime)
	unconfirmed := s.confirm(rctx)
	cancel()
	path := to.path(at)
	err = durable.Replace(path, path+partSuffix, func(f *os.File) (err error) {
		if v, err = s.source.write(f, unconfirmed == nil); err != nil {
			return err
		}
		return verify(f)
	})
	if err != nil {
		return v, fmt.Errorf("save snapshot: %w", err)
	}
	s.Log.Info().Str("file", path).Bool("newest", unconfirmed == nil).Msg("snapshot saved")
	return v, nil
}

// verify checks a snapshot's checksum. Decrypting it would need the recovery key, which no node has.
func verify(f io.ReaderAt) error {
	r, err := backup.NewReader(io.NewSectionReader(f, 0, math.MaxInt64))
	if err != nil {
		return err
	}
	return r.Verify()
}

// sweep removes unfinished files that a crash left.
func (s series) sweep() error {
	return series{s.dir, s.prefix, s.suffix + partSuffix}.prune(0, time.Time{})
}

// prune removes the oldest snapshots until keep remain. Files dated in the future count as the oldest, because their real age is
// unknown.
func (s series) prune(keep int, now time.Time) error {
	files, err := s.files()
	if err != nil {
		return err
	}
	if ahead := slices.IndexFunc(files, func(f savedFile) bool { return f.at.After(now) }); ahead >= 0 {
		files = slices.Concat(files[ahead:], files[:ahead])
	}
	for len(files) > keep {
		if err := os.RemoveAll(files[0].path); err != nil {
			return fmt.Errorf("remove an old snapshot: %w", err)
		}
		files = files[1:]
	}
	return nil
}
