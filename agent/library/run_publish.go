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

// This file finds the output of a run, and publishes it.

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

// NeedsComplete reports whether the run publishes the file with this absolute path, and the file is useless if it is cut short. That
// excludes logs, which every child of a program inherits. The path must have no symbolic links.
func (run *Run) NeedsComplete(name string) bool {
	return slices.ContainsFunc(run.parts, func(p *runFiles) bool {
		dir, err := filepath.EvalSymlinks(p.f.Dir())
		path, inside := strings.CutPrefix(filepath.ToSlash(name), filepath.ToSlash(dir)+"/")
		isDeclared := err == nil && inside && p.mayWrite(path)
		return isDeclared && !Ignores(p.ignored(), path) && !folder.IsLog(path)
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
		mayRepeat := run.cfg.Program && !isVerdict && time.Since(failed) < republishFor
		if err == nil || !mayRepeat {
			return run.final(err)
		}
		interrupted := cadence.Sleep(ctx, retryEvery)
		if interrupted != nil {
			return run.final(err)
		}
	}
}

func (run *Run) publish(ctx context.Context, commit func(context.Context, []fsm.RunFiles) (fsm.Result, error)) error {
	changes := map[*runFiles][]fsm.FileChange{}
	var changed []*runFiles
	stray := &StrayError{}
	for _, p := range run.parts {
		if p.implicit || p.r.shared.Load() { // Flush has checked it, or it has become writable.
			continue
		}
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
			run.succeeded = err == nil
			if run.succeeded {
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
	ignore := p.ignored()
	p.r.runsMu.RLock() // With the lock, another run's files are either still reserved or already installed.
	defer p.r.runsMu.RUnlock()
	untouched, err := p.f.Untouched(paths) // Untouched paths differ from p.before only because a version was installed during the run.
	if err != nil {
		return nil, nil, now, err
	}
	for _, path := range paths {
		switch {
		case untouched[path], Ignores(ignore, path), p.r.isWritten(path, p):
		case p.mayWrite(path):
			wrote = append(wrote, path)
		case glob.Generated(path): // Python writes its caches next to any script that it runs.
		case p.wasTemporary(path):
		default:
			strays = append(strays, path)
		}
	}
	strays = slices.DeleteFunc(strays, p.spare)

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

// isPublished reports whether the library has a file at a path.
func (p *runFiles) isPublished(path string) bool {
	_, there := p.r.libs.cfg.Node.View().File(p.r.id, path).Present()
	return there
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
		if file, ok := arrived[path]; ok && !isFile && !there {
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
			c.Deleted = true
			if there {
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
		if overtaken || isUnchanged(p.f, file, was, p.before.Files[path]) {
			continue
		}
		c.Content, c.Size, c.Changed, c.Executable = fsm.Content(file.Content), file.Size, modifiedStamp(file), file.Executable
		out = append(out, c)
	}
	return out, nil
}
