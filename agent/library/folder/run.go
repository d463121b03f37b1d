package folder

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
)

// A task run writes directly to the files in the folder. Until it ends, the file runs/FENCE lists the patterns that it may write.
//
//	BeginRun, KeepPast -> the engine writes -> Take -> published: Note, Put, KeepTaken -> EndRun
//	                                                -> failed: Put with File.KeepIn    -> EndRun
//
// That file survives a crash, so the next agent to open the folder can restore the matching files from the cluster state.
const runs = own + "/runs"

// BeginRun durably records which files a run may write. Call it before the run starts. The patterns are case-folded.
func (f *Folder) BeginRun(fence uint64, patterns []string) error {
	f.sparing.Lock()
	defer f.sparing.Unlock()
	b, err := json.Marshal(patterns)
	if err != nil {
		return err
	}
	if err := f.root.MkdirAll(runs, 0o700); err != nil {
		return err
	}
	return f.writeSynced(runName(fence), b)
}

// consumesSuffix ends the name of the empty file that MarkConsuming adds to a record. Earlier releases ignore that file.
const consumesSuffix = ".consumes"

// MarkConsuming durably adds to a run's record that its output may be all that is left of its input.
func (f *Folder) MarkConsuming(fence uint64) error {
	return f.writeSynced(runName(fence)+consumesSuffix, nil)
}

// IsConsuming reports whether MarkConsuming was called for an unfinished run.
func (f *Folder) IsConsuming(fence uint64) bool { return !f.IsGone(runName(fence) + consumesSuffix) }

// EndRun deletes the record that BeginRun made.
func (f *Folder) EndRun(fence uint64) error {
	f.sparing.Lock()
	defer f.sparing.Unlock()
	f.noSpares = false
	if err := ignore(f.remove(runName(fence)), fs.ErrNotExist); err != nil {
		return err
	}

	var err error
	for _, suffix := range []string{consumesSuffix, ".program", ".tasks"} { // Earlier releases kept the last two beside the record.
		err = errors.Join(err, ignore(f.root.Remove(runName(fence)+suffix), fs.ErrNotExist))
	}
	return err
}

func runName(fence uint64) string { return runs + "/" + strconv.FormatUint(fence, 10) }

// RunBegan returns when BeginRun recorded a run, by the file system's clock.
func (f *Folder) RunBegan(fence uint64) (time.Time, error) {
	info, err := f.root.Lstat(runName(fence))
	if err != nil {
		return time.Time{}, err
	}
	return info.ModTime(), nil
}

// BegunRuns returns the patterns of all unfinished runs, by fencing token.
func (f *Folder) BegunRuns() (map[uint64][]string, error) {
	all, err := fs.ReadDir(f.root.FS(), runs)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	out := map[uint64][]string{}
	for _, e := range all {
		fence, no := strconv.ParseUint(e.Name(), 10, 64)
		if no != nil { // This is a temporary file of BeginRun, or one with a suffix.
			continue
		}
		var patterns []string
		b, e := f.root.ReadFile(runName(fence))
		if e == nil {
			e = json.Unmarshal(b, &patterns)
		}
		if e != nil {
			return nil, fmt.Errorf("read which files a run wrote (%s): %w", runName(fence), e)
		}
		out[fence] = patterns
	}
	return out, err
}

// Untouched returns the paths that still match the index: the installed file is unchanged, or the deleted file is still absent.
func (f *Folder) Untouched(paths []string) (map[string]bool, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	had, err := f.idx.lookup(paths)
	out := map[string]bool{}
	for _, r := range had {
		if r.Path != "" && f.pristine(r) {
			out[r.Path] = true
		}
	}
	return out, err
}

// isUnused reports whether a version can replace a file without taking anything from a run: the file is as the index records it, and
// certainly not open for writing.
func (f *Folder) isUnused(name string, had record) bool {
	if IsDirEntry(name) {
		return had.Path == "" || f.untouched(had)
	}
	if had.Path == "" || had.Deleted {
		_, err := f.root.Lstat(name) // A directory with that name, or a file in place of a parent, is in the way too.
		return errors.Is(err, fs.ErrNotExist)
	}
	return f.pristine(had) && f.Writers(name) == NoWriters
}

// KeepPast copies the installed versions whose paths satisfy matches to past, so that they survive being overwritten. It reuses the copies
// of earlier runs. It returns all matching versions, and those that must be installed again, because another program has changed them or
// their time lags behind.
func (f *Folder) KeepPast(matches func(path string) bool) (all, changed []File, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var files []File
	err = f.idx.each("", func(r record) bool {
		if r.Deleted || !matches(r.Path) {
			return true
		}
		intact := f.untouched(r)
		if !intact {
			_, intact = f.withContent(r)
		}
		if _, lags := f.needsTime(r.File, r); lags || !intact {
			changed = append(changed, r.File)
		}
		if all = append(all, r.File); !IsDirEntry(r.Path) {
			files = append(files, r.File)
		}
		return true
	})
	if err != nil {
		return nil, nil, err
	}
	lost, err := f.hold(files)
	changed = append(changed, lost...)
	slices.SortFunc(changed, func(a, b File) int { return strings.Compare(a.Path, b.Path) })
	return all, slices.Compact(changed), err
}

// hold copies installed versions to past. It returns those that another program has already changed.
func (f *Folder) hold(all []File) (changed []File, err error) {
	if err := f.syncArrived(); err != nil {
		return nil, err
	}
	var small []string // copies that are synced together
	for _, file := range all {
		name := past + "/" + file.Content.String()
		if _, err := f.root.Lstat(name); err == nil {
			continue
		}
		f.moving.Lock()
		err := f.toPast(incoming+"/"+file.Content.String(), file.Content)
		f.moving.Unlock()
		if err == nil {
			continue
		}
		temp := swap + "/" + file.Content.String() + copying // After a crash, the next start removes it.
		err = f.copyContent(file.Content, temp)
		switch {
		case errors.Is(err, ErrDamaged), errors.Is(err, fs.ErrNotExist):
			changed = append(changed, file)
		case err != nil:
			return nil, fmt.Errorf("keep a copy of %s: %w", file.Path, err)
		default:
			if err := f.toPast(temp, file.Content); err != nil {
				return nil, err
			}
			if file.Size < syncAlone {
				small = append(small, name)
			}
		}
	}
	return changed, errors.Join(f.syncFiles(small), f.syncDir(past))
}

// Note records the files that a run wrote as if they were installed versions. When Put replaces them, they go to past, where Sweep
// removes them, instead of being set aside. known holds the files that have already been hashed.
func (f *Folder) Note(paths []string, known map[string]File) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	had, err := f.idx.lookup(paths)
	if err != nil {
		return err
	}
	var now []record
	for i, name := range paths {
		r := record{File: known[name]}
		info, err := f.root.Lstat(name)
		switch {
		case errors.Is(err, fs.ErrNotExist), notADirectory(err), err == nil && info.IsDir():
			r = record{File: File{Path: name, Deleted: true}}
		case err != nil:
			return err
		case r.Path != "" && statOf(info) == r.Taken:
			r = recordOf(r.File, r.Taken)
		default:
			if r, err = f.examine(name); errors.Is(err, content.ErrChanged) {
				continue // It is still being written, so it will be set aside.
			} else if err != nil {
				return err
			}
		}
		r.Revision = max(had[i].Revision, 1) // The record needs a revision, because Put would set aside a file without one.
		now = append(now, r)
	}
	return f.idx.end(nil, now)
}

// Discard moves the links and special files of a failed run to keepIn, and removes those of its directories that are empty.
func (f *Folder) Discard(special, dirs []string, keepIn string) (err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, name := range special {
		err = errors.Join(err, ignore(f.keepAs(name, path.Join(keepIn, name)), fs.ErrNotExist))
	}
	for _, dir := range slices.Backward(slices.Sorted(slices.Values(dirs))) {
		f.removeFolder(dir)
	}
	return err
}

// RestoreDir creates a directory, unless a file has taken its place or that of a parent.
func (f *Folder) RestoreDir(dir string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, err := f.root.Lstat(dir); errors.Is(err, fs.ErrNotExist) {
		return (&putRun{f: f, dirs: map[string]bool{}}).makeFolders(dir)
	}
	return nil
}

func (f *Folder) syncFile(name string) error {
	file, err := f.root.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}

// IsGone reports whether a path does not exist.
func (f *Folder) IsGone(name string) bool {
	_, err := f.root.Lstat(name)
	return errors.Is(err, fs.ErrNotExist) || notADirectory(err)
}
