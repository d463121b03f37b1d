//go:build unix

package pki

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestChownToOwnerChangesFilesButNotLinkTargets(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give files away")
	}
	owner := func(path string) uint32 {
		info, err := os.Lstat(path)
		testkit.OK(t, err)
		return info.Sys().(*syscall.Stat_t).Uid
	}
	dir := t.TempDir()
	file := filepath.Join(dir, "raft", "file")
	link := filepath.Join(dir, "link")
	outside := filepath.Join(t.TempDir(), "outside")
	for _, path := range []string{file, outside} {
		testkit.OK(t, os.MkdirAll(filepath.Dir(path), 0o700))
		testkit.OK(t, os.WriteFile(path, nil, 0o600))
	}
	testkit.OK(t, os.Symlink(outside, link))
	if err := ChownToOwner(dir); err != nil || owner(file) != 0 {
		t.Errorf("ChownToOwner of root's directory = %v and the file belongs to %d, want 0", err, owner(file))
	}
	testkit.OK(t, os.Chown(dir, 12345, 12345))
	if err := ChownToOwner(dir); err != nil || owner(file) != 12345 || owner(filepath.Dir(file)) != 12345 || owner(link) != 12345 {
		t.Errorf("ChownToOwner = %v and the file belongs to %d, want 12345 for the file, its directory and the link", err, owner(file))
	}
	if owner(outside) != 0 {
		t.Errorf("the link's target belongs to %d, want 0", owner(outside))
	}
	if err := ChownToOwner(filepath.Join(dir, "absent")); err != nil {
		t.Errorf("ChownToOwner of a missing directory = %v, want no error", err)
	}
}
