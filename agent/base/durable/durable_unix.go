//go:build unix

package durable

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
)

// imitated makes this process follow the rules of Windows. It is a package variable because the package has many callers and only
// tests set it.
var imitated atomic.Bool

// LikeWindows makes this package behave as on Windows, for tests, until restore is called. Renaming or removing a file
// that this process has open fails, names with a colon are rejected, and directories are not synced. Open files are detected only
// on Linux.
func LikeWindows() (restore func()) {
	imitated.Store(true)
	return func() { imitated.Store(false) }
}

func windowsRules() bool { return imitated.Load() }

// errOpen stands for ERROR_SHARING_VIOLATION.
var errOpen = errors.New("a file is open, and Windows would refuse this")

func heldOpen(err error) bool { return errors.Is(err, errOpen) }

func rename(from, to string) error {
	if err := errors.Join(checkNotOpen(from), checkNotOpen(to)); err != nil {
		return err
	}
	return os.Rename(from, to)
}

func remove(path string) error {
	if err := checkNotOpen(path); err != nil {
		return err
	}
	return os.Remove(path)
}

// checkNotOpen returns errOpen if Windows is being imitated and this process has a file open at or below path.
func checkNotOpen(path string) error {
	if !windowsRules() {
		return nil
	}
	path, err := filepath.Abs(path)
	if err != nil {
		return err
	}
	open, err := filepath.Glob("/proc/self/fd/*")
	if err != nil {
		return err
	}
	for _, fd := range open {
		if file, err := os.Readlink(fd); err == nil && (file == path || strings.HasPrefix(file, path+"/")) {
			return fmt.Errorf("%s: %w", file, errOpen)
		}
	}
	return nil
}

// SyncDir makes the renames, links and removals in a directory durable. It succeeds on a file system that cannot sync directories,
// because nothing more can be done there.
func SyncDir(path string) error {
	if windowsRules() {
		return nil
	}
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	err = d.Sync()
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		err = nil
	}
	return errors.Join(err, d.Close())
}
