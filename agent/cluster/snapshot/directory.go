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

	"github.com/ushercluster/usher/agent/cluster/backup"
	"github.com/ushercluster/usher/agent/library/archive"
	"github.com/ushercluster/usher/fsm/peer"
)

// Scheduled backups and those of usher backup have one layout:
//
//	ID-TIME.usher-snapshot
//	libraries/NAME/ID-TIME/   an archive
//
// ID is the short ID of the node that saves on a schedule. For usher backup it is that of the cluster, so that any node continues the
// series.

// Manual is a backup that usher backup is writing.
type Manual struct {
	snapshots series
	at        time.Time
}

// NewManual returns a new backup of a cluster in dir.
func NewManual(dir, clusterID string, now time.Time) Manual {
	m := Manual{series{dir, shortID(clusterID) + "-", suffix}, now.Truncate(time.Second)}
	for exists(m.Snapshot()) { // Names have whole seconds.
		m.at = m.at.Add(time.Second)
	}
	return m
}

func shortID(clusterID string) string { return peer.ID(clusterID).Short() }

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// Snapshot returns the snapshot's file. The backup counts as soon as it exists, so it must be the last to get its name.
func (m Manual) Snapshot() string { return m.snapshots.path(m.at) }

// Unfinished returns where the snapshot stays until then.
func (m Manual) Unfinished() string { return m.snapshots.unfinished() }

// unfinished returns a path that is the same for each run, so that the next one finds what an interrupted one has left.
func (s series) unfinished() string {
	return filepath.Join(s.dir, s.prefix+"next"+s.suffix+partSuffix)
}

// Library returns the directory of a library's backup, the one in which it is written, and that of its newest earlier backup, if any.
func (m Manual) Library(name string) (final, unfinished, previous string) {
	backups := m.backupsOf(name)
	if all := stamped(backups.dir, ""); len(all) > 0 {
		previous = all[0].path
	}
	return backups.path(m.at), backups.unfinished(), previous
}

func (m Manual) backupsOf(library string) series {
	return series{filepath.Join(m.snapshots.dir, librariesDir, library), m.snapshots.prefix, ""}
}

// Prune deletes the cluster's backups in the directory, except for the newest keep.
func (m Manual) Prune(keep int) error {
	if err := m.snapshots.prune(keep, m.at); err != nil {
		return err
	}

	var errs []error
	libraries, _ := os.ReadDir(filepath.Join(m.snapshots.dir, librariesDir)) // A cluster may have none.
	for _, l := range libraries {
		for _, b := range stamped(m.backupsOf(l.Name()).dir, "") {
			if b.id+"-" == m.snapshots.prefix && !exists(m.snapshots.path(b.at)) {
				errs = append(errs, os.RemoveAll(b.path))
			}
		}
	}
	return errors.Join(errs...)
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
	Damage error // why the header cannot be read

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
		s.Header, s.Damage = headerOf(e.path)

		cluster := s.Header.ClusterID
		if writers[cluster] == nil {
			writers[cluster] = map[string]bool{}
		}
		s.manual, s.writers = e.id == shortID(cluster), writers[cluster]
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
		if a.Revision >= s.Header.Revision && len(a.Missing) == 0 && (best == nil || a.Revision < best.Revision) {
			best = a
		}
	}

	// A node may never have saved a library, and then its older backups are no better.
	if best == nil && (s.manual || len(paths) > 1) {
		flaw = fmt.Errorf("it lacks files of library %s", name)
	}
	return cmp.Or(best, newest), flaw
}
