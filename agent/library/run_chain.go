package library

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// On a shared disk, a run reads what earlier runs wrote. Two waits give libraries the same property, even for files that no task
// declares, and that the watcher therefore publishes like any user's changes:
//
//	earlier run:  work -> Flush: its node's changes are published -> end
//	later run:                                                       awaitEarlier: they are installed on its node -> work
//
// If a task of a chain times out in one of these waits, its run fails. Runs outside a chain wait briefly and then continue. So do the
// runs of a chain in a library that its tasks do not write to, because the changes there probably come from users or apps.

const (
	chainPoll    = 50 * time.Millisecond
	chainTimeout = 6 * time.Minute // how long a chain waits without progress
	maxChainWait = time.Hour       // total limit for a wait, because the downloads that make progress may be those of other files
	closeGrace   = 5 * time.Second // a file that is open for longer after a run has ended belongs to another program
)

// patience returns how long a run waits for files without progress.
func patience(chained bool) time.Duration {
	if chained {
		return chainTimeout
	}
	return publishTimeout
}

// isUnrelated reports whether a task declares its output, and none of it is in this library.
func (r *replica) isUnrelated(task string) bool {
	writes := cmp.Or(r.libs.cfg.Node.View().TaskFiles(task), &fsm.TaskFiles{}).Writes
	return len(writes) > 0 && !slices.ContainsFunc(writes, func(w string) bool { return strings.HasPrefix(w, r.name+"/") })
}

// unpublished is the state of a local change at the last scan.
type unpublished struct {
	since   time.Time // when the file was first seen in its current state
	stat    folder.Stat
	open    bool
	deleted bool
	sending bool   // it is being published, or waits for a worker
	refused string // why the library rejects it
	unfit   string // why the file cannot be published, regardless of the library's limits
}

// noteScan records the unpublished changes for Flush. began is when the scan started.
func (w *watcher) noteScan(began time.Time) {
	all := make(map[string]unpublished, len(w.seen))
	for path, s := range w.seen {
		u := unpublished{
			since: s.since, stat: s.Stat, open: s.open, deleted: s.Gone, sending: w.busy[path] || w.batches == maxBatches, unfit: s.withheld,
		}
		if s.badName {
			u.unfit = s.refused
		} else {
			u.refused = s.refused
		}
		if !s.oneWriter { // Tasks must not write files with one writer, so no run waits for them.
			all[path] = u
		}
	}
	for path, since := range w.skipped {
		all[path] = unpublished{since: since, unfit: "it is not an ordinary file or directory that the agent's user can read"}
	}
	w.r.mu.Lock()
	defer w.r.mu.Unlock()
	w.r.changes.byPath, w.r.changes.scanned = all, began
}

// watchedFolder is a shared folder in which a run may write files that its task does not declare.
type watchedFolder struct {
	r        *replica
	f        *folder.Folder
	began    time.Time
	complete uint64 // the result of Folder.Complete when the run began
}

// watchedFolders returns the shared folders whose watchers can publish what a run writes.
func watchedFolders(all []*replica) (out []watchedFolder) {
	for _, r := range all {
		if f := r.folder.Load(); f != nil && r.shared.Load() && (r.problem() == "" || r.synced.Load() == f) {
			out = append(out, watchedFolder{r, f, time.Now(), f.Complete()})
		}
	}
	return out
}

// Flush waits until the undeclared changes that were made to this node's shared folders during the run are published. Call it when
// the work has ended. If other tasks depend on the run, it fails if they would read an older version, and note names the files that it
// did not wait for.
func (run *Run) Flush(ctx context.Context, hasDependents bool) (note string, err error) {
	ended := time.Now()
	var notes []string
	for _, w := range run.watched {
		chained := hasDependents && !w.r.isUnrelated(run.cfg.Task)
		left, err := w.flush(ctx, run.cfg, ended, chained)
		if !chained {
			continue
		}
		if err = cmp.Or(err, w.checkConflicts()); err != nil {
			return "", fmt.Errorf("library %s: dependent tasks would not see what this run wrote: %w", w.r.name, err)
		}
		if left.files > 0 {
			notes = append(notes, "library "+w.r.name+": "+left.text("not published"))
		}
	}
	return strings.Join(notes, "\n"), nil
}

// followsFailure reports whether the task's last run, or an earlier attempt of this one, has ended on a node without success.
func (cfg RunConfig) followsFailure(node peer.ID) bool {
	return slices.ContainsFunc(cfg.Earlier, func(o *fsm.Occurrence) bool {
		ranThere := o.State.Terminal() && o.Node == node || slices.ContainsFunc(o.History, func(a fsm.Attempt) bool { return a.Node == node })
		return ranThere && o.Task == cfg.Task && o.State != fsm.OccurrenceSucceeded
	})
}

// flush is Flush for one folder. It cannot tell the run's changes from those of users, but a file that changes or stays open after
// the run has ended belongs to another program.
func (w watchedFolder) flush(ctx context.Context, cfg RunConfig, ended time.Time, chained bool) (left tally, err error) {
	var awaited map[string]unpublished
	heldBack := false // the run waits for deletions that need confirmation
	defer func() {
		if heldBack {
			w.r.noteGoneDuring(cfg.Task, false)
		}
	}()
	for progress := ended; w.r.shared.Load(); {
		w.r.mu.Lock()
		now, scanned, gone := w.r.changes.byPath, w.r.changes.scanned, w.r.changes.gone
		_, leftDeletions := w.r.changes.goneDuring[cfg.Task]
		w.r.mu.Unlock()
		if !scanned.After(ended) {
			w.r.requestScan()
		} else if awaited == nil {
			awaited = maps.Clone(now)
			// goneDuring does not survive a restart, and lacks an attempt that was interrupted before a scan saw its deletions.
			leftDeletions = leftDeletions || cfg.followsFailure(w.r.libs.cfg.Node.Self)
			w.r.runsMu.RLock()
			// Wait only for changes made during the run, and not for declared output, which its run publishes itself.
			// A retry cannot repeat the deletions that an earlier run left held back, so it waits for those too.
			maps.DeleteFunc(awaited, func(path string, u unpublished) bool {
				inherited := chained && leftDeletions && u.deleted
				return u.since.Before(w.began) && !inherited || w.r.isWritten(path, nil)
			})
			w.r.runsMu.RUnlock()
		}
		var waiting, refused tally
		deletes := false
		for path, was := range awaited {
			switch is, pending := now[path]; {
			case !pending: // The change has been published or undone, so the wait for it is over.
				progress = time.Now()
			case is.unfit != "":
				left.add(path, is.unfit)
			case is.stat != was.stat, is.open && (!chained || time.Since(ended) >= closeGrace):
				left.add(path, "a program is still writing it")
			case is.refused != "":
				refused.add(path, is.refused)
			default:
				deletes = deletes || is.deleted
				if waiting.add(path, ""); is.sending { // A publication in progress counts as progress, because it has its own timeout.
					progress = time.Now()
				}
				continue
			}
			delete(awaited, path)
		}
		if deletes && gone != nil {
			heldBack = true
			w.r.noteGoneDuring(cfg.Task, chained)
		}
		switch {
		case refused.files > 0 && chained:
			return left, fmt.Errorf("%s; correct that, or add it to the library's --ignore", refused.text("not published"))
		case awaited != nil && len(awaited) == 0:
			return left, nil
		case time.Since(progress) >= patience(chained):
			if deletes && gone != nil {
				return left, fmt.Errorf("%w%s", gone, writesAdvice)
			}
			what := "the folder was not scanned"
			if awaited != nil {
				what = waiting.text("not published")
			}
			return left, fmt.Errorf("%s after %s; see usher library status %s on this node", what, patience(chained), w.r.name)
		}
		if err := poll(ctx, ended); err != nil {
			return left, err
		}
	}
	return left, nil
}

// checkConflicts fails if a file that was changed during the run has lost against another node's version. Logs do not count, because
// an app may append to the same one on every node.
func (w watchedFolder) checkConflicts() error {
	all, _ := w.f.Aside() //nolint:errcheck // Status reports it
	v, began := w.r.libs.cfg.Node.View(), w.r.libs.cfg.Node.Now().Add(-time.Since(w.began)).Truncate(time.Second)
	for _, a := range all {
		row := v.File(w.r.id, a.Path)
		if row == nil || a.At.Before(began) || w.r.hasOneWriter(a.Path) || folder.IsLog(a.Path) {
			continue
		}
		if file := fileOf(row); file.Revision > w.complete && file.From != w.r.diskNumber() {
			return fmt.Errorf("%q was set aside, because another node changed it at the same time", a.Path)
		}
	}
	return nil
}

// awaitEarlier waits until the files that the nodes of earlier runs published during those runs are installed here.
func (r *replica) awaitEarlier(ctx context.Context, earlier []*fsm.Occurrence, chained bool) error {
	if r.holdsLogs || len(earlier) == 0 {
		return nil
	}
	v, complete := r.libs.cfg.Node.View(), uint64(0)
	if f := r.folder.Load(); f != nil {
		complete = f.Complete()
	}
	var awaited []earlierFile
	for row := range v.FilesSince(r.id, complete) {
		if file, ok := writtenBy(v, row, earlier); ok && !r.hasOneWriter(row.Path) {
			file.needed = chained && !r.isUnrelated(file.task)
			awaited = append(awaited, file)
		}
	}
	began := time.Now()
	for progress, received := began, r.fetched.line(); ; {
		if now := r.fetched.line(); now != received {
			progress, received = time.Now(), now
		}
		before := len(awaited)
		late := func(file earlierFile) bool {
			return time.Since(progress) >= patience(file.needed) || time.Since(began) >= maxChainWait
		}
		r.mu.Lock()
		awaited = slices.DeleteFunc(awaited, func(file earlierFile) bool {
			lacking, missing := r.missing[file.path]
			_, held := r.heldForRuns[file.path]
			// A run that does not depend on the file skips it if it is unlikely to arrive soon.
			if !file.needed && (held || lacking.Waits || r.problemText != "" || late(file)) {
				return true
			}
			// A local app may keep its log open for as long as it runs, so even a chain does not wait for that.
			return r.applied >= file.revision && !missing && !held || lacking.Waits && folder.IsLog(file.path)
		})
		r.mu.Unlock()
		switch {
		case len(awaited) == 0:
			return nil
		case len(awaited) < before:
			progress = time.Now()
		case awaited[0].needed && late(awaited[0]):
			return fmt.Errorf("%s/%s, which changed during task %s, is out of date on this node; see usher library status %s",
				r.name, awaited[0].path, awaited[0].task, r.name)
		}
		if err := poll(ctx, began); err != nil {
			return err
		}
	}
}

// earlierFile is a version that an earlier run may have written.
type earlierFile struct {
	path, task string
	revision   uint64
	needed     bool // the run must not begin without it
}

// writtenBy returns the newest version of a file that one of runs may have written, or false if there is none. A version qualifies if it
// was published from the node of one of the run's attempts, after that attempt was assigned and before the run ended.
func writtenBy(v fsm.View, row *fsm.File, runs []*fsm.Occurrence) (earlierFile, bool) {
	for _, version := range row.Versions() {
		for _, o := range runs {
			wrote := func(a fsm.Attempt) bool {
				// The attempt wrote the version if it was published during the run, and from the attempt's node. The publisher's disk is
				// the first of Disks.
				if version.Revision < a.Fence || version.Revision > o.Modified || len(version.Disks) == 0 {
					return false
				}
				c := v.Carrier(row.Library, a.Node)
				return c != nil && c.Number == version.Disks[0]
			}
			if wrote(fsm.Attempt{Node: o.Node, Fence: o.Fence}) || slices.ContainsFunc(o.History, wrote) {
				return earlierFile{path: row.Path, task: o.Task, revision: version.Revision}, true
			}
		}
	}
	return earlierFile{}, false
}

// poll pauses between two checks, and longer as a wait that started at began goes on.
func poll(ctx context.Context, began time.Time) error {
	select {
	case <-time.After(min(chainPoll+time.Since(began)/10, time.Second)):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
