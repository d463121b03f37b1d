package disk

import (
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// syncData flushes a file's data and the metadata needed to read it, such as its size, with fdatasync(2). It skips the modification
// time, which would cost an extra disk write.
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
