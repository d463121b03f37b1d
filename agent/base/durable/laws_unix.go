//go:build unix

package durable

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
)

// imitated makes this process keep to Windows' laws. It is a variable of the package because those who change directories
// are many, and only tests set it.
var imitated atomic.Bool

// LikeWindows makes changes of directories fail in this process as they would on Windows, until restore is called: those
// of files that are open here, and names with a colon. Directories are not synced. It sees open files on Linux only, and is
// for tests.
func LikeWindows() (restore func()) {
	imitated.Store(true)
	return func() { imitated.Store(false) }
}

func lawsOfWindows() bool { return imitated.Load() }

// errOpen stands for ERROR_SHARING_VIOLATION.
var errOpen = errors.New("a file is open, and Windows would refuse this")

func heldOpen(err error) bool { return errors.Is(err, errOpen) }

func rename(from, to string) error {
	if err := errors.Join(nobodyHas(from), nobodyHas(to)); err != nil {
		return err
	}
	return os.Rename(from, to)
}

func remove(path string) error {
	if err := nobodyHas(path); err != nil {
		return err
	}
	return os.Remove(path)
}

// nobodyHas returns errOpen if this process has a file open at or below path, where that matters.
func nobodyHas(path string) error {
	if !lawsOfWindows() {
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
