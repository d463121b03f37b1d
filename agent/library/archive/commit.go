package archive

import (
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

// coarse is how exactly the worst file systems keep times.
const coarse = 2 * time.Second

// Has reports whether a version is in its place already, as far as its size and time tell.
func (a *Archive) Has(f File) bool {
	is, ok := a.byPlace[f.place()]
	return ok && is.sameAs(f) && a.untouched(is)
}

func (a *Archive) untouched(f File) bool {
	info, err := os.Lstat(a.in("", f.place()))
	return err == nil && info.Mode().IsRegular() && info.Size() == f.Size && info.ModTime().Sub(f.Changed).Abs() <= coarse
}

// Bring says where a version has to be written that Commit shall take. Something may be there from an interrupted change.
func (a *Archive) Bring(f File) string {
	a.brought[f.staged()] = f
	return a.in(incoming, f.staged())
}

// Link brings a version that is here under another name, as when it became a past one. It reports false where that cannot be
// done.
func (a *Archive) Link(f File) bool {
	is, ok := a.same[f.Content]
	if !ok || !is.sameAs(f) || !a.untouched(is) {
		return false
	}
	to := a.in(incoming, f.staged())
	if a.makeDir(filepath.Dir(to)) != nil {
		return false
	}
	os.Remove(to) //nolint:errcheck // then there is no link
	if os.Link(a.in("", is.place()), to) != nil {
		return false
	}
	a.Bring(f)
	return true
}

// Commit makes the directory hold what the manifest lists: what was brought, and what Has reports. It is done whole or not
// at all.
func (a *Archive) Commit(m Manifest) error {
	for _, f := range m.Files {
		if _, ok := a.brought[f.staged()]; ok {
			if info, err := os.Lstat(a.in(incoming, f.staged())); err != nil || info.Size() != f.Size {
				return fmt.Errorf("%s is not in %s any more: another backup may write to it", f.Path, a.in(incoming, ""))
			}
		} else if !a.Has(f) {
			return fmt.Errorf("%s was changed meanwhile", a.in("", f.place()))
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

// finishIncoming removes what an interrupted change has left, and sees to it that the rest outlasts a power cut.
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

// settle puts in place what is ready. It may have been interrupted at any point before.
func (a *Archive) settle() error {
	next, err := a.read(filepath.Join(ready, manifest))
	if errors.Is(err, fs.ErrNotExist) { // all is in place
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
		if !isFile(from) {
			continue
		}
		if err := a.makeDir(filepath.Dir(to)); err != nil {
			return err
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

// removeOld removes the files that the next manifest does not have, first of all: one may be where a folder comes. Where
// letters of both cases are one, an old name may be that of a file which is in its new place already.
func (a *Archive) removeOld(old, next Manifest) error {
	stays, folded := map[string]bool{}, map[string]File{}
	for _, f := range next.Files {
		stays[f.place()] = true
		folded[strings.ToLower(f.place())] = f
	}
	for _, f := range old.Files {
		name := a.in("", f.place())
		if as, ok := folded[strings.ToLower(f.place())]; stays[f.place()] || ok && !isFile(a.in(ready, as.staged())) || !isFile(name) {
			continue
		}
		if err := a.change(func() error { return durable.Remove(name) }); err != nil {
			return err
		}
		for dir := filepath.Dir(name); len(dir) > len(a.in("", "")) && os.Remove(dir) == nil; { // as long as they are empty
			dir = filepath.Dir(dir)
		}
	}
	return nil
}
