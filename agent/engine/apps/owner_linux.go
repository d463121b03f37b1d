package apps

import (
	"cmp"
	"errors"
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

// These limits keep a large folder from delaying its app after a move. The next start continues the work.
const (
	ownWithin   = 5 * time.Second
	maxOwnBytes = 256 << 20 // of one file
)

// takeOwnership makes user, who runs this program, the owner of what is in a data folder, and returns how many entries it has left. Each
// step is atomic, and changes no content. No other program may be writing to the folder.
func takeOwnership(dir string, user int) (left int, _ error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return 0, err
	}
	defer root.Close()
	_ = root.RemoveAll(copyingFile) // It is left only after a crash.
	began, todo := time.Now(), foreignEntries(root, user)
	for _, f := range todo {
		switch {
		case time.Since(began) >= ownWithin || f.Size() > maxOwnBytes:
			left++
		case f.IsDir():
			err = cmp.Or(replaceDirectory(root, f.path), err)
		default:
			err = cmp.Or(copyInto(root, root, f.path), err)
		}
	}
	return left, err
}

// foreignEntries returns the files that belong to other users, with the latest first because the app is likeliest to write those again,
// and then the topmost such directories.
func foreignEntries(root *os.Root, user int) []file {
	var files, dirs []file
	_ = fs.WalkDir(root.FS(), ".", func(name string, _ fs.DirEntry, failed error) error {
		switch info, err := root.Lstat(name); {
		case failed != nil || err != nil || name == "." || int(info.Sys().(*syscall.Stat_t).Uid) == user:
		case info.Mode().IsRegular():
			files = append(files, file{name, info})
		case info.IsDir() && (len(dirs) == 0 || !strings.HasPrefix(name, dirs[len(dirs)-1].path+"/")):
			dirs = append(dirs, file{name, info})
		}
		return nil
	})
	slices.SortFunc(files, func(a, b file) int { return b.ModTime().Compare(a.ModTime()) })
	return append(files, dirs...)
}

// replaceDirectory builds a tree of new directories with hard links to the files below name, and exchanges the two trees.
func replaceDirectory(root *os.Root, name string) (err error) {
	defer func() { err = errors.Join(err, root.RemoveAll(copyingFile)) }()
	if err := linkTree(root, name, copyingFile); err != nil {
		return err
	}
	top, err := root.Open(".")
	if err != nil {
		return err
	}
	defer top.Close()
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
