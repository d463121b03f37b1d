//go:build !linux

package disk

import "os"

// syncData flushes a file's data to disk.
func syncData(f *os.File) error { return f.Sync() }
