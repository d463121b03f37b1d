package folder

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
)

// A run of a task writes files in place. Until it is over, runs/FENCE says which:
//
//	BeginRun, KeepPast -> the engine writes -> Take -> (published, or not) -> Note, Put -> DropSpare, EndRun
//
// After a crash the note is still there, and whoever opens the folder puts those files in order by the state.
const runs = own + "/runs"

// BeginRun notes which files a run may write, before it does. patterns are of the caller's kind.
func (f *Folder) BeginRun(fence uint64, patterns []string) error {
	b, err := json.Marshal(patterns)
	if err != nil {
		return err
	}
	if err := f.root.MkdirAll(runs, 0o700); err != nil {
		return err
	}
	return f.writeSynced(runName(fence), b)
}

// EndRun forgets what BeginRun noted.
func (f *Folder) EndRun(fence uint64) error {
	if err := f.remove(runName(fence)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func runName(fence uint64) string { return runs + "/" + strconv.FormatUint(fence, 10) }

// RunBegan is when BeginRun noted a run, by the clock of the file system.
func (f *Folder) RunBegan(fence uint64) (time.Time, error) {
	info, err := f.root.Lstat(runName(fence))
	if err != nil {
		return time.Time{}, err
	}
	return info.ModTime(), nil
}

// BegunRuns are the patterns of runs that did not end, by fence.
func (f *Folder) BegunRuns() (map[uint64][]string, error) {
	all, err := fs.ReadDir(f.root.FS(), runs)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	out := map[uint64][]string{}
	for _, e := range all {
		fence, no := strconv.ParseUint(e.Name(), 10, 64)
		if no != nil { // one that was not written whole: its run did not begin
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

// ModifiedDuring reports whether a file or directory has been modified since BeginRun noted a run.
func (f *Folder) ModifiedDuring(fence uint64, name string) bool {
	began, err := f.RunBegan(fence)
	info, statErr := f.root.Lstat(name)
	return err != nil || statErr != nil || !info.ModTime().Before(began)
}

// Untouched are those of some paths at which there is what was put there last, or nothing where nothing should be.
func (f *Folder) Untouched(paths []string) (map[string]bool, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	had, err := f.idx.look(paths)
	out := map[string]bool{}
	for _, r := range had {
		if r.Path != "" && f.untouched(r) {
			out[r.Path] = true
		}
	}
	return out, err
}

// KeepPast copies versions that are in place to past, so that they stay when somebody writes over them. It returns all that
// fit, and those of them which others have changed already: their bytes are not here.
func (f *Folder) KeepPast(fits func(path string) bool) (all, changed []File, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	err = f.idx.each("", func(r record) bool {
		if !r.Deleted && !IsDirEntry(r.Path) && fits(r.Path) {
			all = append(all, r.File)
		}
		return true
	})
	if err != nil {
		return nil, nil, err
	}
	changed, err = f.hold(all)
	return all, changed, err
}

// hold copies versions that are in place to past. It returns those that others have changed already.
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
		temp := swap + "/" + file.Content.String() + copying // removed at the next start, if it comes to that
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

// Take copies a file that others have written to incoming, from where other nodes get it. keep is told the name of its bytes
// before they are there. Take fails with content.ErrChanged if the file changes meanwhile, unless it is a log that grows.
func (f *Folder) Take(ctx context.Context, name string, keep func(content.ID)) (File, error) {
	if IsDirEntry(name) {
		return File{Path: name, Content: content.New().ID(), Changed: f.cfg.Now(), Taken: dirStat()}, nil
	}
	from, err := f.root.Open(name)
	if err != nil {
		return File{}, err
	}
	defer from.Close()
	info, err := from.Stat()
	if err != nil {
		return File{}, err
	}
	before := statOf(info)
	in, err := f.Create(before.Size)
	if err != nil {
		return File{}, err
	}
	defer in.Close()
	buffer := make([]byte, min(before.Size+1, bufferSize))
	if _, err := io.CopyBuffer(struct{ io.Writer }{in}, readerUntil{ctx, io.LimitReader(from, before.Size)}, buffer); err != nil {
		return File{}, err
	}
	keep(in.Named())
	id, size, err := in.Finish()
	if err != nil {
		return File{}, err
	}
	var after Stat
	if info, err = f.root.Lstat(name); err == nil {
		after = statOf(info)
	}
	grew := IsLog(name) && after.Inode == before.Inode && after.Size > before.Size
	if size != before.Size || after != before && !grew {
		return File{}, &fs.PathError{Op: "read", Path: name, Err: content.ErrChanged}
	}
	return File{Path: name, Content: id, Size: size, Changed: time.Unix(0, before.Changed), Executable: before.Executable, Taken: before}, nil
}

// readerUntil reads until ctx ends.
type readerUntil struct {
	ctx context.Context
	r   io.Reader
}

func (r readerUntil) Read(p []byte) (int, error) {
	if r.ctx.Err() != nil {
		return 0, context.Cause(r.ctx)
	}
	return r.r.Read(p)
}

// Note records what a run has left at some paths as if it had been put there: Put keeps what it replaces in past, from where
// Sweep removes it, and not aside. known are files whose bytes have been named already.
func (f *Folder) Note(paths []string, known map[string]File) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	had, err := f.idx.look(paths)
	if err != nil {
		return err
	}
	var now []record
	for i, name := range paths {
		r := record{File: known[name]}
		info, err := f.root.Lstat(name)
		switch {
		case errors.Is(err, fs.ErrNotExist) || notADirectory(err):
			r = record{File: File{Path: name, Deleted: true}}
		case err != nil:
			return err
		case r.Path != "" && statOf(info) == r.Taken:
			r = recordOf(r.File, r.Taken)
		default:
			if r, err = f.look(name); errors.Is(err, content.ErrChanged) {
				continue // somebody still writes it: it goes aside
			} else if err != nil {
				return err
			}
		}
		r.Revision = max(had[i].Revision, 1)
		now = append(now, r)
	}
	return f.idx.end(nil, now)
}

// DropSpare removes what KeepPast and Take copied of versions that are in place.
func (f *Folder) DropSpare(files []File) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	paths := make([]string, len(files))
	for i := range files {
		paths[i] = files[i].Path
	}
	had, err := f.idx.look(paths)
	if err != nil {
		return err
	}
	for i, file := range files {
		if had[i].Content != file.Content || had[i].Deleted || !f.untouched(had[i]) {
			continue
		}
		if err := f.syncFile(file.Path); err != nil { // then the copy stays
			continue
		}
		f.moving.Lock()
		for _, name := range []string{incoming + "/" + file.Content.String(), past + "/" + file.Content.String()} {
			if e := f.remove(name); !errors.Is(e, fs.ErrNotExist) {
				err = errors.Join(err, e)
			}
		}
		f.moving.Unlock()
	}
	return err
}

func (f *Folder) syncFile(name string) error {
	file, err := f.root.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}

// IsGone reports whether there is nothing at a path.
func (f *Folder) IsGone(name string) bool {
	_, err := f.root.Lstat(name)
	return errors.Is(err, fs.ErrNotExist) || notADirectory(err)
}
