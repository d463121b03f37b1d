//go:build unix

package probe

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"os/user"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/admin/doctor"
)

func loose(m fs.FileMode) bool { return m.Perm()&0o077 != 0 }

func ownerOf(info fs.FileInfo) (uid uint32, ok bool) {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 0, false
	}
	return st.Uid, true
}

// closed reports whether only the owner can read a file or list a directory. If the file has an access control list, the group bits
// are the upper limit for all of its entries.
func closed(m fs.FileMode) bool {
	want := fs.FileMode(0o4)
	if m.IsDir() {
		want = 0o5
	}
	return m.Perm()>>3&want != want && m.Perm()&want != want
}

// impassable reports whether only the owner can traverse a directory.
func impassable(m fs.FileMode) bool { return m.Perm()&0o011 == 0 }

// sameVolume reports whether two files are on one file system.
func sameVolume(a, b fs.FileInfo) bool {
	x, ok := a.Sys().(*syscall.Stat_t)
	y, also := b.Sys().(*syscall.Stat_t)
	return ok && also && x.Dev == y.Dev
}

func userName(uid uint32) string {
	id := strconv.FormatUint(uint64(uid), 10)
	if u, err := user.LookupId(id); err == nil && u.Username != "" {
		return u.Username
	}
	return id
}

// holder returns the process ID in a lock file, or 0 if that process is not running.
func holder(path string) int {
	b, err := os.ReadFile(path)
	if err != nil || len(b) > 32 {
		return 0
	}
	pid, err := strconv.Atoi(string(bytes.TrimSpace(b)))
	if err != nil || pid <= 1 {
		return 0
	}
	if err := unix.Kill(pid, 0); err != nil && !errors.Is(err, unix.EPERM) {
		return 0
	}
	return pid
}

// Files returns this process's file descriptor limit and usage.
func Files() *doctor.Files {
	var l unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &l); err != nil {
		return &doctor.Files{Err: err}
	}
	out := &doctor.Files{Limit: uint64(l.Cur), Open: -1} //nolint:unconvert,nolintlint // signed on some systems
	for _, dir := range []string{"/proc/self/fd", "/dev/fd"} {
		if d, err := os.Open(dir); err == nil {
			if names, err := d.Readdirnames(1 << 20); err == nil {
				out.Open = len(names) - 1 // exclude the descriptor opened for this listing
			}
			_ = d.Close()
			break
		}
	}
	return out
}
