package library

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// follow installs in the folder the versions and deletions that the cluster state has and the folder lacks. If the state was restored
// from a backup, follow first republishes the folder's versions that the state has lost.
func (r *replica) follow(ctx context.Context, f *folder.Folder, row *fsm.Library) error {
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
		from = 0 // Check every file, because files that were installed after the backup may be missing from the state.
	}
	v, err := r.enqueue(f, from)
	if row = v.LibraryByID(r.id); row == nil || err != nil {
		return err
	}
	unclean := r.cleanUpRuns(ctx, f)
	r.installDue(ctx, f)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	r.markUpdating(f, false)
	r.setApplied(v.Revision())
	r.synced.Store(f)
	complete := v.Revision()
	r.mu.Lock()
	for _, p := range r.missing {
		complete = min(complete, p.floor)
	}
	r.mu.Unlock()
	// Most revisions do not concern this library, so the index is written only if the library has changed.
	if max(row.Latest, row.Restored) > f.Complete() && complete > f.Complete() {
		return errors.Join(unclean, f.SetComplete(complete))
	}
	return unclean
}

// enqueue adds the changes after revision from to r.missing, and returns the state that it has read.
func (r *replica) enqueue(f *folder.Folder, from uint64) (fsm.View, error) {
	r.runsMu.RLock() // A run that ends meanwhile could install versions that are newer than v.
	defer r.runsMu.RUnlock()
	v := r.libs.cfg.Node.View()
	row := v.LibraryByID(r.id)
	// The list of changes omits deletions whose rows have been purged. If the folder may have missed such a deletion, every file is
	// compared with the state.
	checkAll := row != nil && (from == 0 || from < row.Cleaned)
	if row == nil || !checkAll && row.Latest <= from {
		return v, nil
	}
	f.Decide(v.Revision())
	var all []*pending
	gaps := map[string]uint64{} // by path: the revision of a change whose earlier publications are unknown
	if checkAll {
		var err error
		if all, err = r.unlisted(f, v, from); err != nil {
			return v, err
		}
		for _, p := range all {
			gaps[p.Path] = p.Revision
		}
	}
	for file := range v.FilesSince(r.id, from) {
		had, err := f.Installed(file.Path)
		if err != nil {
			return v, err
		}
		p, gap := pendingOf(file, had.Revision)
		if all = append(all, p); gap {
			gaps[p.Path] = p.Revision
		}
	}
	r.addPending(all, gaps)
	r.markUpdating(f, checkAll)
	return v, nil
}

// addPending adds versions to r.missing. If the publications that a version belongs to are unknown, as gaps says, it is installed
// with everything that its top-level directory lacks.
func (r *replica) addPending(all []*pending, gaps map[string]uint64) {
	now, dirs := time.Now(), map[string]uint64{}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range all {
		old := r.missing[p.Path]
		if gaps[p.Path] != 0 && old == nil { // Otherwise the replica has seen the publications itself.
			dirs[topOf(p.Path)] = gaps[p.Path]
		}
		p.replace(old, now)
		r.missing[p.Path], r.worthTrying = p, true
	}
	if len(dirs) == 0 {
		return
	}
	for path, p := range r.missing {
		if revision := dirs[topOf(path)]; revision != 0 && (len(p.links) > 0 || gaps[path] != 0) {
			p.links = append(p.links, revision)
		}
	}
}

// unlisted returns deletions for the indexed and missing files that have no row in the cluster state.
func (r *replica) unlisted(f *folder.Folder, v fsm.View, from uint64) (out []*pending, err error) {
	paths := map[string]bool{}
	for _, file := range r.wanted() {
		paths[file.Path] = !file.Deleted
	}
	for after := ""; ; {
		all, err := f.Files(after, folder.MaxPut)
		if err != nil {
			return nil, err
		}
		if len(all) == 0 {
			break
		}
		after = all[len(all)-1].Path
		var forgotten []string
		for _, file := range all {
			switch {
			case v.File(r.id, file.Path) != nil:
			case file.Deleted:
				forgotten = append(forgotten, file.Path)
			default:
				paths[file.Path] = true
			}
		}
		if err := f.Forget(forgotten); err != nil {
			return nil, err
		}
	}
	for path, present := range paths {
		if !present || v.File(r.id, path) != nil {
			continue
		}
		p := &pending{File: folder.File{Path: path, Revision: v.Revision(), Deleted: true}, floor: from}
		// If the file was renamed to a different letter case, the deletion is part of that rename, and so takes its revision and its
		// publisher, which may be this disk.
		if row := v.FileInAnyCase(r.id, path); row != nil {
			p.From, p.Revision, p.links = fileOf(row).From, row.Modified, []uint64{row.Modified}
		}
		out = append(out, p)
	}
	return out, nil
}

// markUpdating tells engines which top-level directories lack versions. If all is set, it marks every directory.
func (r *replica) markUpdating(f *folder.Folder, all bool) {
	if r.holdsLogs {
		return
	}
	dirs := map[string]bool{}
	r.mu.Lock()
	for path := range r.missing {
		dirs[topOf(path)] = true
	}
	r.mu.Unlock()
	delete(dirs, "")
	// A failure is only logged, because on a full disk it would otherwise hold up the deletions that free space.
	if err := f.MarkUpdating(slices.Sorted(maps.Keys(dirs)), all); err != nil {
		r.log.Debug().Err(err).Msg("cannot record which directories are being updated")
	}
}

// installDue installs the changes that may have become possible. Those that fail are retried later and do not hold up the others.
func (r *replica) installDue(ctx context.Context, f *folder.Folder) {
	now := time.Now()
	var due [][]*pending
	r.mu.Lock()
	// Dividing the versions into changes is slow on a new disk, which lacks the whole library.
	if r.worthTrying || now.Sub(r.loop.triedAt) >= retryEvery/2 {
		r.worthTrying, r.loop.triedAt = false, now
		due = slices.DeleteFunc(changesIn(r.missing, now), func(change []*pending) bool { return !isDue(change, now) })
	}
	r.mu.Unlock()
	for len(due) > 0 && ctx.Err() == nil {
		n, files := 0, 0
		for ; n < len(due) && files < folder.MaxPut; n++ {
			files += len(due[n])
		}
		r.install(f, due[:n])
		due = due[n:]
	}
}

// install installs changes, except those with a file that a task run has changed.
func (r *replica) install(f *folder.Folder, changes [][]*pending) {
	r.runsMu.RLock()
	defer r.runsMu.RUnlock()
	var batch []folder.File
	r.mu.Lock()
	for i, change := range changes {
		for _, p := range change {
			if file := p.File; r.missing[p.Path] == p { // A run may have installed it since.
				file.Change = i + 1
				r.markDeclared(&file)
				batch = append(batch, file)
			}
		}
	}
	r.mu.Unlock()
	put := f.Put
	if r.shared.Load() {
		put = r.putShared(f)
	}
	r.putNow(f, put, r.withoutStaleJournals(f, batch))
	r.noteArrivals(batch)
}

// stuck returns the error that keeps files from being installed. It returns nil if they are only waiting for a download or a local
// writer.
func (r *replica) stuck() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.missing {
		if p.failed {
			return r.installErr
		}
	}
	if errors.As(r.fetchErr, new(*folder.SpaceError)) {
		return r.fetchErr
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
		Content: content.ID(v.Content), Size: v.Size, Changed: v.Changed.Time(), From: from, Since: v.Since,
	}
}

// modifiedStamp returns a file's modification time for the cluster state. There, zero means that the time is unknown, so the start of
// 1970, to which people reset a stamp file, becomes a nanosecond later.
func modifiedStamp(file folder.File) fsm.Stamp {
	if file.Changed.Equal(time.Unix(0, 0)) {
		return 1
	}
	return fsm.StampOf(file.Changed)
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

// failedPause is the delay before a change of several files is tried again after an error. Readers may notice each attempt.
const failedPause = 30 * time.Second

// putNow installs batch with put, and queues the versions that could not be installed for a download or a retry. The caller holds
// r.runsMu.
func (r *replica) putNow(f *folder.Folder, put func([]folder.File) ([]folder.File, error), batch []folder.File) {
	if len(batch) == 0 {
		return
	}

	edits := slices.DeleteFunc(slices.Clone(batch), func(file folder.File) bool { return bringsOnlyTime(f, file) })
	files, err := put(batch)

	left := map[string]folder.File{}
	locked := map[string]bool{}
	size := map[int]int{}       // by change: the number of its files that are left
	explained := map[int]bool{} // by change: it waits for one of its files, so err is not about it
	for _, file := range files {
		left[file.Path] = file
		locked[file.Path] = file.Waits && f.Blocks(file, 0)
		size[file.Change]++

		hasReason := file.Waits || file.Lacks || file.Held
		if hasReason && file.Change != 0 {
			explained[file.Change] = true
		}
	}
	r.notifyChanged(edits, left)
	r.noteStale(files)
	r.noteOpen(f, files)

	now := time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, version := range batch {
		p := r.missing[version.Path]
		file, stays := left[version.Path]
		switch {
		case p != nil && p.Revision > version.Revision && version.Change == 0: // A run has only restored an older version.
			continue
		case !stays:
			delete(r.missing, version.Path)
			continue
		case p == nil || p.Revision < version.Revision: // The version comes from a run, and was not queued.
			next := &pending{File: file, floor: max(file.Revision, 1) - 1}
			next.replace(p, now)
			p = next
			r.missing[file.Path] = next
		}

		p.Waits = file.Waits
		p.Lacks = file.Lacks
		p.Held = file.Held
		p.locked = locked[file.Path]
		p.fresh = false

		isExplained := explained[file.Change] || p.Waits || p.Lacks
		p.failed = err != nil && !isExplained
		r.scheduleRetry(p, file.Change != 0 && size[file.Change] > 1, now)
	}

	if err != nil {
		r.installErr = err
	}
}

// scheduleRetry decides when a version that was not installed is tried again. isPart means that its change has other files. The caller
// holds r.mu.
func (r *replica) scheduleRetry(p *pending, isPart bool, now time.Time) {
	p.retryAt = time.Time{}
	switch {
	case p.failed && isPart:
		p.retryAt = now.Add(failedPause)
	case p.failed, p.Waits:
		p.retryAt = now.Add(retryEvery)
	case p.Lacks: // The download ends the wait.
		r.fetchMore()
	}
}

// bringsOnlyTime reports whether a version is a touch of content that this node's engines have been notified of.
func bringsOnlyTime(f *folder.Folder, file folder.File) bool {
	if file.Since == 0 {
		return false
	}
	had, err := f.Installed(file.Path)
	if err != nil || had.Revision < file.Since || had.Content != file.Content {
		return false
	}
	isRepair := had.Revision == file.Revision && f.IsModified(file.Path)
	return !isRepair
}

// notifyChanged calls Config.Changed with the files of batch that were installed.
func (r *replica) notifyChanged(batch []folder.File, left map[string]folder.File) {
	var paths []string
	for _, file := range batch {
		if _, stays := left[file.Path]; !stays && !folder.IsDirEntry(file.Path) {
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

// noteArrived records which versions now have their content, and wakes the run goroutine.
func (r *replica) noteArrived(f *folder.Folder, all []folder.File) {
	all = slices.DeleteFunc(slices.Clone(all), func(file folder.File) bool { return !f.Has(file.Content) })
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, file := range all {
		if p := r.missing[file.Path]; p != nil && p.Content == file.Content {
			p.Lacks, r.worthTrying = false, true
			r.notify()
		}
	}
}

// countMissing leaves out the files that a local run or program is writing in any case, because no engine is worse off for them.
func (r *replica) countMissing() (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.missing {
		if !p.Held && !(p.Waits && folder.IsLog(p.Path)) {
			n++
		}
	}
	return n
}

// wanted returns the versions that are not installed yet, newest first.
func (r *replica) wanted() (out []folder.File) {
	r.mu.Lock()
	for _, p := range r.missing {
		out = append(out, p.File)
	}
	r.mu.Unlock()
	slices.SortFunc(out, func(a, b folder.File) int {
		return cmp.Or(cmp.Compare(b.Revision, a.Revision), cmp.Compare(a.Path, b.Path))
	})
	return out
}

// putBackLost restores files that were deleted or overwritten in a folder that only usher should change.
func (r *replica) putBackLost(ctx context.Context, f *folder.Folder) error {
	lost, err := f.Lost(ctx)
	now, unlisted := f.Stats(ctx)
	r.runsMu.RLock()
	defer r.runsMu.RUnlock()
	v := r.libs.cfg.Node.View()
	ignore := cmp.Or(v.LibraryByID(r.id), &fsm.Library{}).Ignore
	var all []*pending
	for path, is := range lost {
		// A file with a newer version comes back with the rest of that change.
		if row := v.File(r.id, path); row != nil && r.isCurrent(f, v, path) && !r.changedDuringRun(path, is) && !r.isWritten(path, nil) &&
			(is == folder.Stat{} || !Ignores(ignore, path)) {
			all = append(all, &pending{File: fileOf(row), floor: row.Modified - 1})
			r.notify()
		}
	}
	if unlisted == nil && !r.holdsLogs {
		all = append(all, r.sweepForeign(f, v, now.Files, all)...)
	}
	r.addPending(all, nil)
	return err
}

// changedDuringRun reports whether a file has changed since an active run began. It must then stay until the run ends, which fails for
// it. The caller holds r.runsMu.
func (r *replica) changedDuringRun(path string, is folder.Stat) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(r.runs)), func(p *runFiles) bool { return p.before.Files[path] != is })
}
