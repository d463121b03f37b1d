package pki

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// CreateAsOwner makes all files that this process creates from now on belong to the owner of the data directory, if the process
// runs as root. The agent's own user then never finds root-owned files there, even if this process is killed. The process keeps
// root's privileges, and programs that it starts still run as root.
//
// It does nothing if the directory does not exist. It returns errors.ErrUnsupported in a binary built with cgo, whose threads Go
// cannot change.
func CreateAsOwner(dir string) error {
	info, err := os.Stat(dir)
	if err != nil || os.Geteuid() != 0 {
		return nil //nolint:nilerr // OpenDir reports the error
	}
	owner, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return nil
	}
	// Linux has a separate user ID for file access; see setfsuid(2). Changing it drops the capabilities for accessing other users'
	// files, so they are restored afterwards; see capabilities(7).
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
		return fmt.Errorf("restore root's capabilities: %w", errno)
	}
	return nil
}

func unsupported(errno syscall.Errno) error {
	if errno == syscall.ENOTSUP {
		return errors.ErrUnsupported
	}
	return errno
}
