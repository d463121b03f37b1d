package library

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// During a task run, the engine writes files directly into this node's folders, and no other version replaces a file that it has changed.
// The output is then copied, offered to the other replicas, and published by the command that ends the run. Whether or not the run
// succeeds, the files end up matching the cluster state.

// RunConfig says which files a task run may use.
type RunConfig struct {
	Task   string
	Fence  uint64
	Writes []string // the files that the run may write, each as LIBRARY/PATTERN
	Reads  []string // libraries in which any change outside Writes is an error

	// Program is set if the work is a program, which runs as the agent's user, and which must not be repeated once it has succeeded.
	Program bool
	// Patience is how long the run waits for declared files that are still being saved or fetched. It is at least publishTimeout.
	Patience time.Duration

	Earlier   []*fsm.Occurrence // runs whose output this run may read
	Dependent bool              // another task has started this run, so it must not begin without the output of Earlier
}

// Run tracks the files of a task run. It is not safe for concurrent use.
type Run struct {
	libs      *Libraries
	cfg       RunConfig
	parts     []*runFiles
	watched   []watchedFolder
	offered   bool     // its output has been offered to the other replicas
	succeeded bool     // its output, if it has any, is published
	notes     []string // where the files are that were taken back
}

// runFiles is the part of a Run that concerns one library.
type runFiles struct {
	r      *replica
	f      *folder.Folder
	task   string
	fence  uint64
	writes []string // case-folded path patterns

	// The task names neither the library nor a document in it. Changes may be any program's, so they are reported and never reverted.
	implicit bool

	origins map[folder.Stat]bool   // see noteOrigins; nil unless there can be deliveries
	arrived map[string]folder.File // guarded by replica.mu: see arrivals

	before folder.Listing         // set under replica.runsMu
	kept   map[string]folder.File // versions that the run may overwrite
	taken  map[string]folder.File // copies of the files that the run wrote
	open   []string               // see leaveOpenFiles
	dirs   []fsm.FileChange       // the directory entries that the run publishes

	keeping folder.Keeping // set when the run is undone
}

// BeginRun waits until the folders have reached the revision at which the run was claimed, and saves a copy of each file that the
// run may write. It returns nil if the run uses no libraries. Otherwise the caller must close the Run.
func (l *Libraries) BeginRun(ctx context.Context, cfg RunConfig) (_ *Run, err error) {
	l.mu.Lock()
	all := slices.Collect(maps.Values(l.replicas))
	l.mu.Unlock()
	if err := waitForAll(ctx, all, cfg.Fence); err != nil {
		return nil, err
	}
	for _, r := range all {
		if err := r.awaitEarlier(ctx, cfg.Earlier, cfg.Dependent); err != nil {
			return nil, err
		}
	}
	run := &Run{libs: l, cfg: cfg}
	defer func() {
		if err != nil {
			run.Close(false)
		}
	}()
	writes := map[string][]string{}
	for _, name := range cfg.Reads {
		writes[name] = nil
	}
	for _, w := range cfg.Writes {
		name, pattern, _ := strings.Cut(w, "/")
		writes[name] = append(writes[name], fsm.FoldPath(pattern))
	}
	for _, name := range slices.Sorted(maps.Keys(writes)) {
		if err := run.begin(ctx, name, writes[name]); err != nil {
			return nil, fmt.Errorf("library %s: %w", name, err)
		}
	}
	for _, r := range all {
		// A run may write to any library, even one that does not publish it.
		_, named := writes[r.name]
		if f := r.folder.Load(); named || f == nil || r.synced.Load() != f || r.shared.Load() || r.holdsLogs {
			continue
		}
		first := len(run.parts)
		if err := run.begin(ctx, r.name, nil); err != nil { // The task may have nothing to do with the library.
			r.log.Warn().Err(err).Str("task", cfg.Task).Msg("cannot check whether a run changes the folder")
		}
		for _, p := range run.parts[first:] {
			p.implicit = true
		}
	}
	if err := run.watch(ctx, all); err != nil {
		return nil, err
	}
	if len(run.parts)+len(run.watched) == 0 {
		return nil, nil
	}
	return run, nil
}

// beginTimeout is how long a run waits for earlier publications to be installed, which is slow if they have many files.
const beginTimeout = 5 * time.Minute

// waitForAll waits until the replicas are open and have applied a revision. It skips replicas that have a problem.
func waitForAll(ctx context.Context, all []*replica, revision uint64) error {
	ctx, cancel := context.WithTimeout(ctx, beginTimeout)
	defer cancel()
	for _, r := range all {
		for r.isAwaited() {
			some, cancel := context.WithTimeout(ctx, stateTimeout)
			err := r.waitFor(some, revision)
			cancel()
			// ErrNotHere means that the replica has stopped, so there is nothing to wait for.
			if err == nil || errors.Is(err, ErrNotHere) {
				break
			}
			if ctx.Err() != nil {
				return fmt.Errorf("library %s has not reached revision %d on this node yet: %w", r.name, revision, err)
			}
		}
		if err := r.awaitDelayed(ctx, revision); err != nil {
			return err
		}
	}
	return nil
}

// begin adds one library to the run. It reserves the paths in writes, saves their files, and records the state of the folder.
func (run *Run) begin(ctx context.Context, library string, writes []string) error {
	row := run.libs.cfg.Node.View().Library(library)
	if row == nil {
		return errors.New("it was removed")
	}
	if row.Mode == fsm.ModeLogs {
		return errors.New("tasks cannot use the archived logs")
	}
	r, err := run.libs.replicaOf(row.ID())
	if err != nil {
		return err
	}
	f := r.folder.Load()
	if f == nil {
		return ErrNotHere
	}
	// On any node but the file's home, the run would succeed and its output would then be set aside.
	if i := slices.IndexFunc(writes, r.hasOneWriter); i >= 0 {
		return fmt.Errorf("%s has one writer, so a task cannot publish it: let the task write another file", writes[i])
	}
	p := &runFiles{r: r, f: f, task: run.cfg.Task, fence: run.cfg.Fence, writes: writes, taken: map[string]folder.File{}}
	if err := p.awaitFiles(ctx, max(run.cfg.Patience, publishTimeout)); err != nil {
		return err
	}
	run.parts = append(run.parts, p)
	if len(writes) > 0 {
		if err := f.BeginRun(p.fence, writes, run.cfg.Program); err != nil {
			return err
		}
		if err := p.keep(ctx); err != nil {
			return err
		}
	}
	before, err := f.Stats(ctx)
	r.runsMu.Lock()
	defer r.runsMu.Unlock()
	p.before = before
	if run.cfg.Program && r.shared.Load() {
		p.noteOrigins(before.Files)
	}
	r.releaseHeld(p)
	return err
}

// awaitFiles registers the run once its files are neither being saved on this node nor on their way to it.
func (p *runFiles) awaitFiles(ctx context.Context, patience time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	lacking := func() string {
		wanted := p.r.wanted()
		if i := slices.IndexFunc(wanted, func(file folder.File) bool { return p.mayWrite(file.Path) }); i >= 0 {
			return wanted[i].Path
		}
		return ""
	}
	for began := time.Now(); ; {
		if p.r.shared.Load() && len(p.writes) > 0 {
			if err := p.r.awaitPublished(ctx, p); err != nil {
				return err
			}
		}
		if err := p.r.addRun(p); err != nil || lacking() == "" {
			return err
		}
		p.r.removeRun(p)
		for path := lacking(); path != ""; path = lacking() {
			if poll(ctx, began) != nil {
				return fmt.Errorf("%s has not been replicated to this node yet", path)
			}
		}
	}
}

// addRun registers a run, so that no version replaces what it writes. It fails if another run may write the same paths.
func (r *replica) addRun(p *runFiles) error {
	r.runsMu.Lock()
	defer r.runsMu.Unlock()
	for _, other := range r.runs {
		for _, a := range p.writes {
			if slices.ContainsFunc(other.writes, func(b string) bool { return glob.Overlap(a, b) }) {
				return fmt.Errorf("a run of task %s writes the same files", other.task)
			}
		}
	}
	r.runs[p.fence], p.arrived = p, map[string]folder.File{}
	return nil
}

// isWritten reports whether any run other than but may write path. The caller holds r.runsMu.
func (r *replica) isWritten(path string, but *runFiles) bool {
	for _, p := range r.runs {
		if p != but && p.mayWrite(path) {
			return true
		}
	}
	return false
}

// mayWrite reports whether the run's patterns match path. It is false for files with one writer, because a failed run would undo what
// users have written to them meanwhile.
func (p *runFiles) mayWrite(path string) bool {
	return matchesAny(p.writes, path) && !p.r.hasOneWriter(path)
}

// keep saves a copy of each file that the run may write. A file that was changed locally is restored, provided that some node has
// its content.
func (p *runFiles) keep(ctx context.Context) error {
	all, changed, err := p.f.KeepPast(p.mayWrite)
	if errors.As(err, new(*folder.SpaceError)) {
		return fmt.Errorf("%w; a run needs a copy of each file that it declares, so a narrower --writes needs less", err)
	} else if err != nil {
		return err
	}
	p.kept = map[string]folder.File{}
	for _, file := range all {
		p.kept[file.Path] = file
	}
	for _, file := range changed {
		err := p.r.obtain(ctx, p.f, []want{{id: file.Content, size: file.Size}})
		if err == nil {
			p.putBack(file)
		} else {
			p.r.log.Warn().Err(err).Str("file", file.Path).Msg("cannot restore a locally changed file before a run writes it")
		}
	}
	if len(changed) > 0 { // Restoring a file has used up its copy.
		_, _, err = p.f.KeepPast(p.mayWrite)
	}
	return err
}

func (p *runFiles) putBack(file folder.File) {
	p.r.runsMu.RLock()
	defer p.r.runsMu.RUnlock()
	p.r.putNow(p.f, p.f.Put, []folder.File{file})
}

// StrayError means that a run changed files that are not listed in its task's writes.
type StrayError struct {
	Paths  []string // LIBRARY/PATH
	Beside []string // tasks that ran in the same folders at the same time and may be responsible
}

func (e *StrayError) Error() string {
	const shown = 10
	text := "the run changed files that are not listed in its task's writes: " + strings.Join(e.Paths[:min(shown, len(e.Paths))], ", ")
	if more := len(e.Paths) - shown; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	if len(e.Beside) > 0 {
		text += "; they may also have been changed by these concurrent tasks: " + strings.Join(e.Beside, ", ")
	}
	return text + "; add the files to the task's writes"
}

// Permanent reports whether a retry would fail in the same way.
func (e *StrayError) Permanent() bool { return len(e.Beside) == 0 }

// unfitError means that a run's output cannot be published, and that a retry would do harm. For example, a retry that leaves an invalid
// file as it is would succeed without it.
type unfitError struct{ error }

// Permanent is always true.
func (unfitError) Permanent() bool { return true }

func (e unfitError) Unwrap() error { return e.error }

// final keeps a program that has succeeded from being retried because of err, since it may have sent a mail or booked an order.
func (run *Run) final(err error) error {
	if err != nil && run.cfg.Program {
		return unfitError{err}
	}
	return err
}

// Declares reports whether the run publishes the file with this absolute path, which must have no symbolic links.
func (run *Run) Declares(name string) bool {
	return slices.ContainsFunc(run.parts, func(p *runFiles) bool {
		dir, err := filepath.EvalSymlinks(p.f.Dir())
		path, inside := strings.CutPrefix(filepath.ToSlash(name), filepath.ToSlash(dir)+"/")
		return err == nil && inside && p.mayWrite(path) && !Ignores(p.ignored(), path)
	})
}

// republishFor is how long a program's publication is tried. It outlasts the minute without a network that a lease survives.
const republishFor = 90 * time.Second

// Publish distributes the files that the run wrote to the other replicas, and then calls commit to make them take effect. It does
// not call commit if nothing has changed. For a program, it repeats the publication instead of the work, and its errors are permanent.
func (run *Run) Publish(ctx context.Context, commit func(context.Context, []fsm.RunFiles) (fsm.Result, error)) error {
	var failed time.Time
	for {
		err := run.publish(ctx, commit)
		failed = cmp.Or(failed, time.Now())
		isVerdict := errors.As(err, new(interface{ Permanent() bool })) || errors.As(err, new(*fsm.Error))
		if err == nil || !run.cfg.Program || isVerdict || time.Since(failed) >= republishFor || cadence.Sleep(ctx, retryEvery) != nil {
			return run.final(err)
		}
	}
}

func (run *Run) publish(ctx context.Context, commit func(context.Context, []fsm.RunFiles) (fsm.Result, error)) error {
	changes := map[*runFiles][]fsm.FileChange{}
	var changed []*runFiles
	stray := &StrayError{}
	for _, p := range run.parts {
		if p.implicit { // Flush has checked it.
			continue
		}
		p.awaitConsumed(ctx)
		wrote, strays, now, err := p.changed(ctx)
		if err == nil {
			err = p.checkVisible(now)
		}
		if err != nil {
			return err
		}
		for _, path := range strays {
			stray.Paths = append(stray.Paths, p.r.name+"/"+path)
			stray.Beside = append(stray.Beside, p.concurrentTasks()...)
		}
		if len(strays) > 0 {
			continue
		}
		if changes[p], err = p.take(ctx, wrote, now); err != nil {
			return err
		}
		if p.dirs, err = p.dirChanges(wrote, now); err != nil {
			return err
		}
		if changes[p] = append(changes[p], p.dirs...); len(changes[p]) > 0 {
			changed = append(changed, p)
		}
	}
	if len(stray.Paths) > 0 {
		slices.Sort(stray.Beside)
		stray.Beside = slices.Compact(stray.Beside)
		return stray
	}
	if len(changed) == 0 {
		run.succeeded = true
		return nil
	}
	// Each library needs its own publication. The calls are nested, so that the innermost one commits all of them together.
	run.offered = true
	var publish func(ctx context.Context, left []*runFiles, all []fsm.RunFiles) (fsm.Result, error)
	publish = func(ctx context.Context, left []*runFiles, all []fsm.RunFiles) (fsm.Result, error) {
		if len(left) == 0 {
			res, err := commit(ctx, all)
			if run.succeeded = err == nil; run.succeeded {
				run.end(res.Revision)
			}
			return res, err
		}
		out, err := run.libs.Publish(ctx, left[0].r.id, changes[left[0]], func(ctx context.Context, p fsm.Publication) (fsm.Result, error) {
			return publish(ctx, left[1:], append(all, fsm.RunFiles{Library: left[0].r.id, Publication: p}))
		}, nil)
		return fsm.Result{Revision: out.Revision}, err
	}
	if _, err := publish(ctx, changed, nil); !run.succeeded {
		return err
	}
	return nil
}

// changed returns the files that the run was allowed to change and did, those that it changed without permission, and the
// folder's listing, without the skipped paths that are ignored.
func (p *runFiles) changed(ctx context.Context) (wrote, strays []string, now folder.Listing, err error) {
	if now, err = p.f.Stats(ctx); err != nil {
		return nil, nil, now, err
	}
	paths := differences(p.before.Files, now.Files)
	for path := range p.arrivals() { // A file that has come and gone is in neither listing.
		if !folder.IsDirEntry(path) {
			paths = append(paths, path)
		}
	}
	slices.Sort(paths)
	paths = journalsAsDatabases(p.f, slices.DeleteFunc(slices.Compact(paths), now.Skipped.Hides))
	shared := p.r.shared.Load()
	ignore := p.ignored()
	p.r.runsMu.RLock() // With the lock, another run's files are either still reserved or already installed.
	defer p.r.runsMu.RUnlock()
	untouched, err := p.f.Untouched(paths) // Untouched paths differ from p.before only because a version was installed during the run.
	if err != nil {
		return nil, nil, now, err
	}
	for _, path := range paths {
		switch {
		case untouched[path], Ignores(ignore, path), p.r.isWritten(path, p), slices.Contains(p.open, path):
		// In a shared folder, a change that the run has not declared counts as a user's, and is left to the watcher.
		case shared && (!p.mayWrite(path) || p.f.IsSideFile(path) || p.isDelivery(path)):
		case p.mayWrite(path):
			wrote = append(wrote, path)
		case glob.Generated(path): // Python writes its caches next to any script that it runs.
		case p.wasTemporary(path):
		default:
			strays = append(strays, path)
		}
	}
	maps.DeleteFunc(now.Skipped, func(path, _ string) bool { return Ignores(ignore, path) || Ignores(ignore, path+"/") })
	return wrote, strays, now, nil
}

// ignored returns the library's ignore patterns.
func (p *runFiles) ignored() []string {
	return cmp.Or(p.r.libs.cfg.Node.View().LibraryByID(p.r.id), &fsm.Library{}).Ignore
}

// wasTemporary reports whether a file is gone and was never installed, such as another task's temporary file.
func (p *runFiles) wasTemporary(path string) bool {
	had, err := p.f.Installed(path)
	return err == nil && had.Path == "" && p.f.IsGone(path)
}

// differences returns the sorted paths that were added, changed or removed.
func differences(before, now map[string]folder.Stat) []string {
	var out []string
	for path, is := range now {
		if was, ok := before[path]; !ok || was != is {
			out = append(out, path)
		}
	}
	for path := range before {
		if _, ok := now[path]; !ok {
			out = append(out, path)
		}
	}
	slices.Sort(out)
	return out
}

// concurrentTasks returns the other tasks that are running in the same folder.
func (p *runFiles) concurrentTasks() []string {
	p.r.runsMu.RLock()
	defer p.r.runsMu.RUnlock()
	var out []string
	for _, other := range p.r.runs {
		if other != p {
			out = append(out, other.task)
		}
	}
	return out
}

// take copies the files that the run wrote and returns the changes to publish. Each change is conditional on the version that the
// run started with, so it cannot overwrite a concurrent publication. But the run may delete a new file that has arrived meanwhile.
func (p *runFiles) take(ctx context.Context, wrote []string, now folder.Listing) ([]fsm.FileChange, error) {
	var out []fsm.FileChange
	v, arrived := p.r.libs.cfg.Node.View(), p.arrivals()
	for _, path := range wrote {
		was, there := p.kept[path]
		_, isFile := now.Files[path]
		if file, ok := arrived[path]; ok && !there && !isFile {
			was, there = file, !file.Deleted
		}
		row := v.File(p.r.id, path)
		c := fsm.FileChange{Path: path, If: fsm.Absent}
		// A file that was discovered in the folder has no revision in its record, so the condition uses the cluster's revision.
		// So does that of a file which someone else has only touched, because that is no reason to discard the run's output.
		onlyTouched := row != nil && p.f.TracksTime(was) && sameContent(was, fileOf(row))
		discovered := there && row != nil && was.Revision == 0
		if discovered || onlyTouched {
			was.Revision = row.Modified
		}
		if there {
			c.If = fsm.Match(was.Revision)
		}
		if !isFile {
			if c.Deleted = true; there {
				out = append(out, c)
			}
			continue
		}
		if err := p.checkName(path); err != nil && !there {
			return nil, err
		}
		file, err := p.f.Take(ctx, path, p.r.protect)
		if err != nil {
			return nil, fmt.Errorf("copy the run's output: %w", err)
		}
		p.taken[path] = file
		overtaken := sameContent(file, was) && outdated(was, row) // A time alone yields to another's change.
		if overtaken || isUnchanged(p.f, file, withHistory(was, row), p.before.Files[path]) {
			continue
		}
		c.Content, c.Size, c.Changed, c.Executable = fsm.Content(file.Content), file.Size, modifiedStamp(file), file.Executable
		out = append(out, c)
	}
	return out, nil
}

// Close ends the run and reverts the files that it changed but did not publish. If later is set, the files stay as they are until
// the folder is next opened. The note says where the reverted files are kept.
func (run *Run) Close(later bool) (note string) {
	if !later {
		run.unwatch()
		run.end(0)
	}
	return strings.Join(run.notes, "\n")
}

// end makes the run's files match the cluster state at revision or later. Revision 0 means that nothing was published.
func (run *Run) end(revision uint64) {
	for _, p := range run.parts {
		if err := p.end(revision, run.succeeded); err != nil {
			p.r.log.Warn().Err(err).Str("task", p.task).Msg("cannot clean up the files of a run yet") // cleanUpRuns tries again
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
	if p.before.Files == nil || p.implicit { // There is no output to keep or revert. Without before, the engine has not started the run.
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
	if p.r.shared.Load() { // Anything that users saved over the run's output is published as a separate change.
		if err := p.f.Propose(slices.Collect(maps.Values(p.taken))); err != nil {
			return err
		}
		return p.finish(p.r.putShared(p.f), slices.Concat(wrote, entries), true)
	}
	if err := errors.Join(p.f.Note(wrote, p.taken), p.f.KeepTaken(p.taken)); err != nil {
		return err
	}
	return p.finish(p.f.Put, slices.Concat(wrote, strays, entries), true)
}

// undo ends a run that has failed.
func (p *runFiles) undo(ctx context.Context) error {
	p.open = nil // The writer may be the run's own engine.
	defer p.restoreDirs()
	p.keeping = p.f.NewKeeping()
	p.awaitConsumed(ctx)
	entries, err := p.undoTree(ctx, p.keeping.Aside)
	if err != nil {
		return err
	}
	wrote, strays, _, err := p.changed(ctx)
	if err != nil {
		return err
	}
	return p.finish(p.withEarlierTimes(p.takeBack(wrote)), slices.Concat(wrote, strays, entries), p.r.shared.Load())
}

// takeBack returns a function that installs versions over the files of a failed run, and keeps those files. The ones that are not in
// output are set aside, and so are all in a shared folder, where the run's changes cannot be told from those of users.
func (p *runFiles) takeBack(output []string) putFunc {
	output = slices.Sorted(slices.Values(output))
	return func(files []folder.File) ([]folder.File, error) {
		for i := range files {
			files[i].KeepIn = p.keeping.Aside
			if _, isOutput := slices.BinarySearch(output, files[i].Path); isOutput && !p.r.shared.Load() {
				files[i].KeepIn = p.keeping.Undone
			}
		}
		return p.putOver(files)
	}
}

// keptNote names the places of the files that were taken back.
func (p *runFiles) keptNote() (notes []string) {
	if p.keeping == (folder.Keeping{}) {
		return nil
	}
	n := p.r.libs.cfg.Node
	begin := fmt.Sprintf("library %s: files were taken back, and %s", p.r.name, nameOf(n.View(), n.Self))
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

// putOver installs versions over the output of a failed run. In a shared folder, files that it cannot replace are dropped from the
// index, so that they are not published as a user's changes.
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

// An engine may keep writing after its run has failed or this agent has stopped, so the files of such runs are rechecked for a
// while.
const (
	recheckEvery = time.Minute
	recheckFor   = time.Hour
)

// cleanUpRuns reverts the files that unfinished runs have left behind.
func (r *replica) cleanUpRuns(ctx context.Context, f *folder.Folder) error {
	now := r.libs.cfg.Node.Now()
	if r.loop.runsFolder == f && now.Sub(r.loop.runsAt) < recheckEvery {
		return nil
	}
	r.loop.runsFolder, r.loop.runsAt = f, now
	begun, err := f.BegunRuns()
	maps.DeleteFunc(r.loop.recheckUntil, func(fence uint64, _ time.Time) bool { return begun[fence] == nil })
	for fence, writes := range begun {
		p := &runFiles{r: r, f: f, task: "that did not end", fence: fence, writes: writes}
		if r.addRun(p) != nil { // Skip the cleanup if the run is still active, or if another run is writing these files.
			continue
		}
		if r.loop.recheckUntil[fence].IsZero() {
			r.loop.recheckUntil[fence] = now.Add(recheckFor)
		}
		// A shared folder is checked only once, because later changes to these files may be those of users.
		err = errors.Join(err, p.cleanUp(ctx, r.shared.Load() || !now.Before(r.loop.recheckUntil[fence])))
		r.removeRun(p)
		if notes := p.keptNote(); len(notes) > 0 && r.libs.cfg.Note != nil {
			r.libs.cfg.Note(fence, strings.Join(notes, "\n"))
		}
	}
	if err != nil {
		return fmt.Errorf("clean up the files of an unfinished run: %w", err)
	}
	return nil
}

// cleanUp makes the files that an unfinished run was allowed to write match the cluster state. Unlike end, it does not need to know what
// the folder held before the run. last is passed to finish.
func (p *runFiles) cleanUp(ctx context.Context, last bool) error {
	listing, err := p.f.Stats(ctx)
	if err != nil {
		return err
	}
	there := listing.Files
	v := p.r.libs.cfg.Node.View()
	p.kept = map[string]folder.File{}
	var wrote []string
	for after := ""; ; {
		all, err := p.f.Files(after, folder.MaxPut)
		if err != nil {
			return err
		}
		if len(all) == 0 {
			break
		}
		after = all[len(all)-1].Path
		all = slices.DeleteFunc(all, func(file folder.File) bool { return !p.mayWrite(file.Path) })
		paths := make([]string, len(all))
		for i := range all {
			paths[i] = all[i].Path
		}
		untouched, err := p.f.Untouched(paths)
		if err != nil {
			return err
		}
		for _, file := range all {
			delete(there, file.Path)
			p.kept[file.Path] = file
			now, present := v.File(p.r.id, file.Path).Present()
			// Revert a file that has changed on the disk, or whose indexed version is not the cluster's.
			if !untouched[file.Path] || present == file.Deleted || present && fsm.Content(file.Content) != now.Content {
				wrote = append(wrote, file.Path)
			}
		}
	}
	if p.r.shared.Load() && p.f.IsProgram(p.fence) {
		recorded, err := p.f.Recorded(slices.Collect(maps.Keys(p.kept)))
		if err != nil {
			return err
		}
		p.noteOrigins(recorded)
	}
	unindexedOutput, err := p.unindexedOutput(there)
	paths := slices.DeleteFunc(slices.Concat(wrote, unindexedOutput), p.isDelivery)
	if err != nil || len(paths) == 0 && !last {
		return err
	}
	p.keeping = p.f.NewKeeping()
	return p.finish(p.takeBack(wrote), paths, last)
}

// unindexedOutput returns the unindexed files that the run may have created, judging by their modification times. They have no record
// in the index, so they will be set aside. In a shared folder it also returns files with older times, because programs preserve times
// when they copy. Such files must come from the run, because users' files were published before it began.
func (p *runFiles) unindexedOutput(there map[string]folder.Stat) ([]string, error) {
	began, err := p.f.RunBegan(p.fence)
	if err != nil {
		return nil, err
	}
	ignore := p.ignored()
	var out []string
	for path, is := range there {
		made := is.Changed >= began.UnixNano() || p.r.shared.Load() && checkName(path) == nil
		// A journal is not listed, because it is set aside together with its database.
		if made && p.mayWrite(path) && !Ignores(ignore, path) && !p.f.IsJournal(path) {
			out = append(out, path)
		}
	}
	return out, nil
}
