//go:build unix

package durable

import (
	"errors"
	"os"
	"syscall"
)

// SyncDir makes the renames, links and removals in a directory durable. It succeeds on a file system that cannot sync directories,
// because nothing more can be done there.
func SyncDir(path string) error {
	if windowsRules() {
		return nil
	}
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	err = d.Sync()
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		err = nil
	}
	return errors.Join(err, d.Close())
}
