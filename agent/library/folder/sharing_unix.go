//go:build unix

package folder

import (
	"errors"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// On Unix, an open file never keeps another program from using it, and permissions come from the library's directory.

func (*Folder) lockProbe() func(string) bool { return nil }

// isFlocked reports whether a program holds a lock on a file with flock, for which it need not open the file for writing.
func (f *Folder) isFlocked(name string) bool {
	file, _ := f.openRegular(name)
	if file == nil {
		return false
	}
	defer file.Close()
	return errors.Is(unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB), unix.EWOULDBLOCK)
}

func isOwnedByAgent(info os.FileInfo) bool {
	st, ok := info.Sys().(*syscall.Stat_t)
	return ok && int(st.Uid) == os.Geteuid()
}

func sameOwner(a, b os.FileInfo) bool {
	x, ok := a.Sys().(*syscall.Stat_t)
	y, ok2 := b.Sys().(*syscall.Stat_t)
	return !ok || !ok2 || x.Uid == y.Uid
}

func isSharingViolation(error) bool { return false }

// Yield does nothing on this system.
func Yield(*os.File) (stop func()) { return func() {} }

func (*Folder) replaceLinked(_, _ string) (bool, error) { return false, nil }

func (*Folder) restrictOwn() error { return nil }

func (*Folder) mayChangeAccess(string) error { return nil }

func (*Folder) copyAccess(_, _ string) error { return nil }

// HasOwnAccess is always false on this system.
func HasOwnAccess(string) bool { return false }
