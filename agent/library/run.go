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
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/fsm"
)

// A run of a task has its engine write files in this node's folders. While it does, no other version is put in place there.
// What it has written is copied, given to the other copies, and takes effect with the command that ends the run. In any case
// these files are in the end what the state says of them.

// RunConfig says what a run may do.
type RunConfig struct {
	Task   string
	Fence  uint64
	Writes []string // LIBRARY/PATTERN
	Reads  []string // libraries in which the run may change nothing else
}

// Run is the part of a task's run that concerns files. Its methods are called one after the other.
type Run struct {
	all   *Libraries
	cfg   RunConfig
	parts []*runFiles
}

// runFiles is a run in one library.
type runFiles struct {
	r      *replica
	f      *folder.Folder
	task   string
	fence  uint64
	writes []string // patterns of paths, folded

	before map[string]folder.Stat
	kept   map[string]folder.File // versions that the run may write over
	taken  map[string]folder.File // what it wrote
}

// BeginRun waits until the folders show what the state was when the run was claimed, and keeps a copy of each file that the
// run may write. It returns nil if the run has nothing to do with libraries. Whoever gets a Run closes it.
func (l *Libraries) BeginRun(ctx context.Context, cfg RunConfig) (_ *Run, err error) {
	if err := l.waitForAll(ctx, cfg.Fence); err != nil {
		return nil, err
	}
	run := &Run{all: l, cfg: cfg}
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
	if len(run.parts) == 0 {
		return nil, nil
	}
	return run, nil
}

// beginPatience is how long a run waits for what was published before it: to put many files in place takes a while.
const beginPatience = 5 * time.Minute

// waitForAll waits until the copies show a revision. One that is not kept up to date is no reason to wait.
func (l *Libraries) waitForAll(ctx context.Context, revision uint64) error {
	l.mu.Lock()
	all := slices.Collect(maps.Values(l.copies))
	l.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, beginPatience)
	defer cancel()
	for _, r := range all {
		for r.folder.Load() != nil && r.problem() == "" {
			some, cancel := context.WithTimeout(ctx, stateTimeout)
			err := r.waitFor(some, revision)
			cancel()
			if err == nil || errors.Is(err, ErrNotHere) { // it has ended
				break
			}
			if ctx.Err() != nil {
				return fmt.Errorf("library %s does not show revision %d here yet: %w", r.name, revision, err)
			}
		}
	}
	return nil
}

func (run *Run) begin(ctx context.Context, library string, writes []string) error {
	row := run.all.cfg.Node.View().Library(library)
	if row == nil {
		return errors.New("it was removed")
	}
	r, err := run.all.copyOf(row.ID())
	if err != nil {
		return err
	}
	f := r.folder.Load()
	if f == nil {
		return ErrNotHere
	}
	p := &runFiles{r: r, f: f, task: run.cfg.Task, fence: run.cfg.Fence, writes: writes, taken: map[string]folder.File{}}
	if r.shared.Load() && len(writes) > 0 {
		if err := r.awaitPublished(ctx, p.mayWrite); err != nil {
			return err
		}
	}
	if err := r.addRun(p); err != nil {
		return err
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
	p.before, _, err = f.Stats(ctx)
	return err
}

// addRun holds back what a run writes.
func (r *replica) addRun(p *runFiles) error {
	r.writing.Lock()
	defer r.writing.Unlock()
	for _, other := range r.runs {
		for _, a := range p.writes {
			if slices.ContainsFunc(other.writes, func(b string) bool { return rules.Overlap(a, b) }) {
				return fmt.Errorf("a run of task %s writes the same files", other.task)
			}
		}
	}
	r.runs[p.fence] = p
	return nil
}

// withoutHeld leaves out, and remembers, what a run writes. r.writing is held.
func (r *replica) withoutHeld(batch []folder.File) []folder.File {
	if len(r.runs) == 0 {
		return batch
	}
	var out []folder.File
	for _, file := range batch {
		if !r.isWritten(file.Path, nil) {
			out = append(out, file)
			continue
		}
		r.mu.Lock()
		delete(r.missing, file.Path)
		r.held[file.Path] = file
		r.mu.Unlock()
	}
	return out
}

// isWritten reports whether a run may write a path, other than one of them. r.writing is held.
func (r *replica) isWritten(path string, but *runFiles) bool {
	for _, p := range r.runs {
		if p != but && p.mayWrite(path) {
			return true
		}
	}
	return false
}

func (p *runFiles) mayWrite(path string) bool {
	path = fsm.FoldPath(path)
	return slices.ContainsFunc(p.writes, func(w string) bool { return rules.Matches(w, path) })
}

// keep copies the files that the run may write. If others have changed one here, it is put back first, as far as a node has
// it.
func (p *runFiles) keep(ctx context.Context) error {
	for _, file := range p.r.wanted() {
		if p.mayWrite(file.Path) {
			return fmt.Errorf("%s is not here yet", file.Path)
		}
	}
	all, changed, err := p.f.KeepPast(p.mayWrite)
	if err != nil {
		return err
	}
	p.kept = map[string]folder.File{}
	for _, file := range all {
		p.kept[file.Path] = file
	}
	for _, file := range changed {
		err := p.r.obtain(ctx, p.f, []want{{file.Content, file.Size}})
		if err == nil {
			err = p.putBack(file)
		}
		if err != nil {
			p.r.log.Warn().Err(err).Str("file", file.Path).Msg("a file that others have changed is not put back before a run writes it")
		}
	}
	return nil
}

func (p *runFiles) putBack(file folder.File) error {
	p.r.writing.RLock()
	defer p.r.writing.RUnlock()
	return p.r.putNow(p.f.Put, []folder.File{file})
}

// StrayError means that a run has changed files that its task does not write.
type StrayError struct {
	Paths  []string // LIBRARY/PATH
	Beside []string // tasks that ran in the same folders then, and may have done it
}

func (e *StrayError) Error() string {
	const shown = 10
	text := "the run changed files that its task does not write: " + strings.Join(e.Paths[:min(shown, len(e.Paths))], ", ")
	if more := len(e.Paths) - shown; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	if len(e.Beside) > 0 {
		text += "; or these tasks did, which ran beside it: " + strings.Join(e.Beside, ", ")
	}
	return text + "; add them to its writes"
}

// Permanent reports whether the run would do the same again.
func (e *StrayError) Permanent() bool { return len(e.Beside) == 0 }

// Publish gives what the run has written to other nodes, and has commit let it take effect. When nothing has changed it does
// not call commit.
func (run *Run) Publish(ctx context.Context, commit func(context.Context, []fsm.RunFiles) (fsm.Result, error)) error {
	changes := map[*runFiles][]fsm.FileChange{}
	var changed []*runFiles
	stray := &StrayError{}
	for _, p := range run.parts {
		wrote, strays, odd, err := p.changed(ctx)
		if err == nil {
			err = p.checkVisible(odd)
		}
		if err != nil {
			return err
		}
		for _, path := range strays {
			stray.Paths = append(stray.Paths, p.r.name+"/"+path)
			stray.Beside = append(stray.Beside, p.beside()...)
		}
		if len(strays) > 0 {
			continue
		}
		if changes[p], err = p.take(ctx, wrote); err != nil {
			return err
		}
		if len(changes[p]) > 0 {
			changed = append(changed, p)
		}
	}
	if len(stray.Paths) > 0 {
		slices.Sort(stray.Beside)
		stray.Beside = slices.Compact(stray.Beside)
		return stray
	}
	if len(changed) == 0 {
		return nil
	}
	// Each library has a publication of its own; the innermost commit has them all.
	published := false
	var publish func(ctx context.Context, left []*runFiles, all []fsm.RunFiles) (fsm.Result, error)
	publish = func(ctx context.Context, left []*runFiles, all []fsm.RunFiles) (fsm.Result, error) {
		if len(left) == 0 {
			res, err := commit(ctx, all)
			if published = err == nil; published {
				run.end(res.Revision)
			}
			return res, err
		}
		out, err := run.all.Publish(ctx, left[0].r.id, changes[left[0]], func(ctx context.Context, p fsm.Publication) (fsm.Result, error) {
			return publish(ctx, left[1:], append(all, fsm.RunFiles{Library: left[0].r.id, Publication: p}))
		}, nil)
		return fsm.Result{Revision: out.Revision}, err
	}
	if _, err := publish(ctx, changed, nil); !published {
		return err
	}
	return nil
}

// checkVisible fails if the run may have written files that the agent cannot see, because it would succeed without publishing
// them. A place that the run's patterns match only through a wildcard counts if it has changed or holds files of the library.
func (p *runFiles) checkVisible(odd folder.Odd) error {
	for _, path := range slices.Sorted(maps.Keys(odd)) {
		folded, place := fsm.FoldPath(path), folder.Odd{path: odd[path]}
		named := slices.ContainsFunc(p.writes, func(w string) bool { return strings.HasPrefix(w+"/", folded+"/") })
		matched := odd[path] != folder.NotRegular &&
			(p.mayWrite(path) || slices.ContainsFunc(p.writes, func(w string) bool { return rules.Overlap(w, folded+"/*") }))
		if named || matched && (p.f.ModifiedDuring(p.fence, path) || slices.ContainsFunc(slices.Collect(maps.Keys(p.kept)), place.Hides)) {
			return fmt.Errorf("cannot publish what the run wrote to %s/%s (%s): it must be an ordinary file or directory that the agent's user can read",
				p.r.name, path, odd[path])
		}
	}
	return nil
}

// changed returns the files that the run has written, those that it has changed and may not, and the places that could not be
// examined and are not ignored.
func (p *runFiles) changed(ctx context.Context) (wrote, strays []string, odd folder.Odd, err error) {
	now, odd, err := p.f.Stats(ctx)
	if err != nil {
		return nil, nil, nil, err
	}
	paths := slices.DeleteFunc(differences(p.before, now), odd.Hides)
	shared := p.r.shared.Load()
	var ignore []string
	if row := p.r.all.cfg.Node.View().LibraryByID(p.r.id); row != nil {
		ignore = row.Ignore
	}
	p.r.writing.RLock() // what another run writes is either its own still, or in place already
	defer p.r.writing.RUnlock()
	untouched, err := p.f.Untouched(paths) // by the run: another version was put in place meanwhile
	if err != nil {
		return nil, nil, nil, err
	}
	for _, path := range paths {
		switch {
		case untouched[path], rules.Ignores(ignore, path), p.r.isWritten(path, p):
		case shared && (!p.mayWrite(path) || unfitName(path) != nil || p.f.IsSideFile(path)): // somebody's change
		case p.mayWrite(path):
			wrote = append(wrote, path)
		default:
			strays = append(strays, path)
		}
	}
	maps.DeleteFunc(odd, func(path, _ string) bool { return rules.Ignores(ignore, path) || rules.Ignores(ignore, path+"/") })
	return wrote, strays, odd, nil
}

// differences are the paths at which there is something else, sorted.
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

// beside are the tasks whose runs use the same folder.
func (p *runFiles) beside() []string {
	p.r.writing.RLock()
	defer p.r.writing.RUnlock()
	var out []string
	for _, other := range p.r.runs {
		if other != p {
			out = append(out, other.task)
		}
	}
	return out
}

// take copies what the run has written, and says how the library changes by it. What somebody else has published in place of
// a version that the run began with is not replaced.
func (p *runFiles) take(ctx context.Context, wrote []string) ([]fsm.FileChange, error) {
	var out []fsm.FileChange
	v := p.r.all.cfg.Node.View()
	for _, path := range wrote {
		was, there := p.kept[path]
		c := fsm.FileChange{Path: path, If: fsm.Absent}
		if row := v.File(p.r.id, path); there && was.Revision == 0 && row != nil { // found in the folder, and the same
			was.Revision = row.Modified
		}
		if there {
			c.If = fsm.Match(was.Revision)
		}
		file, err := p.f.Take(ctx, path, p.r.protect)
		switch {
		case err == nil:
			p.taken[path] = file
			c.Content, c.Size, c.Changed, c.Executable = fsm.Content(file.Content), file.Size, fsm.StampOf(file.Changed), file.Executable
			if there && was.Content == file.Content && was.Executable == file.Executable {
				continue // written anew, and the same
			}
		case there && p.f.IsGone(path):
			c.Deleted = true
		default:
			return nil, fmt.Errorf("copy what the run wrote: %w", err)
		}
		if err := fsm.CheckPath(path); err != nil {
			return nil, err
		}
		out = append(out, c)
	}
	return out, nil
}

// Close ends what is left of the run: files that it has changed and not published are put back. With later, this is done when
// the folder is opened the next time, and files stay as they are until then.
func (run *Run) Close(later bool) {
	if !later {
		run.end(0)
	}
}

// end has the folders show what the state says from a revision on; 0: nothing was published.
func (run *Run) end(revision uint64) {
	for _, p := range run.parts {
		if err := p.end(revision); err != nil {
			p.r.log.Warn().Err(err).Str("task", p.task).Msg("the files of a run are not in order yet") // lookAfterRuns tries again
		}
	}
	run.parts = nil
}

// endTimeout is how long it may take to find out what a run has left.
const endTimeout = time.Minute

func (p *runFiles) end(revision uint64) error {
	ctx, cancel := context.WithTimeout(context.Background(), endTimeout)
	defer cancel()
	defer p.r.removeRun(p)
	if _, err := p.r.viewAt(ctx, revision); err != nil {
		return err
	}
	if p.before == nil { // the work has not begun
		return p.finish(p.f.Put, nil, true)
	}
	wrote, strays, _, err := p.changed(ctx)
	if err != nil {
		return err
	}
	if p.r.shared.Load() {
		// Of what has changed nobody can tell what was people's. So after a failure it goes aside; and else what they have saved
		// on top of what the run wrote is a change of its own.
		if revision == 0 {
			return p.finish(p.putOver, wrote, true)
		}
		if err := p.f.Propose(slices.Collect(maps.Values(p.taken))); err != nil {
			return err
		}
		return p.finish(p.r.putShared(p.f), wrote, true)
	}
	if err := p.f.Note(wrote, p.taken); err != nil {
		return err
	}
	return p.finish(p.f.Put, slices.Concat(wrote, strays), revision > 0)
}

// putOver is Put over what a failed run has written. What stays in a shared folder must not pass for somebody's change.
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

// removeRun has the copy put in place what it has held back for a run, as far as finish did not.
func (r *replica) removeRun(p *runFiles) {
	r.writing.Lock()
	defer r.writing.Unlock()
	delete(r.runs, p.fence)
	r.mu.Lock()
	defer r.mu.Unlock()
	for path, file := range r.held {
		if p.mayWrite(path) {
			delete(r.held, path)
			r.missing[path], r.blocked[path] = file, time.Time{} // which is tried at once
		}
	}
}

// finish puts in place what the state has at these paths, and what was held back. What is there goes aside, unless it was
// noted. With last, nobody looks at the files of the run again.
func (p *runFiles) finish(put func([]folder.File) ([]folder.File, error), paths []string, last bool) error {
	r := p.r
	r.writing.Lock()
	defer r.writing.Unlock()
	delete(r.runs, p.fence)
	r.mu.Lock()
	for path := range r.held {
		if p.mayWrite(path) {
			delete(r.held, path)
			paths = append(paths, path)
		}
	}
	r.mu.Unlock()
	slices.Sort(paths)
	v := r.all.cfg.Node.View()
	var batch []folder.File
	for _, path := range slices.Compact(paths) {
		file := folder.File{Path: path, Revision: v.Revision(), Deleted: true}
		if row := v.File(r.id, path); row != nil {
			file = fileOf(row)
		}
		batch = append(batch, file)
	}
	for some := range slices.Chunk(batch, folder.MaxPut) {
		if err := r.putNow(put, some); err != nil {
			r.block(p.f, some, err)
		}
	}
	if !last {
		_, _, err := p.f.KeepPast(p.mayWrite)
		return err
	}
	if r.shared.Load() { // see Watcher.Hold
		return p.f.EndRun(p.fence)
	}
	spare := slices.Concat(batch, slices.Collect(maps.Values(p.kept)), slices.Collect(maps.Values(p.taken)))
	return errors.Join(p.f.DropSpare(spare), p.f.EndRun(p.fence))
}

// An engine may go on writing after its run has failed, or this node has stopped. So the files of such runs are looked at
// again for a while.
const (
	lookEvery = time.Minute
	lookFor   = time.Hour
)

// lookAfterRuns puts files in order that runs have left behind.
func (r *replica) lookAfterRuns(ctx context.Context, f *folder.Folder) error {
	now := r.all.cfg.Node.Now()
	if r.lookedIn == f && now.Sub(r.looked) < lookEvery {
		return nil
	}
	r.lookedIn, r.looked = f, now
	begun, err := f.BegunRuns()
	maps.DeleteFunc(r.left, func(fence uint64, _ time.Time) bool { return begun[fence] == nil })
	for fence, writes := range begun {
		p := &runFiles{r: r, f: f, task: "that did not end", fence: fence, writes: writes}
		if r.addRun(p) != nil { // it goes on, or another one writes these files now
			continue
		}
		if r.left[fence].IsZero() {
			r.left[fence] = now.Add(lookFor)
		}
		err = errors.Join(err, p.lookAfter(ctx, r.shared.Load() || !now.Before(r.left[fence])))
		r.removeRun(p)
	}
	if err != nil {
		return fmt.Errorf("put the files of a run in order that did not end: %w", err)
	}
	return nil
}

// lookAfter is end without knowing how the folder was before the run: it looks at what that may have written alone.
func (p *runFiles) lookAfter(ctx context.Context, last bool) error {
	there, _, err := p.f.Stats(ctx)
	if err != nil {
		return err
	}
	v := p.r.all.cfg.Node.View()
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
			if !untouched[file.Path] || present == file.Deleted || present && fsm.Content(file.Content) != now.Content {
				wrote = append(wrote, file.Path)
			}
		}
	}
	if !p.r.shared.Load() { // see end
		if err := p.f.Note(wrote, nil); err != nil {
			return err
		}
	}
	strangers, err := p.strangers(there)
	if err != nil || len(wrote)+len(strangers) == 0 && !last {
		return err
	}
	return p.finish(p.putOver, append(wrote, strangers...), last)
}

// strangers are files that the run may have made: they are newer than its beginning, and nothing else is known of them. So
// they are not noted, and go aside. In a shared folder older ones count, too, for programs keep the times of what they copy: all
// that could be published was when the run began, and these would be now.
func (p *runFiles) strangers(there map[string]folder.Stat) ([]string, error) {
	began, err := p.f.RunBegan(p.fence)
	if err != nil {
		return nil, err
	}
	var ignore []string
	if row := p.r.all.cfg.Node.View().LibraryByID(p.r.id); row != nil {
		ignore = row.Ignore
	}
	var out []string
	for path, is := range there {
		made := is.Changed >= began.UnixNano() || p.r.shared.Load() && unfitName(path) == nil
		if made && p.mayWrite(path) && !rules.Ignores(ignore, path) {
			out = append(out, path)
		}
	}
	return out, nil
}
