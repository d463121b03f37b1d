package folder

import (
	"errors"
	"io/fs"
	"os"
	"strings"
	"time"
)

// tree is an os.Root that keeps frequently used directories open, because os.Root reopens every parent directory on each call. Only
// usher's own directories are kept open, so no user will replace them with symbolic links.
type tree struct {
	*os.Root
	kept map[string]keptDir // by path
}

type keptDir struct {
	root *os.Root
	file *os.File // the same directory as root
}

// keep opens directories and keeps them open until Close.
func (t *tree) keep(dirs ...string) error {
	t.kept = map[string]keptDir{}
	for _, dir := range dirs {
		open, err := t.openDir(dir)
		if err != nil {
			return err
		}
		t.kept[dir] = open
	}
	return nil
}

// openDir opens a directory. os.Root keeps symbolic links from escaping the folder.
func (t *tree) openDir(dir string) (keptDir, error) {
	root, err := t.OpenRoot(onDisk(dir))
	if err != nil {
		return keptDir{}, err
	}
	file, err := root.Open(".")
	if err != nil {
		return keptDir{}, errors.Join(err, root.Close())
	}
	return keptDir{root, file}, nil
}

// close closes a directory, and does nothing for the zero value.
func (d keptDir) close() error {
	if d.root == nil {
		return nil
	}
	return errors.Join(d.root.Close(), d.file.Close())
}

// Close closes the root and the directories that were kept open.
func (t *tree) Close() error {
	err := t.Root.Close()
	for _, dir := range t.kept {
		err = errors.Join(err, dir.close())
	}
	return err
}

// at returns the closest open directory and the file's path relative to it.
func (t *tree) at(name string) (*os.Root, string) {
	if dir, base := t.split(name); dir.root != nil {
		return dir.root, base
	}
	return t.Root, onDisk(name)
}

func (t *tree) split(name string) (keptDir, string) {
	i := strings.LastIndexByte(name, '/')
	return t.kept[name[:max(i, 0)]], name[i+1:]
}

// OpenFile behaves like os.Root.OpenFile.
func (t *tree) OpenFile(name string, flag int, mode fs.FileMode) (*os.File, error) {
	root, base := t.at(name)
	file, err := root.OpenFile(base, flag, mode)
	return file, withPath(name, err)
}

// Open opens a file for reading.
func (t *tree) Open(name string) (*os.File, error) { return t.OpenFile(name, os.O_RDONLY, 0) }

// Lstat returns a file's metadata without following a symbolic link.
func (t *tree) Lstat(name string) (fs.FileInfo, error) {
	root, base := t.at(name)
	info, err := root.Lstat(base)
	return info, withPath(name, err)
}

// Chtimes sets a file's times.
func (t *tree) Chtimes(name string, accessed, changed time.Time) error {
	root, base := t.at(name)
	return withPath(name, root.Chtimes(base, accessed, changed))
}

// Chmod sets a file's mode.
func (t *tree) Chmod(name string, mode fs.FileMode) error {
	root, base := t.at(name)
	return withPath(name, root.Chmod(base, mode))
}

// Remove removes a file.
func (t *tree) Remove(name string) error {
	root, base := t.at(name)
	return withPath(name, root.Remove(base))
}

// Rename renames a file, replacing any existing target.
func (t *tree) Rename(from, to string) error {
	a, name := t.split(from)
	b, newName := t.split(to)
	if a.file != nil && b.file != nil {
		if err := moveFile(a.file, name, b.file, newName); !errors.Is(err, errors.ErrUnsupported) {
			return err
		}
	}
	return t.Root.Rename(onDisk(from), onDisk(to))
}

// withPath replaces the path in a *fs.PathError with name, which is relative to the folder.
func withPath(name string, err error) error {
	if at, ok := errors.AsType[*fs.PathError](err); ok {
		at.Path = name
	}
	return err
}
