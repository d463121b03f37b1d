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
// A run that does not declare its files fails if Flush times out, and a dependent run if awaitEarlier does. Other runs wait briefly and then
// continue, because the changes probably come from users or apps.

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
	foreign bool   // it waits for another run that is still working
	sending bool   // it is being published, or waits for a worker
	refused string // why the library rejects it
	waits   bool   // it is held back for a run
	heldFor string // that run's task, unless it has declared the file
	others  bool   // it is a delivery, which fails no run
	unfit   string // why the file cannot be published, regardless of the library's limits

	special     bool // it is a link or a special file, or the agent cannot examine it
	reserved    bool // a run has declared it
	blocked     bool // it cannot be published without a file whose name is invalid
	unconfirmed bool // it waits for the confirmation of a mass deletion
	interrupted bool // it is a deletion from a run that a crash has interrupted
}

// noteScan records the unpublished changes for Flush. began is when the scan started.
func (w *watcher) noteScan(began time.Time) {
	all := make(map[string]unpublished, len(w.seen))
	asks := errors.As(w.r.watchProblem(), new(*GoneError))
	for path, s := range w.seen {
		to := w.seen[s.movedTo]
		u := unpublished{
			since: s.changedAt(), open: s.open, deleted: s.Gone, foreign: s.foreign, sending: w.busy[path] || w.batches == maxBatches,
			unfit: s.withheld, waits: s.held || s.reserved, others: s.delivery,
			reserved: s.reserved, blocked: s.blocked != "" || to != nil && to.badName, unconfirmed: asks && s.guarded,
			interrupted: s.exempt != nil && s.exempt.recovered, base: s.Base.Origin(),
		}
		if s.held {
			u.heldFor = s.heldFor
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

// watchedFolder is a shared folder in which a run may write files that its task does not declare.
type watchedFolder struct {
	r        *replica
	f        *folder.Folder
	window   *runWindow
	complete uint64 // the result of Folder.Complete when the run began

	exemption *exemption // nil unless the run's deletions need no confirmation
}

// declares reports whether the run's task says how it writes. The document of a reload is in Writes even if it does not.
func (run *Run) declares() bool {
	declared := cmp.Or(run.libs.cfg.Node.View().TaskFiles(run.cfg.Task), &fsm.TaskFiles{}).Writes
	hasPatterns := len(run.cfg.Writes) > 0 && len(run.cfg.Reads) == 0
	return run.cfg.Direct || len(declared) > 0 || hasPatterns
}

// watch notes the shared folders whose watchers can publish what the run writes. Unless the run says how it writes, it makes them hold
// back the changes from now on.
func (run *Run) watch(ctx context.Context, all []*replica) error {
	cfg := run.cfg
	isFree := run.writesFreely()
	hasWindow := cfg.Direct || !run.declares()
	for _, r := range all {
		if run.libs.isAppData(r) { // What changes there is never a run's output.
			continue
		}

		f := r.folder.Load()
		isStopped := f == nil || r.problem() != "" && r.synced.Load() != f
		if isStopped && cfg.Direct {
			run.noteStopped(r)
		}
		if isStopped || !r.shared.Load() {
			continue
		}

		// A change that no scan has seen yet would count as the run's.
		asked := time.Now()
		for hasWindow && !r.scannedAfter(asked) && time.Since(asked) < publishTimeout {
			if err := poll(ctx, asked); err != nil {
				return err
			}
		}

		window := &runWindow{began: time.Now(), task: cfg.Task, program: cfg.Program, direct: cfg.Direct, free: isFree}
		w := watchedFolder{r: r, f: f, window: window, complete: f.Complete()}
		if isFree && r.scannedAfter(asked) { // Without that scan, earlier deletions would become exempt too.
			w.exempt(cfg)
		}
		run.watched = append(run.watched, w)

		if hasWindow {
			r.mu.Lock()
			r.changes.windows = append(r.changes.windows, window)
			r.mu.Unlock()
		}
	}
	return nil
}

// unwatch lets the watchers publish the changes that they hold back for the run, and makes later deletions need confirmation again.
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

// scannedAfter reports whether a whole scan has begun after a time and ended. If not, it requests one.
func (r *replica) scannedAfter(at time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.changes.scanned.After(at) {
		r.requestScan()
	}
	return r.changes.scanned.After(at)
}

// Flush waits until the undeclared changes that were made to this node's shared folders during the run are published. Call it when
// the work has ended. If the work has succeeded and the task declares no files, it fails unless they are published. note names the files
// that it did not wait for. The changes of a direct run or a program, and those to libraries that are not writable, are an error only if
// the task has dependents; see verdictOn and checkUnchanged.
func (run *Run) Flush(ctx context.Context, succeeded, hasDependents bool) (note string, err error) {
	defer run.unwatch()
	run.endWork(ctx, hasDependents)

	flush := run.flushHeld
	if run.cfg.Direct {
		flush = run.flushAll
	}
	notes, err := flush(ctx, succeeded, hasDependents)
	if err == nil {
		var more []string
		more, err = run.checkParts(ctx, succeeded, hasDependents)
		notes = append(notes, more...)
	}

	remarks := slices.Clone(run.remarks)
	for _, w := range run.watched {
		if w.exemption == nil {
			continue
		}
		if text := w.r.massDeletion(run.cfg.Task, run.cfg.Fence); text != "" {
			remarks = append(remarks, "library "+w.r.name+": "+text)
		}
	}
	return strings.Join(append(remarks, notes...), "\n"), err
}

// endWork tells the watchers that the run's work has ended.
func (run *Run) endWork(ctx context.Context, hasDependents bool) {
	for _, w := range run.watched {
		if w.window.free {
			w.awaitSending(ctx)
		}
	}

	ended := time.Now()
	for _, w := range run.watched {
		w.r.mu.Lock()
		w.window.ended = ended
		w.window.chained = hasDependents
		if w.exemption != nil {
			w.exemption.ended = ended
		}
		w.r.mu.Unlock()
	}
}

// awaitSending waits for the publications in progress whose files have changed again since they were copied. No scan shows the deletion
// of a new file before its publication has ended, so the run would end without it, and the next one would consume the file again.
func (w watchedFolder) awaitSending(ctx context.Context) {
	sending := func() []string {
		w.r.mu.Lock()
		defer w.r.mu.Unlock()
		return w.r.changes.sending
	}

	// A direct run waits for all publications anyway, and so need not find out which files were edited again.
	awaited := map[string]bool{}
	for _, path := range sending() {
		awaited[path] = w.window.direct || w.f.IsGone(path)
	}

	for began := time.Now(); time.Since(began) < maxChainWait; {
		still := map[string]bool{}
		for _, path := range sending() {
			if awaited[path] {
				still[path] = true
			}
		}
		if len(still) == 0 || poll(ctx, began) != nil {
			return
		}
		awaited = still
	}
}

// flushHeld is the part of Flush that concerns the shared folders of any other run.
func (run *Run) flushHeld(ctx context.Context, succeeded, hasDependents bool) (notes []string, _ error) {
	strict := succeeded && !run.declares()
	for _, w := range run.watched {
		left, err := w.flush(ctx, run.cfg, strict)
		switch {
		case !strict || err == nil:
		case hasDependents || !run.cfg.Program:
			return nil, run.final(fmt.Errorf("library %s: %w", w.r.name, err))
		default:
			notes = append(notes, "library "+w.r.name+": "+err.Error())
		}

		if left.files > 0 && succeeded && !w.r.isUnrelated(run.cfg.Task) {
			notes = append(notes, "library "+w.r.name+": "+left.text("not published"))
		}
	}
	return notes, nil
}

// checkParts is the part of Flush that concerns declared files, and libraries that are not writable.
func (run *Run) checkParts(ctx context.Context, succeeded, hasDependents bool) (notes []string, _ error) {
	for _, p := range run.parts {
		if succeeded {
			notes = append(notes, p.leaveOpenFiles()...)
		}
		if !succeeded || !p.implicit || p.before.Files == nil {
			continue
		}

		outdates, err := p.checkUnchanged(ctx, run.cfg)
		if err == nil {
			continue
		}

		// The dependents of a direct run would read the old version of a published file without noticing.
		blocks := !run.declares() || run.cfg.Direct && outdates
		if blocks && hasDependents {
			return nil, run.final(fmt.Errorf("library %s: %w", p.r.name, err))
		}
		notes = append(notes, "library "+p.r.name+": "+err.Error())
	}
	return notes, nil
}

// leaveOpenFiles leaves to the watcher the declared files in a shared folder that are still open for writing, such as a person's upload,
// and returns a note about them. That excludes files that the task names exactly, and logs and databases, which are usable while open.
func (p *runFiles) leaveOpenFiles() (notes []string) {
	p.r.mu.Lock()
	changed := p.r.changes.byPath
	p.r.mu.Unlock()
	var left tally
	for path, is := range changed {
		isOutput := is.unfit == "" && p.mayWrite(path) && !p.isDelivery(path) // Opening a pipe would block.
		if !isOutput || slices.Contains(p.writes, fsm.FoldPath(path)) || p.f.IsUsableWhileOpen(path) {
			continue
		}
		if p.f.Writers(path) == folder.SomeWriters {
			p.open = append(p.open, path)
			left.add(path, "a program is still writing it")
		}
	}
	if left.files == 0 {
		return nil
	}
	return []string{"library " + p.r.name + ": " + left.text("not published")}
}

// checkUnchanged returns an error if files have changed during the run in a library that does not publish them. outdates reports whether
// the library has one of them. A file that is still open for writing belongs to another program.
func (p *runFiles) checkUnchanged(ctx context.Context, cfg RunConfig) (outdates bool, _ error) {
	const why = "it changed during the run, and the library is not writable"
	_, strays, _, err := p.changed(ctx)

	var left tally
	var published []string
	for _, path := range strays {
		if p.f.Writers(path) == folder.SomeWriters {
			continue
		}
		left.add(path, why)
		if p.isPublished(path) {
			published = append(published, path)
		}
	}
	if left.files == 0 {
		return false, err
	}

	outdates = len(published) > 0
	if outdates { // The example must be a file that fails the run.
		left.path = published[0]
	}

	advice := "declare the task's files with --writes"
	if cfg.Direct { // A task cannot have both.
		advice = "replace --writes direct with the task's files"
	}
	// A failure would take back such a program's declared results, but not return what it has consumed.
	if cfg.Program || cfg.Direct {
		advice = "a program that consumes files keeps its results in a writable library too, with --writes direct; otherwise, " + advice
	}
	return outdates, errors.New(left.text("not published") + "; " + advice + ", or add it to the library's --ignore")
}

// failedBefore reports whether the task's last run, or an earlier attempt of this one, began on a node by the given time and has ended
// without success.
func (cfg RunConfig) failedBefore(node peer.ID, at fsm.Stamp) bool {
	began := func(a fsm.Attempt) bool { return a.Node == node && a.Started != 0 && a.Started <= at }
	return slices.ContainsFunc(cfg.Earlier, func(o *fsm.Occurrence) bool {
		ranThere := o.State.Terminal() && began(fsm.Attempt{Node: o.Node, Started: o.Started}) || slices.ContainsFunc(o.History, began)
		return ranThere && o.Task == cfg.Task && o.State != fsm.OccurrenceSucceeded
	})
}

// madeDuring returns the changes that the run must wait for. They exclude declared output, which its run publishes itself. inherits
// reports whether earlier runs of the task may have left unpublished deletions.
func (w watchedFolder) madeDuring(cfg RunConfig, strict bool) (out map[string]unpublished, inherits bool) {
	n := w.r.libs.cfg.Node
	now := n.Now()
	w.r.runsMu.RLock()
	defer w.r.runsMu.RUnlock()
	w.r.mu.Lock()
	defer w.r.mu.Unlock()
	// A retry cannot repeat the deletions that an earlier run left held back, so it waits for those too. goneDuring does not survive a
	// restart, and lacks an attempt that was interrupted before a scan saw its deletions.
	_, noted := w.r.changes.goneDuring[cfg.Task]
	out = map[string]unpublished{}
	for path, u := range w.r.changes.byPath {
		if w.r.isReserved(path) {
			continue
		}
		inherited := u.deleted && (noted || cfg.failedBefore(n.Self, fsm.StampOf(now.Add(-time.Since(u.since)))))
		inherits = inherits || inherited

		// The retry of a crashed importer must not end before its earlier deletions are published, even if it fails.
		isOwn := !u.since.Before(w.window.began) || u.interrupted && w.window.free
		if isOwn || strict && inherited {
			out[path] = u
		}
	}
	return out, inherits
}

// wasPutBack reports whether an operator has undone changes of the run, or deletions that it has inherited. The caller holds r.mu.
func (w watchedFolder) wasPutBack(made map[string]unpublished) bool {
	for _, u := range made {
		if at := w.r.changes.putBackAt; u.deleted && at.After(u.since) && at.After(w.window.began) {
			return true
		}
	}
	return w.window.putBack
}

// flushState is what a run is still waiting for.
type flushState struct {
	waiting, refused, unfit tally
	deletes, progress       bool
}

// review removes from awaited the changes that need no more waiting, and adds those that stay unpublished to left. It cannot tell the run's
// changes from those of users, but a file that changes after the run has ended belongs to another program.
func review(awaited, now map[string]unpublished, left *tally, strict bool, waited time.Duration) (s flushState) {
	for path, was := range awaited {
		strict := strict && !was.others // A delivery is awaited briefly, because the run may have asked a server to write it.
		switch is, pending := now[path]; {
		case !pending: // The change has been published or undone, so the wait for it is over.
			s.progress = true
		case !is.since.Equal(was.since), is.open && (!strict || folder.IsLog(path) && waited >= closeGrace):
			left.add(path, "a program is still writing it")
		case !strict && is.unfit+is.refused != "":
			left.add(path, cmp.Or(is.unfit, is.refused))
		case was.others && waited >= publishTimeout && !is.sending:
			left.add(path, "")
		case is.foreign:
			left.add(path, "it waits for the end of another run")
		case is.unfit != "" && waited >= closeGrace:
			s.unfit.add(path, is.unfit)
		case is.refused != "":
			s.refused.add(path, is.refused)
		default:
			s.waiting.add(path, "")
			// A publication in progress counts as progress, because it has its own timeout.
			s.deletes, s.progress = s.deletes || is.deleted, s.progress || is.sending
			continue
		}
		delete(awaited, path)
	}
	return s
}

// awaitScan waits for a whole scan that has begun after the end of the run's work.
func (w watchedFolder) awaitScan(ctx context.Context, limit time.Duration) error {
	ended := w.window.ended
	for !w.r.scannedAfter(ended) && w.r.shared.Load() {
		if time.Since(ended) >= limit {
			return fmt.Errorf("the folder was not scanned after %s; see usher library status %s on this node", limit, w.r.name)
		}
		if err := poll(ctx, ended); err != nil {
			return err
		}
	}
	return nil
}

// flush is flushHeld for one folder. If strict is set, the run must not succeed without its changes.
func (w watchedFolder) flush(ctx context.Context, cfg RunConfig, strict bool) (left tally, err error) {
	if err := w.awaitScan(ctx, patience(strict)); err != nil {
		return left, err
	}

	ended := w.window.ended
	made, heldBack := w.madeDuring(cfg, strict)
	defer func() {
		if heldBack {
			w.r.noteGoneDuring(cfg.Task, false)
		}
	}()
	for awaited, progress := maps.Clone(made), ended; w.r.shared.Load(); {
		w.r.mu.Lock()
		now, gone, putBack := w.r.changes.byPath, w.r.changes.gone, w.wasPutBack(made)
		w.r.mu.Unlock()
		s := review(awaited, now, &left, strict, time.Since(ended))
		if s.progress {
			progress = time.Now()
		}
		if s.deletes && gone != nil {
			heldBack = true
			w.r.noteGoneDuring(cfg.Task, strict)
		}
		const advice = "; correct that, add it to the library's --ignore, or say how the task writes with --writes"
		switch {
		case s.unfit.files > 0:
			return left, unfitError{errors.New(s.unfit.text("not published") + advice)}
		case s.refused.files > 0:
			return left, errors.New(s.refused.text("not published") + advice)
		case putBack:
			return left, unfitError{errors.New("an operator has put back files that were deleted or changed during the run")}
		case len(awaited) == 0:
			if lost := w.conflicts(made); len(lost) > 0 {
				return left, errors.New(conflictText(lost[0]))
			}
			return left, nil
		case time.Since(progress) < patience(strict):
		case s.deletes && gone != nil:
			return left, &GoneError{Gone: gone.Gone, Files: gone.Files, Others: gone.Others, advises: true}
		default:
			return left, fmt.Errorf("%s after %s; see usher library status %s on this node", s.waiting.text("not published"), patience(strict),
				w.r.name)
		}
		if err := poll(ctx, ended); err != nil {
			return left, err
		}
	}
	return left, nil
}

// conflicts returns the files that were changed during the run and have lost against another node's change. Logs do not count, because
// an app may append to the same one on every node. made holds the changes that were unpublished when the work ended.
func (w watchedFolder) conflicts(made map[string]unpublished) (paths []string) {
	all, _ := w.f.Aside() //nolint:errcheck // Status reports it
	v, began := w.r.libs.cfg.Node.View(), w.r.libs.cfg.Node.Now().Add(-time.Since(w.window.began)).Truncate(time.Second)
	for _, a := range all {
		if a.At.Before(began) || w.r.hasOneWriter(a.Path) || folder.IsLog(a.Path) || made[a.Path].others {
			continue
		}
		_, lost := made[a.Path]
		if row := v.File(w.r.id, a.Path); row != nil {
			lost = fileOf(row).Revision > w.complete && fileOf(row).From != w.r.diskNumber()
		}
		if lost {
			paths = append(paths, a.Path)
		}
	}
	return paths
}

func conflictText(path string) string {
	return fmt.Sprintf("%q was set aside, because another node changed it at the same time", path)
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
