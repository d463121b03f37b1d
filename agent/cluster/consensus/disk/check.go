package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"

	"github.com/hashicorp/raft"
)

// The three parts of raft/ are created in the order wal, snapshots, stable.db, and are never deleted. So if stable.db exists, the
// other two must exist; if it does not, they must be empty. This is checked before Raft is opened.

const (
	stableFile   = "stable.db"
	walDirName   = "wal"
	snapshotsDir = "snapshots"
)

// contents summarizes the files in raft/.
type contents struct {
	dir          string
	stable       stableValues
	log          logFiles
	highestNamed uint64   // the highest index in the name of a snapshot's directory
	snapshot     Position // the end of the newest readable snapshot; zero if there is none
}

// inspect reads all files and changes none.
func inspect(dir string) (contents, error) {
	l := contents{dir: dir}
	var err error
	if l.stable, err = readStable(filepath.Join(dir, stableFile)); err != nil {
		return l, err
	}
	if l.log, err = readLog(filepath.Join(dir, walDirName)); err != nil {
		return l, err
	}
	l.highestNamed, err = namedSnapshots(filepath.Join(dir, snapshotsDir))
	return l, err
}

// namedSnapshots returns the highest index in the names of the snapshot directories (term-index-time). The names show which
// snapshots existed even if their files are gone.
func namedSnapshots(dir string) (highest uint64, err error) {
	all, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	for _, e := range all {
		var term, index, at uint64
		if !e.IsDir() || strings.HasSuffix(e.Name(), unfinishedSuffix) {
			continue
		}
		if n, _ := fmt.Sscanf(e.Name(), "%d-%d-%d", &term, &index, &at); n == 3 {
			highest = max(highest, index)
		}
	}
	return highest, nil
}

// newestReadable returns the position of the newest snapshot with a valid checksum, which is the one that Raft restores.
func newestReadable(snaps raft.SnapshotStore) (Position, error) {
	list, err := snaps.List()
	if err != nil {
		return Position{}, err
	}
	for _, m := range list {
		_, r, err := snaps.Open(m.ID)
		if err != nil {
			continue // the snapshot store has logged the error
		}
		return Position{m.Index, m.Term}, r.Close()
	}
	return Position{}, nil
}

// check returns a *DamageError if the files contradict each other, so that data must have been lost.
func (c contents) check() error {
	stable, wal := filepath.Join(c.dir, stableFile), filepath.Join(c.dir, walDirName)
	snaps := filepath.Join(c.dir, snapshotsDir)
	some := c.log.last > 0 || c.highestNamed > 0
	switch {
	case !c.stable.exists && some:
		return damaged(stable, "is missing: the term and the vote are lost")
	case !c.stable.exists:
		return nil
	case !c.log.exists:
		return damaged(wal, "is missing")
	case c.highestNamed > 0 && c.snapshot.Index == 0:
		return damaged(snaps, "none of the snapshots can be read")
	case c.log.first > c.snapshot.Index+1:
		return damaged(snaps, "the snapshot ends at entry %d and the log begins at %d", c.snapshot.Index, c.log.first)
	}
	reached := max(c.log.last, c.snapshot.Index)
	switch {
	case reached < c.highestNamed:
		return damaged(snaps, "the snapshot of entry %d cannot be read, and the readable data ends at entry %d", c.highestNamed, reached)
	case reached < c.stable.mark.Index:
		return damaged(wal, "ends at entry %d, but this node had entry %d on its disk", reached, c.stable.mark.Index)
	case some && c.stable.term == 0:
		return damaged(stable, "has no term, but there are entries")
	case c.stable.term < c.snapshot.Term:
		return damaged(stable, "says term %d, but there is a snapshot of term %d", c.stable.term, c.snapshot.Term)
	}
	return nil
}

// checkOpened makes the checks that require the log to be open.
func (c contents) checkOpened(logs raft.LogStore) error {
	wal := filepath.Join(c.dir, walDirName)
	last, err := logs.LastIndex()
	if err != nil {
		return err
	}
	if last != c.log.last {
		return damaged(wal, "ends at entry %d when it is read and at %d when it is opened", c.log.last, last)
	}
	if last == 0 {
		return nil
	}
	var e raft.Log
	if err := logs.GetLog(last, &e); err != nil {
		return damaged(wal, "entry %d cannot be read: %v", last, err)
	}
	if e.Term > c.stable.term {
		return damaged(filepath.Join(c.dir, stableFile), "says term %d, but there is an entry of term %d", c.stable.term, e.Term)
	}
	m := c.stable.mark
	// The mark's term can be compared only if it is known and its entry is still in the log.
	if m.Term == 0 || m.Index < c.log.first || m.Index > last {
		return nil
	}
	if err := logs.GetLog(m.Index, &e); err != nil {
		return damaged(wal, "entry %d cannot be read: %v", m.Index, err)
	}
	if e.Term != m.Term {
		return damaged(wal, "is a different log: entry %d has term %d, not %d", m.Index, e.Term, m.Term)
	}
	return nil
}

// DamageError means that the files in raft/ are not as this node left them: a file is missing, truncated or unreadable, or the log
// lacks entries that were durably written. The stores must not be opened, because the node might vote twice in one term or help
// elect a leader that lacks acknowledged writes. Nothing on disk was changed.
type DamageError struct {
	Path string // the damaged file or directory
	What string // what is wrong with it
}

func (e *DamageError) Error() string { return e.Path + ": " + e.What }

func damaged(path, what string, args ...any) *DamageError {
	return &DamageError{Path: path, What: fmt.Sprintf(what, args...)}
}

// panicsAsErrors calls open, which opens a file with a third-party package, and converts a panic or memory fault into an error that
// names the file. Neither is expected, because the files were validated beforehand.
func panicsAsErrors(path string, open func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			err = damaged(path, "cannot be opened: %v", r)
		}
	}()
	return open()
}
