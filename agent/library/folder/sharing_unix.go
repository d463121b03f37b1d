//go:build unix

package folder

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// On Unix, an open file never keeps another program from using it, and permissions come from the library's directory.

func (*Folder) lockProbe() func(string) bool { return nil }

// isFlocked reports whether a program holds a lock on a file with flock, for which it need not open the file for writing.
func (f *Folder) isFlocked(name string) bool {
	file, _ := f.openRegular(name)
	if file == nil {
		return false
	}
	defer file.Close()
	return errors.Is(unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB), unix.EWOULDBLOCK)
}

func isOwnedByAgent(info os.FileInfo) bool {
	st, ok := info.Sys().(*syscall.Stat_t)
	return ok && int(st.Uid) == os.Geteuid()
}

// AccessAdvice says how to let the agent use a file or directory whose mode excludes it, as the modes that cp -r and mktemp set do, or
// whose group does, as after sudo rsync -a.
func (f *Folder) AccessAdvice(name string) string {
	return fmt.Sprintf("give the library's group access with chgrp -R %q %q && chmod -R g+rwX %[2]q",
		f.group(), filepath.Join(f.cfg.Dir, onDisk(name)))
}

// group returns the name or number of the group through which the agent shares the folder.
func (f *Folder) group() string {
	id := os.Getegid()
	groups, _ := os.Getgroups() // Without them, the agent's own group still works.

	// rsync -a may have given the folder itself a group that excludes the agent.
	var st unix.Stat_t
	if unix.Stat(f.cfg.Dir, &st) == nil && slices.Contains(groups, int(st.Gid)) {
		id = int(st.Gid)
	}

	if g, err := user.LookupGroupId(strconv.Itoa(id)); err == nil {
		return g.Name
	}
	return strconv.Itoa(id)
}

func isSharingViolation(error) bool { return false }

// Yield does nothing on this system.
func Yield(*os.File) (stop func()) { return func() {} }

func (*Folder) replaceLinked(_, _ string) (bool, error) { return false, nil }

func (*Folder) restrictOwn() error { return nil }

func (*Folder) mayChangeAccess(string) error { return nil }

func (*Folder) copyAccess(_, _ string) error { return nil }

// HasOwnAccess is always false on this system.
func HasOwnAccess(string) bool { return false }
