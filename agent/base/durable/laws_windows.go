package durable

import (
	"errors"
	"os"
	"syscall"
)

func lawsOfWindows() bool { return true }

func rename(from, to string) error { return os.Rename(from, to) }

func remove(path string) error { return os.Remove(path) }

// heldOpen reports whether a change failed because a file is open. Access is also denied for good reasons, which then show
// a moment later.
func heldOpen(err error) bool {
	const sharingViolation, lockViolation = syscall.Errno(32), syscall.Errno(33)
	return errors.Is(err, sharingViolation) || errors.Is(err, lockViolation) || errors.Is(err, syscall.ERROR_ACCESS_DENIED)
}

// SyncDir does nothing: a directory cannot be synced. NTFS keeps a journal of such changes.
func SyncDir(string) error { return nil }

// LikeWindows is for tests elsewhere: here the system itself keeps to its laws.
func LikeWindows() (restore func()) { return func() {} }
