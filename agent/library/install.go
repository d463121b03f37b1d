package library

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// follow installs in the folder the versions and deletions that the cluster state v has and the folder lacks. If the state was restored
// from a backup, follow first republishes the folder's versions that the state has lost.
func (r *replica) follow(ctx context.Context, f *folder.Folder, v fsm.View, row *fsm.Library) error {
	from := max(r.appliedRevision(), f.Complete())
	if from < row.Restored { // The cluster state was restored from a backup, so this folder may have versions that the state lacks.
		// Back off: an attempt may change the state, which wakes the replica.
		if r.loop.republish.backingOff() {
			return r.loop.republish.err
		}
		r.loop.republish.err, r.loop.republish.at = r.republishLost(ctx, f), time.Now()
		if r.loop.republish.err != nil {
			return r.loop.republish.err
		}
		v = r.libs.cfg.Node.View()
		if row = v.LibraryByID(r.id); row == nil {
			return nil
		}
		from = 0 // Check every file, because files that were installed after the backup may be missing from the state.
	}
	// The list of changes omits deletions whose rows have been purged. If the folder may have missed such a deletion, every file is
	// compared with the state.
	checkAll := from == 0 || from < row.Cleaned
	if checkAll || row.Latest > from {
		f.Decide(v.Revision())
	}
	r.reviewDelays(f, v, from)
	if checkAll || row.Latest > from {
		r.markUpdating(f, v, from, checkAll)
	}
	if checkAll {
		if err := r.removeUnlisted(f, v); err != nil {
			return err
		}
	}
	if row.Latest > from || from == 0 {
		// Apply all deletions first, across batches, because a file may have become a directory or the reverse.
		r.putSince(ctx, f, v, from, true)
		r.putSince(ctx, f, v, from, false)
	}
	if arrived := r.arrived(); len(arrived) > 0 {
		r.delayIfOpen(f, arrived...)
		r.tryPut(f, arrived)
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	r.markUpdating(f, v, v.Revision(), false)
	r.setApplied(v.Revision())
	r.synced.Store(f)
	// The folder is complete only up to the revision before its oldest missing version.
	complete := v.Revision()
	r.mu.Lock()
	for _, lacking := range []map[string]folder.File{r.missing, r.heldForRuns} {
		for _, file := range lacking {
			complete = min(complete, file.Revision-1)
		}
	}
	r.mu.Unlock()
	// Most revisions do not concern this library, so the index is written only if the library has changed.
	if max(row.Latest, row.Restored) > f.Complete() && complete > f.Complete() {
		return f.SetComplete(complete)
	}
	return nil
}

// markUpdating tells engines which top-level directories are being updated: those that lack versions or have changed after revision
// from. If all is set, it marks every directory.
func (r *replica) markUpdating(f *folder.Folder, v fsm.View, from uint64, all bool) {
	if r.holdsLogs {
		return
	}
	dirs := map[string]bool{}
	add := func(path string) {
		if dir, _, ok := strings.Cut(path, "/"); ok {
			dirs[dir] = true
		}
	}
	for row := range v.FilesSince(r.id, from) {
		add(row.Path)
	}
	r.mu.Lock()
	for _, lacking := range []map[string]folder.File{r.missing, r.heldForRuns} {
		for path := range lacking {
			add(path)
		}
	}
	r.mu.Unlock()
	// A failure is only logged, because on a full disk it would otherwise hold up the deletions that free space.
	if err := f.MarkUpdating(slices.Sorted(maps.Keys(dirs)), all); err != nil {
		r.log.Debug().Err(err).Msg("cannot record which directories are being updated")
	}
}

// putSince applies the changes after revision from: the deletions if deleted is set, otherwise all other changes.
func (r *replica) putSince(ctx context.Context, f *folder.Folder, v fsm.View, from uint64, deleted bool) {
	var batch []folder.File
	for row := range v.FilesSince(r.id, from) {
		if file := fileOf(row); file.Deleted == deleted {
			batch = append(batch, file)
		}
		if len(batch) == folder.MaxPut {
			r.tryPut(f, batch)
			batch = nil
		}
		if ctx.Err() != nil {
			return
		}
	}
	r.tryPut(f, batch)
}

// tryPut installs versions. Those that fail are retried later and do not hold up the others.
func (r *replica) tryPut(f *folder.Folder, batch []folder.File) {
	if err := r.put(f, batch); err != nil {
		r.block(f, batch, err)
	}
}

// block schedules a retry for the versions in batch that failed to install even though their content is present.
func (r *replica) block(f *folder.Folder, batch []folder.File, err error) {
	here := slices.DeleteFunc(slices.Clone(batch), func(file folder.File) bool { return !file.Deleted && !f.Has(file.Content) })
	r.mu.Lock()
	defer r.mu.Unlock()
	r.installErr = err
	for _, file := range here {
		if _, left := r.missing[file.Path]; left {
			r.retryAt[file.Path] = time.Now().Add(retryEvery)
		}
	}
}

// stuck returns the error that keeps files from being installed. It returns nil if they are only waiting for a download or a local
// writer.
func (r *replica) stuck() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	failed := false
	for path := range r.retryAt {
		file, left := r.missing[path]
		if !left {
			delete(r.retryAt, path)
		}
		failed = failed || left && !file.Waits
	}
	if failed {
		return r.installErr
	}
	if r.spaceErr != nil {
		return r.spaceErr
	}
	return nil
}

// fileOf converts a file's current version in the cluster state to the form that package folder uses.
func fileOf(row *fsm.File) folder.File {
	v, _ := row.Present()
	from := uint64(0)
	if len(v.Disks) > 0 { // The publisher's disk is listed first.
		from = v.Disks[0]
	}
	return folder.File{
		Path: row.Path, Revision: v.Revision, Deleted: v.Deleted, Executable: v.Executable,
		Content: content.ID(v.Content), Size: v.Size, Changed: v.Changed.Time(), From: from,
	}
}

// put installs versions, except those that are delayed or whose paths a task run may be writing.
func (r *replica) put(f *folder.Folder, batch []folder.File) error {
	r.runsMu.RLock()
	defer r.runsMu.RUnlock()
	batch = r.withoutDelayed(r.withoutHeld(r.withoutStaleJournals(f, batch)))
	if !r.shared.Load() {
		return r.putNow(f.Put, batch)
	}
	return r.putNow(r.putShared(f), batch)
}

// putShared returns Folder.PutShared bound to this node's disk number.
func (r *replica) putShared(f *folder.Folder) func([]folder.File) ([]folder.File, error) {
	disk := r.diskNumber()
	return func(files []folder.File) ([]folder.File, error) { return f.PutShared(files, disk) }
}

func (r *replica) diskNumber() uint64 {
	if c := r.libs.cfg.Node.View().Carrier(r.id, r.libs.cfg.Node.Self); c != nil {
		return c.Number
	}
	return 0
}

// putNow installs batch with put, and queues the versions that could not be installed for a download or a retry.
func (r *replica) putNow(put func([]folder.File) ([]folder.File, error), batch []folder.File) error {
	if len(batch) == 0 {
		return nil
	}
	missing, err := put(batch)
	r.notifyChanged(batch, missing)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, file := range batch {
		delete(r.missing, file.Path)
	}
	for _, file := range missing {
		r.missing[file.Path] = file
		if file.Waits {
			r.retryAt[file.Path] = time.Now().Add(retryEvery)
		}
	}
	if len(missing) > 0 {
		r.fetchMore()
	}
	return err
}

// notifyChanged calls Config.Changed with the files of batch that were installed.
func (r *replica) notifyChanged(batch, missing []folder.File) {
	var paths []string
	for _, file := range batch {
		if !folder.IsDirEntry(file.Path) && !slices.ContainsFunc(missing, func(m folder.File) bool { return m.Path == file.Path }) {
			paths = append(paths, file.Path)
		}
	}
	if len(paths) > 0 && r.libs.cfg.Changed != nil && !r.holdsLogs {
		r.libs.cfg.Changed(r.name, paths)
	}
}

// fetchMore wakes fetchAll.
func (r *replica) fetchMore() {
	select {
	case r.wakeFetch <- struct{}{}:
	default:
	}
}

// arrived returns the missing versions that are ready to install: those whose content has arrived, in order of arrival, and those
// whose retry is due. It avoids iterating over all missing versions, which on a new disk are the whole library.
func (r *replica) arrived() []folder.File {
	now := time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	ready := slices.SortedFunc(maps.Keys(r.ready), func(a, b string) int { return cmp.Compare(r.ready[a], r.ready[b]) })
	for path, until := range r.retryAt {
		if now.Before(until) {
			continue
		}
		if r.ready[path] == 0 { // A path that is in r.ready is already in the list, and must not be added twice.
			ready = append(ready, path)
		}
		delete(r.retryAt, path)
	}
	if len(ready) > folder.MaxPut {
		r.notify()
	}
	var out []folder.File
	for _, path := range ready {
		if len(out) == folder.MaxPut { // Leave the rest for the next call.
			r.ready[path] = max(r.ready[path], 1)
			continue
		}
		delete(r.ready, path)
		if file, ok := r.missing[path]; ok && r.retryAt[path].IsZero() {
			out = append(out, file)
		}
	}
	return out
}

// noteArrived marks the versions whose content is now present as ready to install, and wakes the run goroutine.
func (r *replica) noteArrived(f *folder.Folder, all []folder.File) {
	all = slices.DeleteFunc(slices.Clone(all), func(file folder.File) bool { return file.Deleted || !f.Has(file.Content) })
	r.mu.Lock()
	defer r.mu.Unlock()
	some := false
	for _, file := range all {
		if _, blocked := r.retryAt[file.Path]; !blocked && r.missing[file.Path].Revision == file.Revision {
			r.readyCount++
			r.ready[file.Path], some = r.readyCount, true
		}
	}
	if some {
		r.notify()
	}
}

func (r *replica) countMissing() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.missing)
}

// wanted returns the versions that are not installed yet, newest first.
func (r *replica) wanted() []folder.File {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.SortedFunc(maps.Values(r.missing), func(a, b folder.File) int {
		return cmp.Or(cmp.Compare(b.Revision, a.Revision), cmp.Compare(a.Path, b.Path))
	})
}

// removeUnlisted deletes indexed files that have no row in the cluster state. A missing row counts as a deletion.
func (r *replica) removeUnlisted(f *folder.Folder, v fsm.View) error {
	r.mu.Lock()
	maps.DeleteFunc(r.missing, func(path string, file folder.File) bool { return !file.Deleted && v.File(r.id, path) == nil })
	r.mu.Unlock()
	for after := ""; ; {
		all, err := f.Files(after, folder.MaxPut)
		if err != nil || len(all) == 0 {
			return err
		}
		after = all[len(all)-1].Path
		var gone []folder.File
		var forgotten []string
		for _, file := range all {
			switch {
			case v.File(r.id, file.Path) != nil:
			case file.Deleted:
				forgotten = append(forgotten, file.Path)
			default:
				deletion := folder.File{Path: file.Path, Revision: v.Revision(), Deleted: true}
				// If the file was renamed to a different letter case, the deletion is part of that rename, and so takes its revision and
				// its publisher, which may be this disk.
				if row := v.FileInAnyCase(r.id, file.Path); row != nil {
					deletion.From, deletion.Revision = fileOf(row).From, fileOf(row).Revision
				}
				gone = append(gone, deletion)
			}
		}
		if err := errors.Join(r.put(f, gone), f.Forget(forgotten)); err != nil {
			return err
		}
	}
}

// putBackLost restores files that were deleted from a folder that only usher should change.
func (r *replica) putBackLost(ctx context.Context, f *folder.Folder) error {
	lost, err := f.Lost(ctx)
	v := r.libs.cfg.Node.View()
	f.Decide(v.Revision())
	for some := range slices.Chunk(lost, folder.MaxPut) {
		var batch []folder.File
		for _, path := range some {
			if row := v.File(r.id, path); row != nil {
				batch = append(batch, fileOf(row))
			}
		}
		r.tryPut(f, batch)
	}
	return err
}
