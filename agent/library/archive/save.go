package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
)

// ErrSkip is returned by Save's open function to leave a file out.
var ErrSkip = errors.New("skip this file")

// Save writes a new archive with the files of m, and verifies each by reading it back. Files that are intact in the archive at
// previous become hard links, if the file system has them. open provides the others.
func Save(ctx context.Context, dir, previous string, m Manifest, open func(File) (*os.File, error)) error {
	a, err := Create(dir, func(dir string) error { return os.MkdirAll(dir, 0o700) })
	if err != nil {
		return err
	}
	old, _ := Open(previous) // If it is missing or damaged, it lists no files.
	saved := make([]File, 0, len(m.Files))
	for _, f := range m.Files {
		to := a.Bring(f)
		if err := errors.Join(ctx.Err(), a.makeDir(filepath.Dir(to))); err != nil {
			return err
		}
		if !old.Has(f) || verify(ctx, old.Name(f), f) != nil || os.Link(old.Name(f), to) != nil {
			if err := copyFile(ctx, to, f, open); errors.Is(err, ErrSkip) {
				continue
			} else if err != nil {
				return fmt.Errorf("%s: %w", f.Path, err)
			}
		}
		saved = append(saved, f)
	}
	m.Files = saved
	return a.Commit(m)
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
	return verify(ctx, name, f)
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
		return errors.New("the copy has the wrong checksum: check the disks of the library and of the backup")
	}
	return err
}
