package library

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library/folder"
)

// Nothing records which files a task reads, so a run waits for all that were published before its claim. It then begins in any case,
// because the missing files may have nothing to do with it.

// awaitInput waits while the replica is fetching such files.
func (run *Run) awaitInput(ctx context.Context, r *replica) error {
	if r.holdsLogs || run.libs.isAppData(r) {
		return nil
	}

	began := time.Now()
	progress := began
	received := r.fetched.line()
	lacking, coming := r.lackedAt(run.cfg.Fence)
	awaited := lacking.text("not installed yet")
	for coming && time.Since(progress) < publishTimeout && time.Since(began) < maxChainWait {
		if err := poll(ctx, began); err != nil {
			return err
		}

		before := lacking.files
		lacking, coming = r.lackedAt(run.cfg.Fence)
		if now := r.fetched.line(); now != received || lacking.files < before {
			progress = time.Now()
			received = now
		}
	}

	if waited := time.Since(began).Truncate(time.Second); waited > 0 {
		run.remarks = append(run.remarks, fmt.Sprintf("library %s: the run began after a wait of %s: %s", r.name, waited, awaited))
	}
	return nil
}

// reportInput makes the run's output and a warning say so if the replica still lacks such files. Call it after all waits.
func (run *Run) reportInput(r *replica) {
	if r.holdsLogs || run.libs.isAppData(r) {
		return
	}

	why := ""
	switch lacking, _ := r.lackedAt(run.cfg.Fence); {
	case lacking.files > 0:
		why = lacking.text("out of date")
	case r.hasStoppedBefore(run.cfg.Fence): // Such a replica does not know which files it lacks.
		why = "the replica is not being updated"
	default:
		return
	}

	text := fmt.Sprintf("task %q began without the current files: %s", run.cfg.Task, why)
	run.remarks = append(run.remarks, "library "+r.name+": "+text)
	r.noteEvent(api.WarnLibraryOldInput, text)
}

// lackedAt counts the files whose versions from before a revision are not installed, except for logs and files with one writer. coming
// reports whether waiting may bring some of them.
func (r *replica) lackedAt(revision uint64) (lacking tally, coming bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	// A node that has just started may not know its sources yet, so a download must keep failing before a file counts as lost.
	isFailing := r.fetchErr != nil && len(r.fetching) == 0
	isStalled := func(p *pending) bool {
		isLost := p.Lacks && isFailing && time.Since(p.since) >= publishTimeout
		return isLost || p.Held || p.Waits || p.failed
	}

	for _, change := range changesIn(r.missing, time.Now()) {
		before := lacking.files
		for _, p := range change {
			isInput := !folder.IsLog(p.Path) && !r.hasOneWriter(p.Path)
			if isInput && p.floor < revision {
				lacking.add(p.Path, "")
			}
		}

		// A change is installed whole, so one stalled file stalls all of it.
		if lacking.files > before && !slices.ContainsFunc(change, isStalled) {
			coming = true
		}
	}
	return lacking, coming && r.problemText == ""
}

// hasStoppedBefore reports whether the replica has a problem, and has not seen the library's latest change from before a revision.
func (r *replica) hasStoppedBefore(revision uint64) bool {
	row := r.libs.cfg.Node.View().LibraryByID(r.id)
	return row != nil && r.problem() != "" && r.appliedRevision() < min(row.Latest, revision)
}

// isAppData reports whether the apps on this node keep their data in a replica's library.
func (l *Libraries) isAppData(r *replica) bool {
	return l.cfg.AppData != nil && l.cfg.AppData() == r.name
}
