package apps

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The agent owns what it has installed, and only a file's owner can set its mode or times, as Python's shutil.copy does. Neither service
// may change an owner, so the engine replaces such files with copies. See ADR 0097.

const (
	ownWithin  = 5 * time.Second // keeps a large folder from delaying its app after a move; the next start continues the work
	syncSingly = 50              // more files are synced with the whole file system, which also waits for other programs' writes
)

// takeOwnership makes user, who runs this program, the owner of what is in a data folder. It copies at most maxBytes, and returns how
// many files it has left. Each step is atomic, and changes no content. No other program may be writing to the folder.
func takeOwnership(dir string, user int, maxBytes int64) (left int, err error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return 0, err
	}
	defer root.Close()
	top, err := root.Open(".")
	if err != nil {
		return 0, err
	}
	defer top.Close()
	_ = root.RemoveAll(copyingFile) // It is left only after a crash.
	files, dirs := foreignEntries(root, user)
	for _, name := range dirs {
		err = cmp.Or(err, replaceDirectory(root, top, name), root.RemoveAll(copyingFile))
	}
	left, failure := replaceFiles(root, top, files, maxBytes)
	return left, cmp.Or(err, failure, root.RemoveAll(copyingFile))
}

// foreignEntries returns the files that belong to other users, the smallest first, and the topmost such directories.
func foreignEntries(root *os.Root, user int) (files []file, dirs []string) {
	_ = fs.WalkDir(root.FS(), ".", func(name string, _ fs.DirEntry, failed error) error {
		switch info, err := root.Lstat(name); {
		case failed != nil || err != nil || name == "." || int(info.Sys().(*syscall.Stat_t).Uid) == user:
		case info.Mode().IsRegular():
			files = append(files, file{name, info})
		case info.IsDir() && (len(dirs) == 0 || !strings.HasPrefix(name, dirs[len(dirs)-1]+"/")):
			dirs = append(dirs, name)
		}
		return nil
	})
	slices.SortFunc(files, func(a, b file) int { return cmp.Compare(a.Size(), b.Size()) })
	return files, dirs
}

// replaceFiles copies files, syncs the copies, and only then renames them. top is the open root.
func replaceFiles(root *os.Root, top *os.File, files []file, maxBytes int64) (left int, err error) {
	if len(files) == 0 {
		return 0, nil
	}
	copies, began := map[string]string{}, time.Now()
	err = root.Mkdir(copyingFile, 0o770)
	for i, f := range files {
		if maxBytes -= f.Size(); maxBytes < 0 || time.Since(began) >= ownWithin {
			break
		}
		name := fmt.Sprintf("%s/%d.tmp", copyingFile, i) // usher library add ignores such names.
		failure := copyWithin(root, f, name, len(files) <= syncSingly)
		if err = cmp.Or(err, failure); failure == nil {
			copies[name] = f.path
		}
	}
	if len(files) > syncSingly {
		if err := unix.Syncfs(int(top.Fd())); err != nil {
			return len(files), err
		}
	}
	for from, to := range copies {
		err = cmp.Or(err, root.Rename(from, to))
	}
	return len(files) - len(copies), err
}

func copyWithin(root *os.Root, f file, to string, sync bool) error {
	in, err := root.Open(f.path)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := root.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o660|f.Mode()&0o100)
	if err != nil {
		return err
	}
	if _, err = io.Copy(out, in); err == nil && sync {
		err = out.Sync()
	}
	return errors.Join(err, out.Close(), root.Chtimes(to, f.ModTime(), f.ModTime()))
}

// replaceDirectory builds a tree of new directories with hard links to the files below name, and exchanges the two trees.
func replaceDirectory(root *os.Root, top *os.File, name string) error {
	if err := linkTree(root, name, copyingFile); err != nil {
		return err
	}
	parent, err := root.Open(path.Dir(name))
	if err != nil {
		return err
	}
	defer parent.Close()
	return cmp.Or(unix.Renameat2(int(top.Fd()), copyingFile, int(parent.Fd()), path.Base(name), unix.RENAME_EXCHANGE), parent.Sync())
}

func linkTree(root *os.Root, from, to string) error {
	info, err := root.Lstat(from)
	if err != nil || !info.IsDir() {
		return cmp.Or(err, root.Link(from, to))
	}
	old, err := root.Open(from)
	if err != nil {
		return err
	}
	names, err := old.Readdirnames(-1)
	err = cmp.Or(err, old.Close(), root.Mkdir(to, 0o770))
	for _, name := range names {
		if err == nil {
			err = linkTree(root, from+"/"+name, to+"/"+name)
		}
	}
	dir, openErr := root.Open(to)
	return cmp.Or(err, openErr, dir.Sync(), dir.Close()) // A nil file only returns errors.
}
