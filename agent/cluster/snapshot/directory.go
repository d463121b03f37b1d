package snapshot

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/cluster/backup"
	"github.com/ushercluster/usher/agent/library/archive"
	"github.com/ushercluster/usher/fsm/peer"
)

// Scheduled backups and those of usher backup have one layout:
//
//	ID-TIME.usher-snapshot
//	libraries/NAME/ID-TIME/   an archive
//	ID-TIME.incomplete        only if usher backup could not save everything: a line of text for each gap
//
// ID is the short ID of the node that saves on a schedule. For usher backup it is that of the cluster, so that any node continues the
// series.

const gapsSuffix = ".incomplete"

func gapsOf(snapshot string) string { return strings.TrimSuffix(snapshot, suffix) + gapsSuffix }

// Manual is a backup that usher backup is writing.
type Manual struct {
	snapshots series
	at        time.Time
}

// NewManual returns a new backup of a cluster in dir.
func NewManual(dir, clusterID string, now time.Time) Manual {
	m := Manual{series{dir, peer.ID(clusterID).Short() + "-", suffix}, now.Truncate(time.Second)}
	for _, s := range stamped(dir, suffix) {
		// Names have whole seconds, and the previous run may have had another node's clock.
		if ahead := s.at.Sub(m.at); ahead >= 0 && ahead < time.Minute {
			m.at = s.at.Add(time.Second)
		}
	}
	return m
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// Snapshot returns the snapshot's file.
func (m Manual) Snapshot() string { return m.snapshots.path(m.at) }

// Library returns the directory of a library's backup, the one in which it is written, and that of its newest earlier backup, if any.
func (m Manual) Library(name string) (final, unfinished, previous string) {
	backups := m.backupsOf(name)
	if all := stamped(backups.dir, ""); len(all) > 0 {
		previous = all[0].path
	}
	// The unfinished one has the same name in each run, so that the next finds what an interrupted one has left.
	return backups.path(m.at), filepath.Join(backups.dir, backups.prefix+"next"+partSuffix), previous
}

func (m Manual) backupsOf(library string) series {
	return series{filepath.Join(m.snapshots.dir, librariesDir, library), m.snapshots.prefix, ""}
}

// Finish gives a snapshot file its name, which makes the backup count. gaps describes what the backup lacks.
func (m Manual) Finish(file string, gaps []string) error {
	if len(gaps) > 0 {
		if err := durable.WriteFile(gapsOf(m.Snapshot()), []byte(strings.Join(gaps, "\n")+"\n")); err != nil {
			return err
		}
	}
	return durable.Rename(file, m.Snapshot())
}

// Prune deletes the cluster's backups in the directory that are older than the newest keep complete ones.
func (m Manual) Prune(keep int) (err error) {
	libraries, _ := os.ReadDir(filepath.Join(m.snapshots.dir, librariesDir)) // A cluster may have none.
	for _, s := range stamped(m.snapshots.dir, suffix) {
		switch {
		case s.id+"-" != m.snapshots.prefix:
		case keep == 0:
			err = errors.Join(err, os.Remove(s.path), os.RemoveAll(gapsOf(s.path)))
		case !exists(gapsOf(s.path)) && !s.at.After(m.at): // A backup from the future must not displace this one.
			keep--
		}
	}

	for _, l := range libraries {
		dir := m.backupsOf(l.Name()).dir
		for _, b := range stamped(dir, "") {
			if b.id+"-" == m.snapshots.prefix && !exists(m.snapshots.path(b.at)) {
				err = errors.Join(err, os.RemoveAll(b.path))
			}
		}
		_ = os.Remove(dir) // This succeeds only for a removed library whose last backup is gone.
	}
	return err
}

// entry is a file or directory that is named ID-TIME.
type entry struct {
	savedFile
	id string
}

// stamped returns the entries of dir that have the suffix, newest first. A directory that cannot be read has none.
func stamped(dir, suffix string) (out []entry) {
	all, _ := os.ReadDir(dir)
	for _, e := range all {
		name, whole := strings.CutSuffix(e.Name(), suffix)
		id, stamp, _ := strings.Cut(name, "-")
		if at, err := time.Parse(timeFormat, stamp); whole && err == nil {
			out = append(out, entry{savedFile{filepath.Join(dir, e.Name()), at}, id})
		}
	}
	slices.SortStableFunc(out, func(a, b entry) int { return b.at.Compare(a.at) })
	return out
}

// IsScheduledBy reports whether dir has snapshots that a node has saved on its schedule.
func IsScheduledBy(dir string, node peer.ID) bool {
	return slices.ContainsFunc(stamped(dir, suffix), func(e entry) bool { return e.id == node.Short() })
}

// Stored is a backup in a directory.
type Stored struct {
	File   string // the snapshot
	Header backup.Header

	manual  bool
	writers map[string]bool // the IDs under which the directory has backups of the same cluster
}

// List returns the backups in dir, newest first.
func List(dir string) ([]Stored, error) {
	if _, err := os.ReadDir(dir); err != nil {
		return nil, err
	}

	var out []Stored
	writers := map[string]map[string]bool{}
	for _, e := range stamped(dir, suffix) {
		s := Stored{File: e.path}
		s.Header, _ = headerOf(e.path) // Opening a damaged snapshot says what is wrong.

		cluster := s.Header.ClusterID
		if writers[cluster] == nil {
			writers[cluster] = map[string]bool{}
		}
		s.manual, s.writers = e.id == peer.ID(cluster).Short(), writers[cluster]
		s.writers[e.id] = true
		out = append(out, s)
	}
	return out, nil
}

func headerOf(path string) (backup.Header, error) {
	f, err := os.Open(path)
	if err != nil {
		return backup.Header{}, err
	}
	defer f.Close()

	r, err := backup.NewReader(f)
	if err != nil {
		return backup.Header{}, err
	}
	return r.Header(), nil
}

// Lacks returns what usher backup could not save.
func (s Stored) Lacks() (out []string) {
	text, _ := durable.ReadFile(gapsOf(s.File), 1<<20) // Most backups have no such file.
	for line := range strings.Lines(string(text)) {
		out = append(out, "this backup is incomplete: "+strings.TrimSpace(line))
	}
	return out
}

// Library returns the archive that restores a library best, or nil if there is none. That is the first one that was saved with or
// after the snapshot and lacks no file. Otherwise it is the newest, and flaw says why the backup is incomplete.
func (s Stored) Library(name string) (best *archive.Archive, flaw error) {
	dir := filepath.Join(filepath.Dir(s.File), librariesDir, name)
	paths := []string{dir} // A copy in object storage has only the newest archive, in the library's own directory.
	for _, e := range stamped(dir, "") {
		if s.writers[e.id] {
			paths = append(paths, e.path)
		}
	}

	var newest *archive.Archive
	for _, path := range paths {
		a, err := archive.Open(path)
		if err != nil { // Another one may be intact.
			continue
		}
		if newest == nil || a.Revision > newest.Revision {
			newest = a
		}
		isCloser := best == nil || a.Revision < best.Revision
		if a.Revision >= s.Header.Revision && isCloser && a.IsWhole() {
			best = a
		}
	}

	// A node may never have saved a library, and then its older backups are no better.
	if best == nil && (s.manual || len(paths) > 1) {
		flaw = fmt.Errorf("it lacks files of library %s", name)
	}
	return cmp.Or(best, newest), flaw
}
