package platform

import (
	"errors"
	"os"
	"os/exec"
	"syscall"
)

// RestrictUmask does nothing on Windows, where files inherit the directory's access control list.
func RestrictUmask() os.FileMode { return 0 }

// ShareUmask does nothing on Windows.
func ShareUmask() {}

// StopSignals returns the signals that stop a command.
func StopSignals() []os.Signal { return []os.Signal{os.Interrupt, syscall.SIGTERM} }

// OwnGroup starts cmd in its own process group, so that Ctrl-C reaches only the parent, which then stops the child gracefully.
func OwnGroup(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{CreationFlags: syscall.CREATE_NEW_PROCESS_GROUP}
}

// ConnRefused reports whether err is a refused connection. Windows returns WSAECONNREFUSED; syscall.ECONNREFUSED is only a
// placeholder there.
func ConnRefused(err error) bool {
	const wsaECONNREFUSED = syscall.Errno(10061)
	return errors.Is(err, wsaECONNREFUSED) || errors.Is(err, syscall.ECONNREFUSED)
}

// PortBusy reports whether err means that the address is already in use. Windows returns WSAEACCES for ports that a service has
// reserved.
func PortBusy(err error) bool {
	const wsaEADDRINUSE, wsaEACCES = syscall.Errno(10048), syscall.Errno(10013)
	return errors.Is(err, wsaEADDRINUSE) || errors.Is(err, wsaEACCES) || errors.Is(err, syscall.EADDRINUSE)
}

// DiskFull reports whether err means that the disk is full.
func DiskFull(err error) bool {
	const errorHandleDiskFull, errorDiskFull = syscall.Errno(39), syscall.Errno(112)
	return errors.Is(err, errorHandleDiskFull) || errors.Is(err, errorDiskFull)
}

// OwnedByUs always returns true, because each Windows user has a private temporary directory.
func OwnedByUs(os.FileInfo) bool { return true }

// WritableByOthers always returns false, because each Windows user has a private temporary directory.
func WritableByOthers(os.FileInfo) bool { return false }

// AccessibleByOthers always returns false, for the same reason.
func AccessibleByOthers(os.FileInfo) bool { return false }
