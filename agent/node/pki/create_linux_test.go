package pki

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestRootCreatesFilesAsTheDirectorysOwner(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can create files for others")
	}
	const user = 12345
	own, theirs, secret := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "key.pem")
	testkit.OK(t, errors.Join(os.Chown(theirs, user, user), os.Chmod(theirs, 0o700), os.WriteFile(secret, nil, 0o600)))
	err := CreateAsOwner(theirs)
	if errors.Is(err, errors.ErrUnsupported) {
		t.Skip("built with cgo")
	}
	t.Cleanup(func() { // Passing a directory that root owns makes later tests create files as root again.
		if err := CreateAsOwner(own); err != nil {
			t.Error(err)
		}
	})
	testkit.OK(t, err)
	made := make(chan error) // Create the directory in another goroutine, because the change must apply to every thread.
	go func() { made <- os.Mkdir(filepath.Join(theirs, "raft"), 0o700) }()
	testkit.OK(t, <-made)
	info, err := os.Stat(filepath.Join(theirs, "raft"))
	testkit.OK(t, err)
	if of := info.Sys().(*syscall.Stat_t); of.Uid != user || of.Gid != user {
		t.Errorf("a new directory belongs to user %d and group %d, want %d", of.Uid, of.Gid, user)
	}
	if _, err := os.ReadFile(secret); err != nil {
		t.Errorf("root's own file can no longer be read: %v", err)
	}
	if err := CreateAsOwner(filepath.Join(own, "absent")); err != nil {
		t.Errorf("CreateAsOwner of a missing directory = %v, want no error", err)
	}
}
