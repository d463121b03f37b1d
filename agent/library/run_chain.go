package library

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// On a shared disk, a run reads what earlier runs wrote. Two waits give libraries the same property, even for files that no task
// declares, and that the watcher therefore publishes like any user's changes:
//
//	earlier run:  work -> Flush: its node's changes are published -> end
//	later run:                                                       awaitEarlier: they are installed on its node -> work
//
// A run that may have written the files can fail if Flush times out, and a dependent run does if awaitEarlier does. Other runs wait briefly
// and then continue, because the changes probably come from users or apps.

const (
	chainPoll    = 50 * time.Millisecond
	chainTimeout = 6 * time.Minute // how long a chain waits without progress
	maxChainWait = time.Hour       // total limit for a wait, because the downloads that make progress may be those of other files
	closeGrace   = 5 * time.Second // how long a program may take to close its files after a run has ended
)

// patience returns how long a run waits for files without progress.
func patience(needed bool) time.Duration {
	if needed {
		return chainTimeout
	}
	return publishTimeout
}

// isUnrelated reports whether a task declares its output, and none of it is in this library.
func (r *replica) isUnrelated(task string) bool {
	v := r.libs.cfg.Node.View()
	if v.SaysDirect(task) {
		return !r.shared.Load()
	}

	writes := cmp.Or(v.TaskFiles(task), &fsm.TaskFiles{}).Writes
	return len(writes) > 0 && !slices.ContainsFunc(writes, func(w string) bool { return strings.HasPrefix(w, r.name+"/") })
}

// unpublished is the state of a local change at the last scan.
type unpublished struct {
	since   time.Time // when the file was first seen in its current state
	base    uint64    // the origin of the published version that it changes
	open    bool
	deleted bool
	sending bool   // it is being published, or waits for a worker
	refused string // why the library rejects it
	unfit   string // why the file cannot be published, regardless of the library's limits

	noSpace string    // why it waits for free space on this disk
	touched time.Time // when the file was last written or renamed, which unlike since outlasts a restart; zero for a deletion

	stranded time.Time // when a database's journal was last written, if no program is left to apply it

	special     bool // it is a link or a special file, or the agent cannot examine it
	blocked     bool // it is the old name of a file whose new one is invalid
	unconfirmed bool // it waits for the confirmation of a mass deletion
}

// noteScan records the unpublished changes for Flush. began is when the scan started.
func (w *watcher) noteScan(began time.Time) {
	all := make(map[string]unpublished, len(w.seen))
	asks := errors.As(w.r.watchProblem(), new(*GoneError))
	for path, s := range w.seen {
		to := w.seen[s.movedTo]
		u := unpublished{
			since: s.changedAt(), base: s.Base.Origin(), open: s.open, deleted: s.Gone, sending: w.busy[path] || w.batches == maxBatches,
			unfit: s.withheld, blocked: to != nil && to.badName, unconfirmed: asks && s.guarded,
		}
		u.noSpace = s.noSpace
		if !s.Gone {
			u.touched = time.Unix(0, cmp.Or(s.Stat.Touched, s.Stat.Changed))
		}
		if s.stranded {
			u.stranded = time.Unix(0, s.journal.Changed)
		}
		if s.badName {
			u.unfit = s.refused
		} else {
			u.refused = s.refused
		}
		if s.document == "" { // Tasks must not write files with one writer, so no run waits for them.
			all[path] = u
		}
	}
	for path, since := range w.skipped {
		if !w.r.hasOneWriter(path) {
			all[path] = unpublished{since: since, special: true, unfit: "it is not an ordinary file or directory that the agent's user can read"}
		}
	}
	w.r.mu.Lock()
	defer w.r.mu.Unlock()
	w.r.changes.byPath, w.r.changes.scanned = all, began
}

// scannedAfter reports whether a whole scan has begun after a time and ended. If not, it requests one.
func (r *replica) scannedAfter(at time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.changes.scanned.After(at) {
		r.requestScan()
	}
	return r.changes.scanned.After(at)
}

// Flush waits until the changes to this node's shared folders are published; see verdict. It also checks that the run has not changed
// libraries that it does not name, and that are not writable. Call it when the work has ended. It fails only if the work has succeeded.
// note names the files that it did not wait for.
func (run *Run) Flush(ctx context.Context, succeeded, hasDependents bool) (note string, err error) {
	defer run.unwatch()
	run.endWork(ctx)

	notes, err := run.flushAll(ctx, succeeded, hasDependents)
	if err == nil && succeeded {
		var more []string
		more, err = run.checkParts(ctx, hasDependents)
		notes = append(notes, more...)
	}

	remarks := slices.Clone(run.remarks)
	for _, w := range run.watched {
		if !succeeded && w.isReload {
			notes = append(notes, w.restoreAdvice(run.cfg.Fence)...)
		}
		if w.exemption == nil {
			continue
		}
		if text := w.r.massDeletion(w.exemption); text != "" {
			remarks = append(remarks, "library "+w.r.name+": "+text)
		}
	}
	return strings.Join(append(remarks, notes...), "\n"), err
}

// declares reports whether the run's task says how it writes. The document of a reload is in Writes even if it does not.
func (run *Run) declares() bool {
	declared := cmp.Or(run.libs.cfg.Node.View().TaskFiles(run.cfg.Task), &fsm.TaskFiles{}).Writes
	hasPatterns := len(run.cfg.Writes) > 0 && len(run.cfg.Reads) == 0
	return len(declared) > 0 || hasPatterns
}

// writesAnywhere reports whether any change to a shared folder may be the run's.
func (run *Run) writesAnywhere() bool { return run.cfg.Direct || !run.cfg.Program && !run.declares() }

// checkParts is the part of Flush that concerns libraries that are not writable.
func (run *Run) checkParts(ctx context.Context, hasDependents bool) (notes []string, _ error) {
	for _, p := range run.parts {
		if !p.implicit || p.before.Files == nil || p.r.isWritable() {
			continue
		}

		_, strays, _, err := p.changed(ctx)
		if err != nil { // The task may have nothing to do with the library.
			notes = append(notes, "library "+p.r.name+": "+err.Error())
			continue
		}

		// A file that is still open for writing belongs to another program.
		strays = slices.DeleteFunc(strays, func(path string) bool { return p.f.Writers(path) == folder.SomeWriters })
		if len(strays) == 0 {
			continue
		}

		published := slices.IndexFunc(strays, p.isPublished)
		left := tally{len(strays), strays[max(published, 0)], "it changed during task " + run.cfg.Task + ", and the library is not writable"}
		text := left.text("not published") + "; if it is the task's output, declare it with --writes; otherwise add it to the library's " +
			"--ignore; see docs/reference/tasks.md#declared-output"

		// Beside declared output, a new file is usually a by-product, such as R's Rplots.pdf or a log. It fails the program only if a
		// dependent may need it. But other nodes would keep reading the old content of a published file.
		hasOutput := run.cfg.Program && len(run.cfg.Writes) > 0
		isDirectProgram := run.cfg.Program && run.cfg.Direct
		leavesOldContent := hasOutput && published >= 0
		mayBeNeeded := hasDependents && (hasOutput || run.writesAnywhere())
		if isDirectProgram || leavesOldContent || mayBeNeeded {
			return notes, run.final(fmt.Errorf("library %s: %s", p.r.name, text))
		}

		notes = append(notes, "library "+p.r.name+": "+text)
		if hasOutput {
			p.r.noteEvent(warnLeftovers, text)
		}
	}
	return notes, nil
}

// awaitScan waits for a whole scan that has begun after the end of the run's work.
func (w watchedFolder) awaitScan(ctx context.Context, limit time.Duration) error {
	isScanned, err := w.r.awaitScan(ctx, w.window.ended, limit)
	if err == nil && !isScanned && w.r.shared.Load() {
		return fmt.Errorf("the folder was not scanned after %s; see usher library status %s on this node", limit, w.r.name)
	}
	return err
}

// awaitScan waits for a whole scan that has begun after a time. It gives up at the limit, or once the folder is no longer shared.
func (r *replica) awaitScan(ctx context.Context, after time.Time, limit time.Duration) (isScanned bool, _ error) {
	for !r.scannedAfter(after) {
		if time.Since(after) >= limit || !r.shared.Load() {
			return false, nil
		}
		if err := poll(ctx, after); err != nil {
			return false, err
		}
	}
	return true, nil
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
			// A run that does not depend on the file skips it if it is unlikely to arrive soon.
			if !file.needed && (missing && (lacking.Held || lacking.Waits) || r.problemText != "" || late(file)) {
				return true
			}
			// A local app may keep its log open for as long as it runs, so even a chain does not wait for that.
			return r.applied >= file.revision && !missing || missing && lacking.Waits && folder.IsLog(file.path)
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
