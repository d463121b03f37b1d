package disk

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"
)

// Names that raft.FileSnapshotStore uses.
const (
	unfinishedSuffix = ".tmp"      // ends the name of a snapshot's directory while the snapshot is being written
	snapshotData     = "state.bin" // the file in a snapshot's directory that holds the state
)

// removeUnfinished removes snapshots that a crash interrupted. Raft never cleans them up, and each can be as large as the state.
func removeUnfinished(dir string) error {
	unfinished, err := filepath.Glob(filepath.Join(dir, "*"+unfinishedSuffix))
	for _, path := range unfinished {
		err = errors.Join(err, os.RemoveAll(path))
	}
	return err
}

// fileSnapshots is a raft.FileSnapshotStore that frees the space of a failed snapshot. Raft keeps the partial file after a write
// error, so a snapshot that does not fit would take the space that the log needs, and the agent would have to exit.
type fileSnapshots struct {
	*raft.FileSnapshotStore
	dir string
}

// Create implements raft.SnapshotStore.
func (f fileSnapshots) Create(
	version raft.SnapshotVersion, index, term uint64, c raft.Configuration, ci uint64, t raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := f.FileSnapshotStore.Create(version, index, term, c, ci, t)
	if err != nil {
		return nil, err
	}
	return fileSink{sink, filepath.Join(f.dir, sink.ID()+unfinishedSuffix)}, nil
}

type fileSink struct {
	raft.SnapshotSink
	unfinished string // the snapshot's directory until Close renames it
}

// Close implements raft.SnapshotSink.
func (s fileSink) Close() error { return s.discardAfter(s.SnapshotSink.Close()) }

// Cancel implements raft.SnapshotSink.
func (s fileSink) Cancel() error { return s.discardAfter(s.SnapshotSink.Cancel()) }

// discardAfter removes what is left of the snapshot if cause is not nil. It truncates the data first, because Raft leaves the
// file open, and an open file keeps its space until the garbage collector closes it.
func (s fileSink) discardAfter(cause error) error {
	if cause == nil {
		return nil
	}
	err := os.Truncate(filepath.Join(s.unfinished, snapshotData), 0)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return errors.Join(cause, err, os.RemoveAll(s.unfinished))
}
