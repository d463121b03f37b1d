//go:build unix

package folder

import (
	"errors"
	"syscall"

	"golang.org/x/sys/unix"
)

// diskSpace returns the bytes available to an ordinary user on the file system of dir, and its total size.
func diskSpace(dir string) (free, total int64, err error) {
	var s unix.Statfs_t
	if err := unix.Statfs(dir, &s); err != nil {
		return 0, 0, err
	}
	return int64(s.Bavail) * int64(s.Bsize), int64(s.Blocks) * int64(s.Bsize), nil //nolint:unconvert // the types differ between systems
}

// notADirectory reports whether err means that a parent in the path is not a directory.
func notADirectory(err error) bool { return errors.Is(err, syscall.ENOTDIR) }

// isFull reports whether err means that the disk is full.
func isFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }
