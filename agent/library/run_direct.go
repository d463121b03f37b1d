package library

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// A direct run is one more writer in a shared folder, so the watcher publishes its changes like anyone's. The run only waits for that
// before it ends. It does not ask who made a change. Only its deletions are delayed; see watch_order.go.

// maxNamed limits the files that a run's output names for one library and reason.
const maxNamed = 200

// verdict is what a direct run makes of a change that is still unpublished. The zero value means that the run keeps waiting.
type verdict struct {
	why    string // why the run ends without the change
	blocks bool   // the run fails if the task has dependents
}

// verdictOn decides about a change that was in the state was when the work ended. isOld means that it was already unpublished when the
// run began. Such a change fails no run, or one forgotten file would stop every chain on its node.
// isLate means that the run has waited too long without progress.
func verdictOn(was, is unpublished, isOld, isLate bool, waited time.Duration) verdict {
	graceOver := waited >= closeGrace
	isWritten := !is.since.Equal(was.since) || is.open && graceOver

	// A new file under a deleted name hides the deletion. Until that file is published, other nodes have the one that was consumed.
	hidesDeletion := was.deleted && is.base == was.base
	isOver := isLate || waited >= maxChainWait

	switch {
	case is.reserved:
		return verdict{why: "another task has declared it, and is still running"}
	case isWritten && (!hidesDeletion || isOver):
		return verdict{why: "a program is still writing it"}
	case is.unfit != "" && (graceOver || isOld):
		return verdict{why: is.unfit, blocks: !isOld && !is.special}
	case is.refused != "":
		return verdict{why: is.refused, blocks: !isOld}
	case is.blocked:
		return verdict{why: "it belongs with a file whose name is invalid", blocks: !isOld}
	case is.foreign:
		return verdict{why: "it waits for the end of another run"}
	case is.unconfirmed && (isOld || isLate):
		return verdict{why: "it waits for usher library confirm", blocks: !isOld}
	case isLate:
		return verdict{why: "its publication makes no progress; see usher library status on this node", blocks: true}
	}
	return verdict{}
}

// noteStopped records that a direct run begins on a stopped replica, if its library is writable.
func (run *Run) noteStopped(r *replica) {
	// r.shared is not set if the folder has never been opened.
	row := run.libs.cfg.Node.View().LibraryByID(r.id)
	if row == nil || row.Mode != fsm.ModeFolder {
		return
	}

	run.stopped = append(run.stopped, fmt.Errorf("library %s: the replica on this node was stopped when the run began, "+
		"so the run's changes there may not be published; see usher library status %[1]s on this node", r.name))
}

// flushAll is the part of Flush that concerns the shared folders of a direct run.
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
		unscanned[i] = w.awaitScan(ctx, patience(succeeded))
		made[i] = w.r.unpublishedChanges()
	}

	for i, w := range run.watched {
		var lines []string
		blocked := unscanned[i]
		if blocked == nil {
			lines, blocked = w.flushDirect(ctx, made[i], patience(succeeded))
		} else {
			lines = []string{blocked.Error()}
		}
		run.leftChanges = run.leftChanges || unscanned[i] != nil || w.r.isPublishing(made[i])
		if len(lines) > 0 {
			notes = append(notes, listed(w.r.name, lines))
		}

		// A run that was stopped while it waited has not published its files, whether or not another task needs them.
		matters := succeeded && (hasDependents || ctx.Err() != nil)
		if matters && blocked != nil && failure == nil {
			failure = run.final(fmt.Errorf("library %s: %w", w.r.name, blocked))
		}
	}
	return notes, failure
}

// flushDirect waits until the changes in made are published, or cannot be. It returns a line about each file that is not. blocked
// names the first of those without which dependent tasks must not run.
func (w watchedFolder) flushDirect(ctx context.Context, made map[string]unpublished, limit time.Duration) (notes []string, blocked error) {
	ended := w.window.ended
	awaited := maps.Clone(made)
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

			isOld := made[path].since.Before(w.window.began)
			v := verdictOn(made[path], is, isOld, isLate, time.Since(ended))
			if v.why == "" {
				continue
			}

			delete(awaited, path)
			notes = append(notes, withoutEntries(fmt.Sprintf("%q is not published: %s", path, v.why)))
			if v.blocks && blocked == nil {
				blocked = errors.New(notes[len(notes)-1])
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

	for _, path := range w.conflicts(made) {
		notes = append(notes, withoutEntries(conflictText(path)))
	}
	return notes, blocked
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
