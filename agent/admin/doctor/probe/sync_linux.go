package probe

import (
	"os"

	"golang.org/x/sys/unix"
)

// datasync flushes f to disk in the same way as the Raft log does.
func datasync(f *os.File) error { return unix.Fdatasync(int(f.Fd())) }
