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
		p := &runFiles{r: r, f: f, task: "that did not end", fence: fence, writes: writes, consumes: f.IsConsuming(fence)}
		if r.addRun(p) != nil { // Skip the cleanup if the run is still active, or if another run is writing these files.
			continue
		}
		if r.loop.recheckUntil[fence].IsZero() {
			r.loop.recheckUntil[fence] = now.Add(recheckFor)
		}
		// The run may be an earlier release's, or the mode has changed since. A shared folder is checked only once,
		// because later changes to these files may be those of users.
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
	there := maps.Clone(listing.Files)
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
			otherContent := present && fsm.Content(file.Content) != now.Content
			// Revert a file that has changed on the disk, or whose indexed version is not the cluster's.
			if !untouched[file.Path] || present == file.Deleted || otherContent {
				wrote = append(wrote, file.Path)
			}
		}
	}
	unindexedOutput, err := p.unindexedOutput(there)
	paths := slices.Concat(wrote, unindexedOutput)
	if err != nil || len(paths) == 0 && !last {
		return err
	}
	p.keeping = p.f.NewKeeping()
	return p.finish(p.takeBack(wrote), paths, last)
}

// unindexedOutput returns the unindexed files that the run may have created, judging by their modification times. They have no record
// in the index, so they will be set aside. In a shared folder it also returns files with older times, because programs preserve times
// when they copy, and the watcher would publish them.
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
