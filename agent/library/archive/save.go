package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
)

// Errors that an open function returns to leave a file out.
var (
	ErrSkip        = errors.New("skip this file")
	ErrUnavailable = errors.New("the file is unavailable") // Save lists such a file in Manifest.Missing.
)

var errChecksum = errors.New("the copy has the wrong checksum: check the disk of the backup")

// Save writes a new archive with the files of m, and verifies each by reading it back. Files that are intact in the archive at
// previous become hard links, if the file system has them. open provides the others.
func Save(ctx context.Context, dir, previous string, m Manifest, open func(File) (*os.File, error)) error {
	a, err := Create(dir, makePrivateDir)
	if err != nil {
		return err
	}
	old, _ := Open(previous) // A missing or damaged archive lists no files.
	saved := make([]File, 0, len(m.Files))
	for _, f := range m.Files {
		err := a.add(ctx, old, f, open)
		// Take an unavailable file from the previous backup, which will be pruned and may have its last copy: under an earlier name, or in
		// an earlier version.
		if errors.Is(err, ErrUnavailable) {
			older, ok := old.same[f.Content]
			if !ok || verify(ctx, old.Name(older), older) != nil {
				m.Missing = append(m.Missing, f.Path)
				if older, ok = old.Current(f.Path); !ok || verify(ctx, old.Name(older), older) != nil {
					continue
				}
				f = older
			}
			err = a.add(ctx, old, f, func(File) (*os.File, error) { return os.Open(old.Name(older)) })
		}
		if err == nil {
			saved = append(saved, f)
		} else if !errors.Is(err, ErrSkip) {
			return fmt.Errorf("%s: %w", f.Path, err)
		}
	}
	m.Files = saved
	if err := ctx.Err(); err != nil { // Fail if ctx was canceled, because that may be the only reason that a file seemed unavailable.
		return err
	}
	return a.Commit(m)
}

// Fill adds the files that Save had to leave out, and returns the paths that are still missing. current returns a path's current
// version, or false if the file has been removed.
func Fill(ctx context.Context, dir string, current func(string) (File, bool), open func(File) (*os.File, error)) ([]string, error) {
	a, err := Create(dir, makePrivateDir)
	if err != nil {
		return nil, err
	}
	m, added := a.Manifest, map[string]File{}
	m.Missing = nil
	for _, path := range a.Missing {
		f, ok := current(path)
		if !ok {
			continue
		}
		switch err := a.add(ctx, a, f, open); {
		case err == nil:
			added[path] = f
		case errors.Is(err, ErrUnavailable):
			m.Missing = append(m.Missing, path)
		case !errors.Is(err, ErrSkip):
			return a.Missing, fmt.Errorf("%s: %w", path, err)
		}
	}
	if len(added) == 0 {
		return m.Missing, nil
	}
	m.Files = slices.DeleteFunc(slices.Clone(m.Files), func(f File) bool { return added[f.Path].Path != "" })
	m.Files = slices.AppendSeq(m.Files, maps.Values(added))
	return m.Missing, a.Commit(m)
}

func makePrivateDir(dir string) error { return os.MkdirAll(dir, 0o700) }

// add prepares f for the next Commit. It hard-links the file from the archive old if it is intact there, and otherwise copies it from the
// file that open returns.
func (a *Archive) add(ctx context.Context, old *Archive, f File, open func(File) (*os.File, error)) error {
	to := a.Bring(f)
	if err := errors.Join(ctx.Err(), a.makeDir(filepath.Dir(to)), os.RemoveAll(to)); err != nil {
		return err
	}
	if old.Has(f) && verify(ctx, old.Name(f), f) == nil && os.Link(old.Name(f), to) == nil {
		return nil
	}
	err := copyFile(ctx, to, f, open)
	if err != nil {
		delete(a.brought, f.staged())
	}
	return err
}

func copyFile(ctx context.Context, name string, f File, open func(File) (*os.File, error)) error {
	if err := folder.CheckSpace(filepath.Dir(name), f.Size); err != nil {
		return err
	}
	from, err := open(f)
	if err != nil {
		return err
	}
	defer from.Close()
	defer context.AfterFunc(ctx, func() { from.Close() })()
	mode := fs.FileMode(0o600)
	if f.Executable {
		mode = 0o700
	}
	to, err := os.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, mode)
	if err != nil {
		return err
	}
	_, err = io.Copy(to, from)
	if err = errors.Join(err, to.Sync(), to.Close(), os.Chtimes(name, f.Changed, f.Changed)); err != nil {
		return err
	}
	if err = verify(ctx, name, f); errors.Is(err, errChecksum) {
		// The source itself is damaged, so the backup's disk is not at fault.
		if id, _, _ := content.Sum(io.NewSectionReader(from, 0, math.MaxInt64)); id != f.Content {
			return ErrUnavailable
		}
	}
	return err
}

func verify(ctx context.Context, name string, f File) error {
	r, err := os.Open(name)
	if err != nil {
		return err
	}
	defer r.Close()
	defer context.AfterFunc(ctx, func() { r.Close() })()
	id, _, err := content.Sum(r)
	if err == nil && id != f.Content {
		return errChecksum
	}
	return err
}
