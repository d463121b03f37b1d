// Package durable changes directories in a way that outlasts a power cut, and that both Unix and Windows allow.
//
//	                                          Unix                            Windows
//	a change of a directory is on the disk    when the directory was synced   soon; a directory cannot be synced
//	an open file can be renamed or removed    yes                             no, and none in an open directory's place
//	a file's name may have any sign           but /                           but / \ : * ? " < > |
//	a lock on a file keeps others             from locking it                 from reading what is locked, too
//
// On Unix a file that was synced and then renamed may be back under its old name after a power cut, or gone, until its
// directory is synced too (fsync(2)). LikeWindows lets tests on Linux see to it that the code keeps to the right column.
package durable

import (
	"fmt"
	"path/filepath"
	"strings"
	"time"
)

// Rename renames a file or directory and returns when that is on disk. What is in it must
// have been synced before.
func Rename(from, to string) error {
	if err := Move(from, to); err != nil {
		return err
	}
	dir, before := filepath.Dir(to), filepath.Dir(from)
	if dir != before { // first where it is, so that it is never nowhere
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
	return patiently(func() error { return rename(from, to) })
}

// Remove removes a file or an empty directory, and does not wait for the disk.
func Remove(path string) error {
	return patiently(func() error { return remove(path) })
}

// patience is how long a file may be held open by somebody else: a virus scanner, a backup, a reader of our own.
const patience = 2 * time.Second

// patiently repeats what fails because a file is open.
func patiently(change func() error) error {
	pause := 5 * time.Millisecond
	for began := time.Now(); ; pause *= 2 {
		err := change()
		if err == nil || !heldOpen(err) || time.Since(began)+pause > patience {
			return err
		}
		time.Sleep(pause)
	}
}

// checkName refuses, where Windows' laws hold, a name that Windows gives another meaning: what follows a colon names a
// stream of the file.
func checkName(path string) error {
	if name := filepath.Base(path); lawsOfWindows() && strings.ContainsAny(name, `\:*?"<>|`) {
		return fmt.Errorf("%q cannot be a file's name on Windows", name)
	}
	return nil
}
