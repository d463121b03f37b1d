package library

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// A run is one more writer in a shared folder, so the watcher publishes its changes like anyone's. The run only waits for that before it
// ends. It does not ask who made a change, and nothing is held back or undone for it.

// watchedFolder is the part of a Run that concerns one shared folder.
type watchedFolder struct {
	r        *replica
	f        *folder.Folder
	window   *runWindow
	complete uint64 // the result of Folder.Complete when the run began

	justAside []folder.Aside // the files that were set aside in the second in which the run began, but before it

	writes   []string // the case-folded patterns that the task has for the library, or its document
	anywhere bool     // see Run.writesAnywhere
	isReload bool     // the run is neither a program nor direct, so it must not succeed without its files

	exemption *exemption // nil unless the run's deletions need no confirmation
}

// mayChange reports whether the run may write to the folder at all.
func (w watchedFolder) mayChange() bool { return w.anywhere || len(w.writes) > 0 }

// answersFor reports whether the run may have changed a path.
func (w watchedFolder) answersFor(path string) bool { return w.anywhere || matchesAny(w.writes, path) }

// watch notes the shared folders whose watchers can publish what the run writes. writes holds its patterns, by library.
func (run *Run) watch(ctx context.Context, all []*replica, writes map[string][]string) error {
	cfg := run.cfg
	isReload := !cfg.Program && !cfg.Direct
	for _, r := range all {
		if run.libs.isAppData(r) || !r.isWritable() { // What changes in the data of apps is never a run's output.
			continue
		}

		w := watchedFolder{r: r, f: r.folder.Load(), writes: writes[r.name], anywhere: run.writesAnywhere(), isReload: isReload}
		cannotCatchUp := r.problem() != "" && r.synced.Load() != w.f
		isStopped := w.f == nil || cannotCatchUp
		isUsed := cfg.Direct || len(w.writes) > 0
		if isStopped && isUsed {
			run.stopped = append(run.stopped, fmt.Errorf("library %s: the replica on this node was stopped when the run began, "+
				"so the run's changes there may not be published; see usher library status %[1]s on this node", r.name))
		}
		if isStopped {
			continue
		}

		isScanned, err := w.awaitWatcher(ctx)
		if err != nil {
			return err
		}

		w.window = &runWindow{began: time.Now(), direct: cfg.Direct, openFiles: cfg.OpenFiles, hadOpen: map[string]bool{}}
		w.justAside = w.setAside()
		w.complete = w.f.Complete()
		declaresPaths := len(w.writes) > 0 && run.declares()
		mayDelete := cfg.Direct || declaresPaths
		if mayDelete && isScanned { // Without that scan, earlier deletions would become exempt too.
			w.exempt(cfg)
		}
		run.watched = append(run.watched, w)

		if w.mayChange() {
			r.mu.Lock()
			r.changes.windows = append(r.changes.windows, w.window)
			r.mu.Unlock()
		}
	}
	return nil
}

// awaitWatcher waits until the folder is shared, and for a scan, because a change that no scan has seen yet would count as the run's.
func (w watchedFolder) awaitWatcher(ctx context.Context) (isScanned bool, _ error) {
	if !w.mayChange() {
		return false, nil
	}

	for began := time.Now(); !w.r.shared.Load(); {
		if time.Since(began) >= beginTimeout {
			return false, fmt.Errorf("library %s becomes writable on this node only when the runs that declare files in it have ended", w.r.name)
		}
		if err := poll(ctx, began); err != nil {
			return false, err
		}
	}

	return w.r.awaitScan(ctx, time.Now(), publishTimeout)
}

// unwatch makes later deletions need confirmation again.
func (run *Run) unwatch() {
	for _, w := range run.watched {
		w.r.mu.Lock()
		w.r.changes.windows = slices.DeleteFunc(w.r.changes.windows, func(other *runWindow) bool { return other == w.window })
		if w.exemption != nil && w.exemption.ended.IsZero() { // Flush was not called.
			w.exemption.ended = time.Now()
			w.r.requestScan()
		}
		w.r.mu.Unlock()
	}
}

// declaresBothKinds reports whether the run is a program that declares paths in both kinds of library.
func (run *Run) declaresBothKinds() bool {
	hasOutput := slices.ContainsFunc(run.parts, func(p *runFiles) bool { return len(p.writes) > 0 })
	hasInput := slices.ContainsFunc(run.watched, func(w watchedFolder) bool { return len(w.writes) > 0 })
	return run.cfg.Program && hasOutput && hasInput
}

// endWork tells the watchers that the run's work has ended.
func (run *Run) endWork(ctx context.Context) {
	for _, w := range run.watched {
		if w.exemption != nil {
			w.r.awaitSending(ctx)
		}
	}

	ended := time.Now()
	for _, w := range run.watched {
		w.r.mu.Lock()
		w.window.ended = ended
		if w.exemption != nil {
			w.exemption.ended = ended
		}
		w.r.mu.Unlock()
	}
}

// awaitSending waits for the publications in progress. No scan shows the deletion of a new file before its publication has ended, so the
// run would end without it, and the next one would consume the file again.
func (r *replica) awaitSending(ctx context.Context) {
	sending := func() map[string]bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		all := map[string]bool{}
		for _, path := range r.changes.sending {
			all[path] = true
		}
		return all
	}

	awaited := sending()
	for began := time.Now(); len(awaited) > 0 && time.Since(began) < maxChainWait; {
		if err := poll(ctx, began); err != nil { // Flush reports that ctx has ended.
			return
		}
		still := sending()
		maps.DeleteFunc(awaited, func(path string, _ bool) bool { return !still[path] })
	}
}

// maxNamed limits the files that a run's output names for one library and reason.
const maxNamed = 200

// verdict is what a run makes of a change that is still unpublished. The zero value means that the run keeps waiting.
type verdict struct {
	why    string // why the run ends without the change
	blocks bool   // a reload fails, and so does any other run if its task has dependents
	fails  bool   // any run fails
}

// verdictOn decides about a change that was in the state was when the work ended. isOld means that it was already unpublished when the
// run began. Such a change fails no run, or one forgotten file would stop every chain on its node.
// isLate means that the run has waited too long without progress.
func verdictOn(was, is unpublished, isOld, isLate bool, waited time.Duration) verdict {
	graceOver := waited >= closeGrace
	staysOpen := is.open && graceOver
	isWritten := !is.since.Equal(was.since) || staysOpen

	// A new file under a deleted name hides the deletion. Until that file is published, other nodes have the one that was consumed.
	hidesDeletion := was.deleted && is.base == was.base
	isOver := isLate || waited >= maxChainWait

	switch {
	case is.noSpace != "" && !isOld && !isOver: // Space may be freed, and the change is then published at once.
		return verdict{}
	case is.noSpace != "":
		return verdict{why: is.noSpace, blocks: !isOld, fails: !isOld}
	case isWritten && (!hidesDeletion || isOver):
		return verdict{why: "a program is still writing it"}
	case is.unfit != "" && (graceOver || isOld):
		return verdict{why: is.unfit, blocks: !isOld && !is.special}
	case is.refused != "":
		return verdict{why: is.refused, blocks: !isOld}
	case is.blocked:
		return verdict{why: "it belongs with a file whose name is invalid", blocks: !isOld}
	case is.unconfirmed && (isOld || isLate):
		return verdict{why: "it waits for usher library confirm", blocks: !isOld}
	case isLate:
		return verdict{why: "its publication makes no progress; see usher library status on this node", blocks: true}
	}
	return verdict{}
}

// verdict is verdictOn for this run. If isStrict is set, the run is a reload whose work has succeeded.
func (w watchedFolder) verdict(path string, was, is unpublished, isStrict, isLate bool) verdict {
	waited := time.Since(w.window.ended)
	if !w.answersFor(path) { // The run waits briefly anyway, because it may have asked a server to write the file.
		return verdictOn(was, is, true, waited >= publishTimeout, max(waited, closeGrace))
	}

	isOld := was.since.Before(w.window.began)
	if isStrict && !isOld {
		// An engine may keep a saved file open, which is then published after stableOpen.
		is.open = is.open && folder.IsLog(path)
		is.special = false
		isOutput := matchesAny(w.writes, path) && !folder.IsLog(path)
		if isOutput && waited < maxChainWait { // No state of this file may have arrived yet.
			was.since = is.since
		}
	}
	return verdictOn(was, is, isOld, isLate, waited)
}

// flushAll is the part of Flush that concerns shared folders.
func (run *Run) flushAll(ctx context.Context, succeeded, hasDependents bool) (notes []string, failure error) {
	for _, err := range run.stopped {
		notes = append(notes, err.Error())
		if succeeded && hasDependents {
			failure = run.final(err)
		}
	}

	// All folders are examined before the first wait, or what people change during that wait would count for the later folders.
	made := make([]map[string]unpublished, len(run.watched))
	unscanned := make([]error, len(run.watched))
	for i, w := range run.watched {
		unscanned[i] = w.awaitScan(ctx, patience(succeeded && w.mayChange()))
		made[i] = w.r.unpublishedChanges()
	}

	for i, w := range run.watched {
		var lines []string
		blocked := unscanned[i]
		if blocked == nil {
			lines, blocked = w.flush(ctx, made[i], succeeded)
		} else {
			lines = []string{blocked.Error()}
		}
		hasLeft := unscanned[i] != nil || w.r.isPublishing(made[i], w.window.began)
		run.leftChanges = run.leftChanges || hasLeft
		if !w.mayChange() {
			continue
		}
		if len(lines) > 0 {
			notes = append(notes, listed(w.r.name, lines))
		}

		// A run that was stopped while it waited has not published its files, whether or not another task needs them.
		isNeeded := hasDependents || w.isReload || errors.As(blocked, new(resultError))
		wasStopped := ctx.Err() != nil
		matters := succeeded && (isNeeded || wasStopped)
		if matters && blocked != nil && failure == nil {
			failure = run.final(fmt.Errorf("library %s: %w", w.r.name, blocked))
		}
	}
	return notes, failure
}

// resultError means that a run's own result is not in the library. It fails the run even if no other task needs that result.
type resultError struct{ error }

// flush waits until the changes in made are published, or cannot be. It returns a line about each file that is not. blocked
// names the first of those without which dependent tasks must not run.
func (w watchedFolder) flush(ctx context.Context, made map[string]unpublished, succeeded bool) (notes []string, blocked error) {
	ended, limit, isStrict := w.window.ended, patience(succeeded), succeeded && w.isReload
	awaited := maps.Clone(made)
	delayed := map[string]bool{} // the files that have changed during the run, and lacked space
	var missing string           // the note about a result of the run
	for progress := ended; len(awaited) > 0 && w.r.shared.Load(); {
		now := w.r.unpublishedChanges()
		isLate := time.Since(progress) >= limit
		for _, path := range slices.Sorted(maps.Keys(awaited)) {
			is, pending := now[path]
			if !pending || is.sending { // A publication in progress has its own timeout.
				progress = time.Now()
			}
			if !pending {
				delete(awaited, path)
				continue
			}

			v := w.verdict(path, made[path], is, isStrict, isLate)
			if v.why == "" {
				delayed[path] = delayed[path] || is.noSpace != ""
				continue
			}

			delete(awaited, path)
			if !w.answersFor(path) {
				continue
			}

			notes = append(notes, withoutEntries(fmt.Sprintf("%q is not published: %s", path, v.why)))
			if v.blocks && blocked == nil {
				blocked = errors.New(notes[len(notes)-1])
			}
			if v.fails {
				missing = cmp.Or(missing, notes[len(notes)-1])
			}
			if v.blocks && is.unfit != "" { // A retry that leaves the file as it is would succeed without it.
				blocked = unfitError{errors.New(notes[len(notes)-1])}
			}
		}

		if len(awaited) == 0 {
			break
		}
		if err := poll(ctx, ended); err != nil {
			for _, path := range slices.Sorted(maps.Keys(awaited)) {
				notes = append(notes, withoutEntries(fmt.Sprintf("%q is not published yet: %v", path, err)))
			}
			return notes, err
		}
	}

	undone, own := w.conflicts(made, delayed)
	if isStrict && blocked == nil && len(undone) > 0 {
		blocked = errors.New(undone[0])
	}
	if w.wasPutBack() {
		undone = append(undone, "an operator has put back files that were deleted or changed during the run")
		blocked = unfitError{errors.New(undone[len(undone)-1])}
	}

	// A reload that has succeeded fails for all of these, and blocked says whether it may be retried.
	missing = cmp.Or(missing, own)
	if missing != "" && !isStrict {
		blocked = resultError{errors.New(missing)}
	}
	return append(notes, undone...), blocked
}

func (w watchedFolder) wasPutBack() bool {
	w.r.mu.Lock()
	defer w.r.mu.Unlock()
	return w.window.putBack
}

// restoreAdvice says how to restore the files that a failed reload names, and that this node has published since the reload was claimed.
func (w watchedFolder) restoreAdvice(fence uint64) []string {
	var lines []string
	for row := range w.r.libs.cfg.Node.View().FilesSince(w.r.id, fence) {
		all := row.Versions()
		good := slices.IndexFunc(all, func(v fsm.Version) bool { return v.Revision <= fence && !v.Provisional })
		isOutput := matchesAny(w.writes, row.Path) && !folder.IsDirEntry(row.Path)
		isOwn := isOutput && fileOf(row).From == w.r.diskNumber()
		canRestore := good >= 0 && !all[good].Deleted
		if isOwn && canRestore {
			version := hint.POSIX().Quote(fmt.Sprintf("%s/%s@%d", w.r.name, row.Path, all[good].Revision))
			lines = append(lines, fmt.Sprintf("%q has changed on all nodes; to undo that, run usher file restore %s", row.Path, version))
		}
	}

	if len(lines) == 0 {
		return nil
	}
	return []string{listed(w.r.name, lines)}
}

// withoutEntries replaces the internal name of a directory's entry with that of the directory, in the quoted paths of a text.
func withoutEntries(text string) string {
	return strings.ReplaceAll(text, folder.DirEntryOf("")+`"`, `/"`)
}

// unpublishedChanges returns the result of the last scan, which the caller must not modify.
func (r *replica) unpublishedChanges() map[string]unpublished {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.changes.byPath
}

// listed returns lines about a library for a run's output, and limits their number.
func listed(library string, lines []string) string {
	if more := len(lines) - maxNamed; more > 0 {
		lines = append(slices.Clone(lines[:maxNamed]), fmt.Sprintf("and %d more", more))
	}

	prefix := "library " + library + ": "
	return prefix + strings.Join(lines, "\n"+prefix)
}
