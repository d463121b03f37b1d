package disk

import (
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// syncData brings to the disk what was written to a file and all that is needed to read it, such as its size, but not when that
// was (fdatasync(2)). The time alone would cost another write to the disk.
func syncData(f *os.File) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = raw.Control(func(fd uintptr) {
		for failed = unix.EINTR; errors.Is(failed, unix.EINTR); {
			failed = unix.Fdatasync(int(fd)) //nolint:gosec // a descriptor
		}
	})
	if failed != nil {
		return &fs.PathError{Op: "sync", Path: f.Name(), Err: failed}
	}
	return err
}
