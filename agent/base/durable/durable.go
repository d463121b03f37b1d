// Package durable replaces, renames and removes files in ways that survive a power failure and work on both Unix and Windows. It also
// reads files with a size limit.
//
//	                                         Unix                           Windows
//	a directory change is durable            once the directory is synced   at once if it is a rename, otherwise soon
//	an open file can be renamed or removed   yes                            no, and an open directory cannot be replaced
//	file names must not contain              /                              / \ : * ? " < > |
//	a file lock prevents others              from locking the file          also from reading the locked range
//
// On Unix, a file that was synced and then renamed may be back under its old name, or missing, after a power failure, unless its
// directory was synced too (fsync(2)). With LikeWindows, tests on Linux can check that code obeys the Windows column.
package durable

import (
	"fmt"
	"path/filepath"
	"strings"
	"time"
)

// Rename durably renames a file or directory. Its content must already be synced.
func Rename(from, to string) error {
	if err := Move(from, to); err != nil {
		return err
	}
	dir, before := filepath.Dir(to), filepath.Dir(from)
	if dir != before { // Sync the destination first, so that a crash cannot lose both names.
		if err := SyncDir(dir); err != nil {
			return err
		}
	}
	return SyncDir(before)
}

// Move renames a file or directory, and does not wait for the disk.
func Move(from, to string) error {
	if err := checkName(to); err != nil {
		return err
	}
	return retryWhileOpen(func() error { return rename(from, to) })
}

// Remove removes a file or an empty directory, and does not wait for the disk.
func Remove(path string) error {
	return retryWhileOpen(func() error { return remove(path) })
}

// openFileTimeout is how long to retry while a virus scanner, a backup or one of usher's own readers has a file open.
const openFileTimeout = 2 * time.Second

// retryWhileOpen retries change for as long as it fails because a file is open, up to a time limit.
func retryWhileOpen(change func() error) error {
	pause := 5 * time.Millisecond
	for began := time.Now(); ; pause *= 2 {
		err := change()
		if err == nil || !heldOpen(err) || time.Since(began)+pause > openFileTimeout {
			return err
		}
		time.Sleep(pause)
	}
}

// checkName rejects, under the rules of Windows, a name with reserved characters. For example, a colon would address an alternate
// data stream.
func checkName(path string) error {
	if name := filepath.Base(path); windowsRules() && strings.ContainsAny(name, `\:*?"<>|`) {
		return fmt.Errorf("%q is not a valid file name on Windows", name)
	}
	return nil
}
