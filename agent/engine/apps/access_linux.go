package apps

import (
	"io/fs"
	"os"
	"path"
	"syscall"
)

// shareWithGroup gives the group of a library's folder the access that the agent needs to everything in one of its directories. Programs
// create private files, as Python's tempfile does, and directories that the group cannot change. Failures are left to the agent's warning.
func shareWithGroup(library, name string) {
	top, err := os.Stat(library)
	if err != nil {
		return
	}
	if root, err := os.OpenRoot(path.Join(library, name)); err == nil {
		defer root.Close()
		shareEntry(root, ".", top.Sys().(*syscall.Stat_t).Gid)
	}
}

// shareEntry changes only open files, and opens them below root, because a running app could replace a file with a link.
func shareEntry(root *os.Root, name string, group uint32) {
	info, err := root.Lstat(name)
	if err != nil || !info.IsDir() && (!info.Mode().IsRegular() || isShared(info, group)) {
		return
	}
	file, err := root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return
	}
	defer file.Close()
	opened, err := file.Stat()
	if err != nil || !os.SameFile(info, opened) {
		return
	}
	if mode := info.Mode().Perm() | 0o060; !isShared(info, group) {
		if info.IsDir() {
			mode |= 0o010 | fs.ModeSetgid
		}
		_, _ = file.Chown(-1, int(group)), file.Chmod(mode)
	}
	if info.IsDir() {
		names, _ := file.Readdirnames(-1)
		for _, base := range names {
			shareEntry(root, path.Join(name, base), group)
		}
	}
}

func isShared(info fs.FileInfo, group uint32) bool {
	need := fs.FileMode(0o040)
	if info.IsDir() {
		need = 0o070
	}
	return info.Sys().(*syscall.Stat_t).Gid == group && info.Mode()&need == need
}
