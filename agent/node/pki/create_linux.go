package pki

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// CreateAsOwner makes every file that this process creates from now on belong to the owner of a data directory, if the
// process is root's and the directory is not: so that no file of root is left for the agent's own user, even if the
// process is killed. Root keeps all its rights, and programs that it starts are root's. It does nothing for a directory
// that does not exist. errors.ErrUnsupported: this binary was built with cgo, which has threads of its own.
func CreateAsOwner(dir string) error {
	info, err := os.Stat(dir)
	if err != nil || os.Geteuid() != 0 {
		return nil //nolint:nilerr // whoever opens the directory reports it
	}
	owner, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return nil
	}
	// The kernel has an identity for files alone: setfsuid(2). Changing it takes away the rights over other users' files,
	// which are then raised again: capabilities(7).
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var rights [2]unix.CapUserData
	if err := unix.Capget(&header, &rights[0]); err != nil {
		return fmt.Errorf("read this process's capabilities: %w", err)
	}
	for _, call := range [][3]uintptr{{unix.SYS_SETFSGID, uintptr(owner.Gid)}, {unix.SYS_SETFSUID, uintptr(owner.Uid)}} {
		if _, _, errno := syscall.AllThreadsSyscall(call[0], call[1], 0, 0); errno != 0 {
			return fmt.Errorf("create files as user %d: %w", owner.Uid, unsupported(errno))
		}
	}
	_, _, errno := syscall.AllThreadsSyscall(unix.SYS_CAPSET, uintptr(unsafe.Pointer(&header)), uintptr(unsafe.Pointer(&rights[0])), 0)
	if errno != 0 {
		return fmt.Errorf("keep root's rights: %w", errno)
	}
	return nil
}

func unsupported(errno syscall.Errno) error {
	if errno == syscall.ENOTSUP {
		return errors.ErrUnsupported
	}
	return errno
}
