//go:build unix

// Package platform hides the differences between Unix and Windows from the commands.
package platform

import (
	"errors"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
)

// RestrictUmask makes new files private to this user, whatever mode a dependency requests. It returns the previous umask.
func RestrictUmask() os.FileMode { return os.FileMode(syscall.Umask(0o077)) }

// ShareUmask lets the group use new files, if their modes allow it.
func ShareUmask() { syscall.Umask(0o007) }

// StopSignals returns the signals that stop a command. SIGHUP, which a closing terminal sends, is excluded under nohup.
func StopSignals() []os.Signal {
	if signal.Ignored(syscall.SIGHUP) {
		return []os.Signal{os.Interrupt, syscall.SIGTERM}
	}
	return []os.Signal{os.Interrupt, syscall.SIGTERM, syscall.SIGHUP}
}

// OwnGroup starts cmd in its own process group, so that Ctrl-C reaches only the parent, which then stops the child gracefully.
func OwnGroup(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }

// ConnRefused reports whether err is a refused connection.
func ConnRefused(err error) bool { return errors.Is(err, syscall.ECONNREFUSED) }

// PortBusy reports whether err means that the address is already in use.
func PortBusy(err error) bool { return errors.Is(err, syscall.EADDRINUSE) }

// DiskFull reports whether err means that the disk is full or the user's quota is exceeded.
func DiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// OwnedByUs reports whether the file belongs to this user.
func OwnedByUs(info os.FileInfo) bool {
	st, ok := info.Sys().(*syscall.Stat_t)
	return ok && int(st.Uid) == os.Geteuid()
}

// WritableByOthers reports whether users other than the owner may create files in a directory.
func WritableByOthers(dir os.FileInfo) bool { return dir.Mode().Perm()&0o022 != 0 }

// AccessibleByOthers reports whether users other than the owner have any permission for a file.
func AccessibleByOthers(info os.FileInfo) bool { return info.Mode().Perm()&0o077 != 0 }
