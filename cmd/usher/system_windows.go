package main

import (
	"errors"
	"os"
	"os/exec"
	"syscall"
)

// restrictUmask does nothing on Windows, where files inherit the directory's access control list.
func restrictUmask() os.FileMode { return 0 }

func stopSignals() []os.Signal { return []os.Signal{os.Interrupt, syscall.SIGTERM} }

// ownGroup starts cmd in its own process group, so that Ctrl-C reaches only the parent, which then stops the child gracefully.
func ownGroup(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{CreationFlags: syscall.CREATE_NEW_PROCESS_GROUP}
}

// connRefused reports whether err is a refused connection. Windows returns WSAECONNREFUSED; syscall.ECONNREFUSED is only a
// placeholder there.
func connRefused(err error) bool {
	const wsaECONNREFUSED = syscall.Errno(10061)
	return errors.Is(err, wsaECONNREFUSED) || errors.Is(err, syscall.ECONNREFUSED)
}

// portBusy reports whether err means that the address is already in use. Windows returns WSAEACCES for ports that a service has
// reserved.
func portBusy(err error) bool {
	const wsaEADDRINUSE, wsaEACCES = syscall.Errno(10048), syscall.Errno(10013)
	return errors.Is(err, wsaEADDRINUSE) || errors.Is(err, wsaEACCES) || errors.Is(err, syscall.EADDRINUSE)
}

// diskFull reports whether err means that the disk is full.
func diskFull(err error) bool {
	const errorHandleDiskFull, errorDiskFull = syscall.Errno(39), syscall.Errno(112)
	return errors.Is(err, errorHandleDiskFull) || errors.Is(err, errorDiskFull)
}

// ownedByUs always returns true, because each Windows user has a private temporary directory.
func ownedByUs(os.FileInfo) bool { return true }

// writableByOthers always returns false, because each Windows user has a private temporary directory.
func writableByOthers(os.FileInfo) bool { return false }
