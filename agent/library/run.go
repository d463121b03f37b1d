package library

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// During a task run, the engine writes files directly into this node's folders. In a library that is not writable, no other version
// replaces a declared file that it has changed. The output is then copied, offered to the other replicas, and published by the command that
// ends the run. Whether or not the run succeeds, the files end up matching the cluster state. For writable libraries, see run_direct.go.

// RunConfig says which files a task run may use.
type RunConfig struct {
	Task   string
	Fence  uint64
	Writes []string // the files that the run may write, each as LIBRARY/PATTERN
	Reads  []string // libraries in which any change outside Writes is an error

	// Program is set if the work is a program, which runs as the agent's user, and which must not be repeated once it has succeeded.
	Program bool
	// Direct and SaysDirect are the results of fsm.View.IsDirect and fsm.View.SaysDirect.
	Direct, SaysDirect bool
	// Patience is how long the run waits for declared files that are still being fetched. It is at least publishTimeout.
	Patience time.Duration
	// OpenFiles, which may be nil, returns the absolute paths of the files that the work has open. Any goroutine may call it.
	OpenFiles func() []string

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
	remarks   []string // what the output must say about the run's start
	stopped   []error  // the writable replicas that it may write to, but cannot wait for

	leftChanges  bool // see LeftChanges
	forbidsRetry bool // see ForbidsRetry
}

// runFiles is the part of a Run that concerns one library that is not writable.
type runFiles struct {
	r      *replica
	f      *folder.Folder
	task   string
	fence  uint64
	writes []string // case-folded path patterns

	// The task names neither the library nor a document in it. Changes may be any program's, so they are reported and never reverted.
	implicit bool

	arrived map[string]folder.File // guarded by replica.mu: see arrivals
	spared  map[string]bool        // guarded by replica.mu: see spare
	beside  map[string]bool        // guarded by replica.mu: the tasks that may have made the spared files

	before folder.Listing         // set under replica.runsMu
	kept   map[string]folder.File // versions that the run may overwrite
	taken  map[string]folder.File // copies of the files that the run wrote
	dirs   []fsm.FileChange       // the directory entries that the run publishes

	keeping   folder.Keeping // set when the run is undone
	consumes  bool           // see Run.declaresBothKinds
	leftovers string         // see sortOutSpared
	disputed  string         // a file that the failed run has left, and that is named after both its own output and another run's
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

	for _, r := range all {
		if err := run.awaitInput(ctx, r); err != nil {
			return nil, err
		}
	}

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
		f := r.folder.Load()
		hasCaughtUp := f != nil && r.synced.Load() == f
		canHaveStrays := !r.isWritable() && !r.holdsLogs
		if named || !hasCaughtUp || !canHaveStrays {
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
	if err := run.watch(ctx, all, writes); err != nil {
		return nil, err
	}

	run.forbidsRetry = run.declaresBothKinds()
	for _, p := range run.parts {
		p.consumes = run.forbidsRetry
		if !p.consumes || len(p.writes) == 0 {
			continue
		}
		if err := p.f.MarkConsuming(p.fence); err != nil { // After a stop, only the record is left of the run.
			return nil, fmt.Errorf("library %s: %w", p.r.name, err)
		}
	}
	for _, r := range all {
		run.reportInput(r)
	}

	usesFolders := len(run.parts) > 0 || len(run.watched) > 0
	hasNotes := len(run.remarks) > 0 || len(run.stopped) > 0
	if !usesFolders && !hasNotes {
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
// In a writable library, it only checks that the run can write there.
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
	if row.Mode == fsm.ModeFolder {
		return nil
	}

	p := &runFiles{r: r, f: f, task: run.cfg.Task, fence: run.cfg.Fence, writes: writes, taken: map[string]folder.File{}}
	if err := p.awaitFiles(ctx, max(run.cfg.Patience, publishTimeout)); err != nil {
		return err
	}

	// The run is registered now, so the replica cannot become writable anymore; see setMode.
	if r.shared.Load() {
		r.removeRun(p)
		return errors.New("its mode is just changing on this node")
	}

	run.parts = append(run.parts, p)
	if len(writes) > 0 {
		if err := f.BeginRun(p.fence, writes); err != nil {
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
	r.releaseHeld(p)
	return err
}

// awaitFiles registers the run once its files are no longer on their way to this node.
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

	r.runs[p.fence] = p
	p.arrived = map[string]folder.File{}
	p.spared, p.beside = map[string]bool{}, map[string]bool{}
	return nil
}

// isWritable reports whether the library is writable. The replica follows that only once its declared runs have ended.
func (r *replica) isWritable() bool {
	row := r.libs.cfg.Node.View().LibraryByID(r.id)
	return row != nil && row.Mode == fsm.ModeFolder
}

// setMode makes the replica follow the library's mode, unless the watcher would then publish a run's unfinished output.
func (r *replica) setMode(writable bool) {
	if writable == r.shared.Load() {
		return
	}

	r.runsMu.Lock()
	defer r.runsMu.Unlock()
	for _, p := range r.runs {
		writable = writable && len(p.writes) == 0
	}
	r.shared.Store(writable)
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
