//go:build unix

package main

import (
	"errors"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
)

// restrictUmask makes new files private to this user, whatever mode a dependency requests. It returns the previous umask.
func restrictUmask() os.FileMode { return os.FileMode(syscall.Umask(0o077)) }

// stopSignals returns the signals that stop a command. SIGHUP, which a closing terminal sends, is excluded under nohup.
func stopSignals() []os.Signal {
	if signal.Ignored(syscall.SIGHUP) {
		return []os.Signal{os.Interrupt, syscall.SIGTERM}
	}
	return []os.Signal{os.Interrupt, syscall.SIGTERM, syscall.SIGHUP}
}

// ownGroup starts cmd in its own process group, so that Ctrl-C reaches only the parent, which then stops the child gracefully.
func ownGroup(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }

// connRefused reports whether err is a refused connection.
func connRefused(err error) bool { return errors.Is(err, syscall.ECONNREFUSED) }

// portBusy reports whether err means that the address is already in use.
func portBusy(err error) bool { return errors.Is(err, syscall.EADDRINUSE) }

// diskFull reports whether err means that the disk is full or the user's quota is exceeded.
func diskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// ownedByUs reports whether the file belongs to this user.
func ownedByUs(info os.FileInfo) bool {
	st, ok := info.Sys().(*syscall.Stat_t)
	return ok && int(st.Uid) == os.Geteuid()
}

// writableByOthers reports whether users other than the owner may create files in a directory.
func writableByOthers(dir os.FileInfo) bool { return dir.Mode().Perm()&0o022 != 0 }
