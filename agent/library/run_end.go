package library

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// This file ends a run: its files get the cluster's versions, and those of a failed run are kept.

// Close ends the run and reverts the files that it changed but did not publish. If later is set, the files stay as they are until
// the folder is next opened. The note says where the reverted files are kept.
func (run *Run) Close(later bool) (note string) {
	if !later {
		run.unwatch()
		run.end(0)
	}
	return strings.Join(run.notes, "\n")
}

// ForbidsRetry reports whether a retry of the closed run, if it has failed, could succeed with wrong results: without the input that it has
// consumed, or with the rows of a temporary file that it has left.
func (run *Run) ForbidsRetry() bool { return run.forbidsRetry }

// end makes the run's files match the cluster state at revision or later. Revision 0 means that nothing was published.
func (run *Run) end(revision uint64) {
	for _, p := range run.parts {
		if err := p.end(revision, run.succeeded); err != nil {
			p.r.log.Warn().Err(err).Str("task", p.task).Msg("cannot clean up the files of a run yet") // cleanUpRuns tries again
		}
		if len(p.writes) > 0 && p.r.isWritable() { // The replica has waited for this run; see setMode.
			p.r.notify()
		}
		if p.leftovers != "" {
			run.notes = append(run.notes, p.leftovers)
		}
		if p.disputed != "" && run.cfg.Program {
			run.forbidsRetry = true
			run.notes = append(run.notes, fmt.Sprintf("library %s: the run is not retried, because it could append to %q, which stays "+
				"in case it is another run's; give the tasks' files different names", p.r.name, p.disputed))
		}
		run.notes = append(run.notes, p.keptNote()...)
		for _, file := range p.taken {
			p.r.release(file.Content)
		}
		if len(p.writes) > 0 && !run.declares() { // A reload replaces its whole document, so a spare would save little.
			p.r.dropSpares(p.f, declaredIn(run.libs.cfg.Node.View(), p.r.name))
		}
		// The output of a failed run may have filled the disk. If it was offered, a commit may still arrive, so it stays until the next sweep.
		if !run.offered && len(p.writes) > 0 {
			p.r.sweepSoon()
		}
	}
	run.parts = nil
}

// endTimeout limits the time for finding the files that a run has changed.
const endTimeout = time.Minute

func (p *runFiles) end(revision uint64, succeeded bool) error {
	ctx, cancel := context.WithTimeout(context.Background(), endTimeout)
	defer cancel()
	defer p.r.removeRun(p)
	if _, err := p.r.viewAt(ctx, revision); err != nil {
		return err
	}

	// There is no output to keep or revert. Without before, the engine has not started the run. If the library has become writable, the
	// run has declared nothing in it.
	if p.before.Files == nil || p.implicit || p.r.shared.Load() {
		p.sortOutSpared()
		return p.finish(p.f.Put, nil, true)
	}
	if !succeeded {
		return p.undo(ctx)
	}
	wrote, strays, _, err := p.changed(ctx)
	if err != nil {
		return err
	}
	var entries []string
	for _, c := range p.dirs {
		entries = append(entries, c.Path)
	}
	if err := errors.Join(p.f.Note(wrote, p.taken), p.f.KeepTaken(p.taken)); err != nil {
		return err
	}
	defer p.dropRedundant(ctx, p.taken)
	return p.finish(p.f.Put, slices.Concat(wrote, strays, entries, p.sortOutSpared()), true)
}

// dropRedundant spares operators the warning about failed runs that have lost nothing.
func (p *runFiles) dropRedundant(ctx context.Context, published map[string]folder.File) {
	if err := p.f.DropRedundantUndone(ctx, published); err != nil {
		p.r.log.Warn().Err(err).Msg("cannot delete the redundant output of a failed run")
	}
}

// undo ends a run that has failed.
func (p *runFiles) undo(ctx context.Context) error {
	defer p.dropRedundant(ctx, nil)
	defer p.restoreDirs()
	p.keeping = p.f.NewKeeping()
	entries, err := p.undoTree(ctx, p.keeping.Aside)
	if err != nil {
		return err
	}
	wrote, strays, _, err := p.changed(ctx)
	if err != nil {
		return err
	}

	return p.finish(p.withEarlierTimes(p.takeBack(wrote)), slices.Concat(wrote, strays, entries, p.sortOutSpared()), false)
}

// takeBack returns a function that installs versions over the files of a failed run, and keeps those files.
func (p *runFiles) takeBack(output []string) putFunc {
	output = slices.Sorted(slices.Values(output))
	return func(files []folder.File) ([]folder.File, error) {
		for i := range files {
			_, isOutput := slices.BinarySearch(output, files[i].Path)
			files[i].KeepIn = p.placeFor(isOutput)
		}
		return p.putOver(files)
	}
}

// placeFor returns the directory that keeps a file which is taken back.
func (p *runFiles) placeFor(isOutput bool) string {
	if isOutput && !p.r.shared.Load() && !p.consumes { // Only then may the file expire.
		return p.keeping.Undone
	}
	return p.keeping.Aside
}

// keptNote names the places of the files that were taken back.
func (p *runFiles) keptNote() (notes []string) {
	if p.keeping == (folder.Keeping{}) {
		return nil
	}

	n := p.r.libs.cfg.Node
	node := nameOf(n.View(), n.Self)
	begin := fmt.Sprintf("library %s: files were taken back, and %s", p.r.name, node)
	if dir := p.f.Place(p.keeping.Undone); dir != "" {
		notes = append(notes, begin+" keeps them for a week, as far as space allows, in "+dir)
	}
	if dir := p.f.Place(p.keeping.Aside); dir != "" {
		notes = append(notes, begin+" has set them aside in "+dir)
	}
	return notes
}

// putFunc installs versions, as Folder.Put does.
type putFunc = func([]folder.File) ([]folder.File, error)

// withEarlierTimes makes put restore the times from before the run. A release that did not publish times may have left later ones than
// those of the versions, and a cleanup by age must not find these files older than they were.
func (p *runFiles) withEarlierTimes(put putFunc) putFunc {
	return func(files []folder.File) ([]folder.File, error) {
		for i, file := range files {
			was := time.Unix(0, p.before.Files[file.Path].Changed)
			isRestored := !file.Changed.IsZero() && p.kept[file.Path].Revision == file.Revision
			if isRestored && was.After(file.Changed) {
				files[i].Changed = was
			}
		}
		return put(files)
	}
}

// putOver installs versions over the output of a failed run. If the folder has become shared since, files that it cannot replace are
// dropped from the index, so that they are not published as a user's changes.
func (p *runFiles) putOver(files []folder.File) ([]folder.File, error) {
	left, err := p.f.Put(files)
	if !p.r.shared.Load() {
		return left, err
	}
	paths := make([]string, len(left))
	for i := range left {
		paths[i] = left[i].Path
	}
	return left, errors.Join(err, p.f.Forget(paths))
}

// removeRun unregisters a run and queues for installation any versions that are still held back for it.
func (r *replica) removeRun(p *runFiles) {
	r.runsMu.Lock()
	defer r.runsMu.Unlock()
	delete(r.runs, p.fence)
	r.releaseHeld(p)
}

// versionAfter returns the version that a path gets when the run ends. If the current one is part of another node's change that is not
// installed yet, it is the one that was installed last. The caller holds r.mu.
func (p *runFiles) versionAfter(v fsm.View, path string, disk uint64) (_ folder.File, ok bool) {
	row, later := v.File(p.r.id, path), p.r.missing[path]
	isAwaited := later != nil && len(later.links) > 0 && later.From != disk
	isOwn := row != nil && row.Modified > p.fence && fileOf(row).From == disk // The run has published over another node's touch.
	if isAwaited && !isOwn {
		if was, ok := p.arrived[path]; ok {
			return was, true
		}
		if was, ok := p.kept[path]; ok {
			return was, true
		}
		return folder.File{Path: path, Deleted: true}, p.mayWrite(path)
	}
	if row != nil {
		return fileOf(row), true
	}
	return folder.File{Path: path, Revision: v.Revision(), Deleted: true}, true
}

// finish unregisters the run and installs the cluster's versions of paths. The local files that these versions replace are kept,
// unless Folder.Note has recorded them. If last is set, the run's record is deleted, so that its files are not checked again.
func (p *runFiles) finish(put putFunc, paths []string, last bool) error {
	r := p.r
	r.runsMu.Lock()
	defer r.runsMu.Unlock()
	delete(r.runs, p.fence)
	slices.Sort(paths)
	v, disk := r.libs.cfg.Node.View(), r.diskNumber()
	var batch []folder.File
	r.mu.Lock()
	for _, path := range slices.Compact(paths) {
		if file, ok := p.versionAfter(v, path, disk); ok {
			batch = append(batch, file)
		}
	}
	r.mu.Unlock()
	for _, step := range p.inSteps(batch) {
		for some := range slices.Chunk(step, folder.MaxPut) {
			r.putNow(p.f, put, some)
		}
	}
	if !last {
		_, _, err := p.f.KeepPast(p.mayWrite)
		return err
	}
	return p.f.EndRun(p.fence)
}
