//go:build !linux

package probe

import "os"

// datasync flushes f to disk in the same way as the Raft log does.
func datasync(f *os.File) error { return f.Sync() }
