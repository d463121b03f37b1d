//go:build unix

package pki

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestChownToOwner(t *testing.T) {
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
		t.Errorf("root's own directory: %v, now of %d", err, owner(file))
	}
	testkit.OK(t, os.Chown(dir, 12345, 12345))
	if err := ChownToOwner(dir); err != nil || owner(file) != 12345 || owner(filepath.Dir(file)) != 12345 || owner(link) != 12345 {
		t.Errorf("%v: of %d", err, owner(file))
	}
	if owner(outside) != 0 {
		t.Error("what a link leads to was given away")
	}
	if err := ChownToOwner(filepath.Join(dir, "absent")); err != nil {
		t.Errorf("no directory: %v", err)
	}
}
