package library

import (
	"fmt"
	"maps"
	"slices"

	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// PastBytes returns how much space deleting all past versions of a library would free on each node. Identical content counts once,
// and not at all if a current version has it.
func PastBytes(v fsm.View, library uint64) (bytes int64) {
	past, current := map[fsm.Content]int64{}, map[fsm.Content]bool{}
	for f := range v.FilesSince(library, 0) {
		all := f.Versions()
		current[all[0].Content] = true
		for _, version := range all[1:] {
			past[version.Content] = version.Size
		}
	}
	for id, size := range past {
		if !current[id] {
			bytes += size
		}
	}
	return bytes
}

// WithCleanAdvice adds to an error about a full disk how much of it the library's past versions use.
func WithCleanAdvice(full error, v fsm.View, library uint64) error {
	row, bytes := v.LibraryByID(library), PastBytes(v, library)
	if row == nil || bytes == 0 {
		return full
	}
	return hint.With(full, fmt.Sprintf("usher library clean %s --older 0s would free up to %d bytes", row.Name, bytes))
}

// dropSpares frees the copies that runs have left for later runs, except those of the files that match the patterns in keep.
func (r *replica) dropSpares(f *folder.Folder, keep []string) {
	if err := f.DropSpares(keep); err != nil {
		r.log.Debug().Err(err).Msg("cannot remove the copies that runs have left")
	}
}

// reclaim implements folder.Config.Reclaim. It covers all libraries, because they usually share a disk.
func (l *Libraries) reclaim() {
	l.mu.Lock()
	all := slices.Collect(maps.Values(l.replicas))
	l.mu.Unlock()
	for _, r := range all {
		if f := r.folder.Load(); f != nil {
			r.dropSpares(f, nil)
		}
	}
}
