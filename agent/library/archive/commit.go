package archive

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/durable"
)

// coarse is the timestamp resolution of the least precise file systems.
const coarse = 2 * time.Second

// Has reports whether the archive already contains a version, judging by the file's size and modification time.
func (a *Archive) Has(f File) bool {
	is, ok := a.byPlace[f.place()]
	return ok && is.sameAs(f) && a.untouched(is)
}

func (a *Archive) untouched(f File) bool {
	info, err := os.Lstat(a.in("", f.place()))
	return err == nil && info.Mode().IsRegular() && info.Size() == f.Size && info.ModTime().Sub(f.Changed).Abs() <= coarse
}

// Bring registers a version for the next Commit and returns the path that the caller must write it to. An interrupted backup may
// have left a file there.
func (a *Archive) Bring(f File) string {
	a.brought[f.staged()] = f
	return a.in(incoming, f.staged())
}

// Link adds a version to the next Commit by hard-linking an identical file of Source, for example when a current version has
// become a past one. It reports whether it succeeded.
func (a *Archive) Link(f File) bool {
	from := a.Source()
	is := from.byPlace[f.place()]
	if !is.sameAs(f) {
		is = from.same[f.Content]
	}
	if !is.sameAs(f) || !from.untouched(is) {
		return false
	}

	// The first attempt fails only for a directory's first file, or for one that an interrupted backup has left.
	name, to := from.in("", is.place()), a.in(incoming, f.staged())
	if os.Link(name, to) != nil && cmp.Or(a.makeDir(filepath.Dir(to)), os.RemoveAll(to), os.Link(name, to)) != nil {
		return false
	}
	a.Bring(f)
	return true
}

// Commit atomically updates the archive to match m. Each file in m must have been added with Bring or Link, or satisfy Has.
func (a *Archive) Commit(m Manifest) error {
	for _, f := range m.Files {
		if _, ok := a.brought[f.staged()]; ok {
			if info, err := os.Lstat(a.in(incoming, f.staged())); err != nil || info.Size() != f.Size {
				return fmt.Errorf("%s is no longer in %s: another backup may be writing to the same directory", f.Path, a.in(incoming, ""))
			}
		} else if !a.Has(f) {
			return fmt.Errorf("%s was modified during the backup", a.in("", f.place()))
		}
	}
	if err := a.makeDir(a.in(incoming, "")); err != nil {
		return err
	}
	if err := a.write(m); err != nil {
		return err
	}
	if err := filepath.WalkDir(a.in(incoming, ""), a.finishIncoming); err != nil {
		return err
	}
	if err := a.change(func() error { return durable.Rename(a.in(incoming, ""), a.in(ready, "")) }); err != nil {
		return err
	}
	clear(a.brought)
	return a.settle()
}

func (a *Archive) write(m Manifest) error {
	b, err := json.MarshalIndent(m, "", " ")
	if err != nil {
		return err
	}
	f, err := os.Create(a.in(incoming, manifest))
	if err != nil {
		return err
	}
	_, err = f.Write(append(b, '\n'))
	return errors.Join(err, f.Sync(), f.Close())
}

// finishIncoming removes the remains of an interrupted commit from incoming and syncs its directories.
func (a *Archive) finishIncoming(name string, d fs.DirEntry, err error) error {
	if err != nil {
		return err
	}
	if d.IsDir() {
		return durable.SyncDir(name)
	}
	staged, err := filepath.Rel(a.in(incoming, ""), name)
	if err != nil {
		return err
	}
	if staged = filepath.ToSlash(staged); a.brought[staged].Path == "" && staged != manifest {
		return a.change(func() error { return durable.Remove(name) })
	}
	return nil
}

// settle moves the files in ready to their final paths. It can resume after an interruption at any point.
func (a *Archive) settle() error {
	next, err := a.read(filepath.Join(ready, manifest))
	// The manifest is gone from ready, so everything has been moved, and only the directory is left to remove.
	if errors.Is(err, fs.ErrNotExist) {
		return os.RemoveAll(a.in(ready, ""))
	}
	if err != nil {
		return err
	}
	old, err := a.read(manifest)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := a.removeOld(old, next); err != nil {
		return err
	}
	dirs := map[string]bool{}
	for _, f := range next.Files {
		from, to := a.in(ready, f.staged()), a.in("", f.place())
		if !isFile(from) { // There is nothing to move if the file is unchanged, or was moved before an interruption.
			continue
		}
		if dir := filepath.Dir(to); !dirs[dir] {
			if err := a.makeDir(dir); err != nil {
				return err
			}
		}
		if err := a.change(func() error { return durable.Move(from, to) }); err != nil {
			return err
		}
		for dir := filepath.Dir(to); !dirs[dir] && len(dir) >= len(a.in("", "")); dir = filepath.Dir(dir) {
			dirs[dir] = true
		}
	}
	for dir := range dirs {
		if err := durable.SyncDir(dir); err != nil {
			return err
		}
	}
	if err := a.change(func() error { return durable.Rename(a.in(ready, manifest), a.in("", manifest)) }); err != nil {
		return err
	}
	a.use(next)
	return a.change(func() error { return os.RemoveAll(a.in(ready, "")) })
}

func (a *Archive) change(do func() error) error {
	if a.step != nil {
		if err := a.step(); err != nil {
			return err
		}
	}
	return do()
}

// removeOld removes the files that the next manifest does not list. It must run first, because a new directory may need the name of
// an old file. On a case-insensitive file system, an old name may refer to a new file that has already been moved, which must stay.
func (a *Archive) removeOld(old, next Manifest) error {
	stays, folded := map[string]bool{}, map[string]File{}
	for _, f := range next.Files {
		stays[f.place()] = true
		folded[strings.ToLower(f.place())] = f
	}
	for _, f := range old.Files {
		name := a.in("", f.place())
		// Keep the old name if a new file that differs only in letter case has already been moved into place, because the old name may now
		// refer to that file.
		respelled, ok := folded[strings.ToLower(f.place())]
		if stays[f.place()] || ok && !isFile(a.in(ready, respelled.staged())) || !isFile(name) {
			continue
		}
		if err := a.change(func() error { return durable.Remove(name) }); err != nil {
			return err
		}
		for dir := filepath.Dir(name); len(dir) > len(a.in("", "")) && os.Remove(dir) == nil; { // Remove empty parents.
			dir = filepath.Dir(dir)
		}
	}
	return nil
}
