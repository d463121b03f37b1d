package folder

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// exchangeFiles swaps two files atomically.
func exchangeFiles(a *os.File, nameA string, b *os.File, nameB string) error {
	return renameat2(a, nameA, b, nameB, unix.RENAME_EXCHANGE)
}

// moveNew renames a file, and fails if the target exists.
func moveNew(from *os.File, name string, to *os.File, newName string) error {
	return renameat2(from, name, to, newName, unix.RENAME_NOREPLACE)
}

// moveFile renames a file, replacing any existing target.
func moveFile(from *os.File, name string, to *os.File, newName string) error {
	return renameat2(from, name, to, newName, 0)
}

func renameat2(from *os.File, name string, to *os.File, newName string, flags uint) error {
	err := unix.Renameat2(int(from.Fd()), name, int(to.Fd()), newName, flags)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS) { // The file system or the kernel does not support the call.
		return fmt.Errorf("%w: %w", errors.ErrUnsupported, err)
	}
	if err != nil {
		return &os.LinkError{Op: "renameat2", Old: name, New: newName, Err: err}
	}
	return nil
}

// writersOf takes a read lease and releases it at once. The kernel refuses the lease while any process has the file open for
// writing. Leasing another user's file requires CAP_LEASE.
func writersOf(file *os.File) Writers {
	_, err := unix.FcntlInt(file.Fd(), unix.F_SETLEASE, unix.F_RDLCK)
	switch {
	case errors.Is(err, unix.EAGAIN):
		return SomeWriters
	case err != nil:
		return UnknownWriters
	}
	if _, err := unix.FcntlInt(file.Fd(), unix.F_SETLEASE, unix.F_UNLCK); err != nil {
		return UnknownWriters
	}
	return NoWriters
}

// syncSystem syncs the whole file system that contains dir.
func syncSystem(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(unix.Syncfs(int(d.Fd())), d.Close())
}
