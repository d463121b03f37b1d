//go:build unix

package pki

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// OtherOwner returns the owner of a directory, and whether this process runs as root while that owner is another user.
func OtherOwner(dir string) (uid int, other bool) {
	if info, err := os.Stat(dir); err == nil {
		if owner, ok := info.Sys().(*syscall.Stat_t); ok {
			uid = int(owner.Uid)
		}
	}
	return uid, uid != 0 && os.Geteuid() == 0
}

// ChownToOwner changes the owner of root's files below a data directory to the directory's owner:
// root may have written there for an agent that runs as another user. It does nothing for other
// users than root, and nothing if the directory belongs to root or does not exist.
func ChownToOwner(dir string) error {
	info, err := os.Lstat(dir)
	if err != nil || os.Geteuid() != 0 {
		return nil //nolint:nilerr // the writer has reported it
	}
	owner, ok := info.Sys().(*syscall.Stat_t)
	if !ok || owner.Uid == 0 {
		return nil
	}
	err = filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		if of, ok := info.Sys().(*syscall.Stat_t); ok && of.Uid == 0 {
			return os.Lchown(path, int(owner.Uid), int(owner.Gid))
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("change the owner of files in the data directory: %w", err)
	}
	return nil
}

// othersHaveAccess reports whether the mode gives anybody but the owner access.
func othersHaveAccess(m fs.FileMode) bool { return m.Perm()&0o077 != 0 }
