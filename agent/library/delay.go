package library

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// Windows cannot replace or delete a file that a program holds open. Installing the rest of a publication would leave a mix of old
// and new files for as long as that lasts, so the whole publication waits. A publication is identified by its revision.

// maxDelay is how long one open file can hold back the other files of its publication.
const maxDelay = 10 * time.Minute

// delay says why a publication is not installed.
type delay struct {
	path  string // the file that a program holds open, for which the publication waits
	since time.Time
}

// holdsAll reports whether the publication's other files wait too. It is false for the zero value.
func (d delay) holdsAll() bool { return d.path != "" && time.Since(d.since) < maxDelay }

// reviewDelays updates which publications must wait for an open file. It releases the delayed publications that no open file blocks
// anymore, and delays the blocked ones among those published after revision from.
func (r *replica) reviewDelays(f *folder.Folder, v fsm.View, from uint64) {
	if !f.CanBlock() {
		return
	}
	r.mu.Lock()
	delays := maps.Clone(r.delays)
	r.mu.Unlock()
	for revision, d := range delays {
		if row := v.FileInAnyCase(r.id, d.path); row != nil && r.blocked(f, fileOf(row)) {
			continue
		}
		// The file has been closed, but a program may hold another file of the same publication open.
		all := r.wanted()
		other := slices.IndexFunc(all, func(file folder.File) bool { return file.Revision == revision && r.blocked(f, file) })
		r.mu.Lock()
		if other >= 0 {
			r.delays[revision] = delay{all[other].Path, d.since}
		} else {
			delete(r.delays, revision)
			for path := range r.retryAt { // Make all retries due at once, so that they form one batch, in which deletions come first.
				r.retryAt[path] = time.Time{}
			}
		}
		r.mu.Unlock()
	}
	for row := range v.FilesSince(r.id, from) {
		r.delayIfOpen(f, fileOf(row))
	}
}

// delayIfOpen delays the publications of those versions that an open file blocks.
func (r *replica) delayIfOpen(f *folder.Folder, files ...folder.File) {
	for _, file := range files {
		if r.delayOf(file.Revision).path != "" || !r.blocked(f, file) {
			continue
		}
		r.log.Info().Str("file", file.Path).Uint64("revision", file.Revision).Msg("a change waits for another program to close a file")
		r.mu.Lock()
		r.delays[file.Revision] = delay{file.Path, time.Now()}
		r.mu.Unlock()
	}
}

func (r *replica) delayOf(revision uint64) delay {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.delays[revision]
}

// blocked reports whether an open file keeps a version from being installed. It is false for files that a task run may write,
// because their versions wait for the end of the run anyway.
func (r *replica) blocked(f *folder.Folder, file folder.File) bool {
	if !f.CanBlock() {
		return false
	}
	disk := uint64(0)
	if r.shared.Load() {
		disk = r.diskNumber()
	}
	r.runsMu.RLock()
	defer r.runsMu.RUnlock()
	return !r.isWritten(file.Path, nil) && f.Blocks(file, disk)
}

// withoutDelayed removes from batch the versions that belong to delayed publications, and schedules a retry for them.
func (r *replica) withoutDelayed(batch []folder.File) []folder.File {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.delays) == 0 {
		return batch
	}
	var out []folder.File
	for _, file := range batch {
		if file.Waits = r.delays[file.Revision].holdsAll(); file.Waits {
			r.missing[file.Path], r.retryAt[file.Path] = file, time.Now().Add(retryEvery)
		} else {
			out = append(out, file)
		}
	}
	return out
}

// whyWaiting says why a version with Waits set is not installed, or returns "" if the cause is another file. The caller holds r.mu.
func (r *replica) whyWaiting(file folder.File) string {
	switch r.delays[file.Revision].path {
	case "": // The publication is not delayed, so PutShared has found a local writer.
		return "a program on that node is still writing its own version"
	case file.Path:
		return "it is open in another program"
	}
	return ""
}

// firstOpen returns the path of a file that would delay these changes on this node, or "" if there is none.
func (r *replica) firstOpen(changes []fsm.FileChange) string {
	f := r.folder.Load()
	for i := range changes {
		c := &changes[i]
		version := folder.File{Path: c.Path, Deleted: c.Deleted, Executable: c.Executable, Content: content.ID(c.Content)}
		if f != nil && r.blocked(f, version) {
			return c.Path
		}
	}
	return ""
}

// awaitDelayed waits for the delayed publications up to revision, so that a run does not read outdated output of an earlier run.
func (r *replica) awaitDelayed(ctx context.Context, revision uint64) error {
	r.mu.Lock()
	delays := maps.Clone(r.delays)
	r.mu.Unlock()
	for delayed, d := range delays {
		belongs := func(file folder.File) bool { return file.Revision == delayed }
		for delayed <= revision && d.holdsAll() && slices.ContainsFunc(r.wanted(), belongs) {
			select {
			case <-time.After(time.Second):
			case <-ctx.Done():
				return fmt.Errorf("library %s is out of date on this node, because %s is open in another program", r.name, d.path)
			}
		}
	}
	return nil
}
