package hint

import (
	"errors"
	"syscall"
)

// ReadOnly adds the usual remedy to the error of a read-only file system, which is how systemd's sandbox appears to the agent. It
// returns any other error unchanged.
func ReadOnly(err error, dir string) error {
	if !errors.Is(err, syscall.EROFS) {
		return err
	}
	return With(err, "under systemd, the directory must exist, and the unit needs ReadWritePaths="+dir+" (systemctl edit usher)")
}
