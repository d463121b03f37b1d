package doclock

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// Supported is true if this system has the locks.
const Supported = true

// set returns false only for a conflict, so that apps also run on a file system without locks. The locks belong to the open file and not
// to the process; see fcntl(2).
func set(file *os.File, offset int64, m mode) bool {
	lock := unix.Flock_t{Type: [...]int16{unlocked: unix.F_UNLCK, shared: unix.F_RDLCK, exclusive: unix.F_WRLCK}[m], Start: offset, Len: 1}
	err := unix.FcntlFlock(file.Fd(), unix.F_OFD_SETLK, &lock)
	return !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EACCES)
}

func isShared(file *os.File, offset int64) bool {
	lock := unix.Flock_t{Type: unix.F_WRLCK, Start: offset, Len: 1}
	return unix.FcntlFlock(file.Fd(), unix.F_OFD_GETLK, &lock) == nil && lock.Type == unix.F_RDLCK
}
