package library

import (
	"fmt"
	"maps"
	"math"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// An importer deletes what it has booked. If those deletions waited for an operator, the next run would book the files again on another
// node. So all deletions during such a run are exempt from confirmation, even those of users, and a mass deletion is reported instead.

// exemption lasts from the start of a run until its deletions are published. It is guarded by replica.mu.
type exemption struct {
	folder.Attempt
	f *folder.Folder // a folder that was replaced or rebuilt meanwhile is another one, whose deletions are not exempt

	ended     time.Time // zero while the run works
	recovered bool      // the run was interrupted, and only its record is left
	closed    bool      // a whole scan has found all of the run's deletions
}

// exempt begins the exemption of a run. The folder must just have been scanned, so that the earlier deletions are known.
func (w *watchedFolder) exempt(cfg RunConfig) {
	r := w.r
	record := folder.Attempt{Fence: cfg.Fence, Task: cfg.Task, Direct: cfg.SaysDirect}
	if !cfg.Direct {
		record.Only = w.writes
	}

	r.mu.Lock()
	record.Waiting = slices.Sorted(slices.Values(r.changes.lost))
	r.mu.Unlock()
	r.storeAttempt(w.f, record)

	// From here on, only the watcher writes the record.
	r.mu.Lock()
	defer r.mu.Unlock()
	w.exemption = &exemption{Attempt: record, f: w.f}
	r.changes.exemptions = append(r.changes.exemptions, w.exemption)
}

// storeAttempt stores the record of a run. The run goes on without it, because its deletions may be what frees a full disk.
func (r *replica) storeAttempt(f *folder.Folder, record folder.Attempt) {
	if err := f.BeginAttempt(record); err != nil {
		r.log.Warn().Err(err).Str("task", record.Task).Msg("cannot record a run; after a crash, its deletions may need confirmation")
	}
}

// updateExemptions applies the exemptions to the changes of a scan, and ends those that are over. whole is as in markRuns.
func (w *watcher) updateExemptions(whole time.Time) {
	for _, e := range w.markExempt(whole) {
		w.endExemption(e)
	}
	for _, record := range w.markOverlaps() {
		w.r.storeAttempt(w.f, record)
	}
}

// markOverlaps updates Attempt.Beside, and returns the records that have changed. No other run is blamed for the deletions that are
// published during a run that says it is direct, because restoring them would make an importer book its files again.
func (w *watcher) markOverlaps() (changed []folder.Attempt) {
	w.r.mu.Lock()
	defer w.r.mu.Unlock()

	for _, e := range w.r.changes.exemptions {
		if e.Direct {
			continue
		}

		beside := map[uint64]uint64{}
		for fence, last := range e.Beside {
			beside[fence] = min(last, w.r.libs.cfg.Node.View().Revision())
		}
		for _, other := range w.r.changes.exemptions {
			if other.Direct {
				beside[other.Fence] = math.MaxUint64
			}
		}

		if !maps.Equal(beside, e.Beside) {
			e.Beside = beside
			changed = append(changed, e.Attempt)
		}
	}
	return changed
}

// recoverExemptions continues the exemptions that are recorded in the folder, and drops those of other folders.
func (w *watcher) recoverExemptions() {
	r := w.r
	records, err := w.f.Attempts()
	if err != nil {
		r.log.Warn().Err(err).Msg("cannot read the record of an interrupted run; its deletions may need confirmation")
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	all := slices.DeleteFunc(r.changes.exemptions, func(e *exemption) bool { return e.f != w.f })
	for _, record := range records {
		if !slices.ContainsFunc(all, func(e *exemption) bool { return e.Fence == record.Fence }) {
			all = append(all, &exemption{Attempt: record, f: w.f, recovered: true})
		}
	}
	r.changes.exemptions = all
}

// markExempt marks the deletions that are exempt, and removes and returns the exemptions that are over. whole is as in markRuns.
func (w *watcher) markExempt(whole time.Time) (over []*exemption) {
	r := w.r
	r.mu.Lock()
	defer r.mu.Unlock()

	r.changes.exemptions = slices.DeleteFunc(r.changes.exemptions, func(e *exemption) bool {
		isOpen := !e.closed && e.f == w.f
		isPending := false
		for path, s := range w.seen {
			_, wasWaiting := slices.BinarySearch(e.Waiting, path)
			isNewDeletion := s.Gone && !wasWaiting && s.exempt == nil
			isCovered := len(e.Only) == 0 || matchesAny(e.Only, path)
			if isOpen && isCovered && isNewDeletion {
				s.exempt = e
			}
			if isOpen && wasWaiting && r.changes.gone != nil {
				s.pinned = true
			}
			isPending = isPending || s.exempt == e
		}

		hasEnded := e.recovered || !e.ended.IsZero()
		e.closed = e.closed || hasEnded && whole.After(e.ended)
		isOver := e.closed && !isPending
		if isOver {
			over = append(over, e)
		}
		return isOver
	})
	return over
}

// endExemption reports a mass deletion, and deletes the run's record.
func (w *watcher) endExemption(e *exemption) {
	r := w.r
	text := r.massDeletion(e)

	// Such a task has said that it may delete files, so only its output mentions them.
	if text != "" && !e.Direct {
		r.noteEvent(api.WarnLibraryEmptied, text)
	}
	// Flush has written the output of any other run.
	if text != "" && e.recovered && r.libs.cfg.Note != nil {
		r.libs.cfg.Note(e.Fence, "library "+r.name+": "+text)
	}

	if err := w.f.EndAttempt(e.Fence); err != nil {
		r.log.Warn().Err(err).Str("task", e.Task).Msg("cannot delete the record of a run")
	}
}

// massDeletion says how to restore the files whose deletion this folder has published since a run was claimed. It returns "" unless they
// are so many that they would otherwise have needed confirmation. The text begins with a time, so that later ones sort last.
func (r *replica) massDeletion(e *exemption) string {
	v := r.libs.cfg.Node.View()
	row := v.LibraryByID(r.id)
	if row == nil {
		return ""
	}

	r.mu.Lock()
	beside := e.Beside
	r.mu.Unlock()

	gone := DeletedBy(v, row, r.diskNumber(), e.Fence, beside)
	if gone.Files < manyGone || gone.Files <= row.Files {
		return ""
	}
	return fmt.Sprintf("after %s, %d files were deleted during task %q; unless it has consumed them, reset their whole folder, with "+
		"later deliveries, by usher file restore %s --at %[1]s; for single files, run usher file list --deleted %[5]s and "+
		"usher file restore %[5]s/PATH@REVISION", gone.After, gone.Files, e.Task, gone.Folder, r.name)
}

// Deletions describes deleted files, with the arguments of the commands that list or restore them.
type Deletions struct {
	Files  int
	Folder string // LIBRARY/DIRECTORY, quoted for a shell
	After  string // a time before the first deletion
}

// DeletedBy returns the deletions that the replica with a Carrier.Number has found in its folder, and published since a revision.
// except maps the first revision of each range to leave out to its last.
func DeletedBy(v fsm.View, l *fsm.Library, disk, since uint64, except map[uint64]uint64) Deletions {
	var gone []string
	var first fsm.Stamp
	for row := range v.FilesSince(l.ID(), since) {
		is, there := row.Present()
		foundHere := strings.HasPrefix(is.By, "node:") && fileOf(row).From == disk
		isExcepted := false
		for from, to := range except {
			isExcepted = isExcepted || from <= is.Revision && is.Revision <= to
		}
		isDeletedFile := !there && !folder.IsDirEntry(row.Path)
		if !isDeletedFile || !foundHere || isExcepted {
			continue
		}
		if len(gone) == 0 {
			first = is.At
		}
		gone = append(gone, row.Path)
	}

	if len(gone) == 0 {
		return Deletions{}
	}
	return Deletions{
		Files: len(gone), Folder: hint.POSIX().Quote(path.Join(l.Name, commonDir(gone))),
		After: first.Time().Add(-time.Second).UTC().Format(time.RFC3339),
	}
}

// commonDir returns the deepest directory that contains all of some paths, or ".".
func commonDir(paths []string) string {
	dir := path.Dir(paths[0])
	for _, name := range paths {
		for dir != "." && !strings.HasPrefix(name, dir+"/") {
			dir = path.Dir(dir)
		}
	}
	return dir
}
