package durable

import (
	"errors"
	"os"
	"syscall"
)

func windowsRules() bool { return true }

func rename(from, to string) error { return os.Rename(from, to) }

func remove(path string) error { return os.Remove(path) }

// heldOpen reports whether an operation may have failed because a file is open. A real permission error looks the same, and is
// returned once the retries end.
func heldOpen(err error) bool {
	const sharingViolation, lockViolation = syscall.Errno(32), syscall.Errno(33)
	return errors.Is(err, sharingViolation) || errors.Is(err, lockViolation) || errors.Is(err, syscall.ERROR_ACCESS_DENIED)
}

// SyncDir does nothing, because Windows cannot sync directories. NTFS journals their changes.
func SyncDir(string) error { return nil }

// LikeWindows does nothing on Windows itself.
func LikeWindows() (restore func()) { return func() {} }
