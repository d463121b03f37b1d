package main

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

// TestLibraryPrepareGivesNewFilesToTheGroup checks that new files in the directory belong to the group regardless of the umask, and that
// an existing directory is not changed.
func TestLibraryPrepareGivesNewFilesToTheGroup(t *testing.T) {
	group := os.Getgid()
	if os.Getuid() == 0 {
		group = 12345
	}
	dir := filepath.Join(t.TempDir(), "usher")
	code, _, errs := newFixture(t).Do("library", "prepare", dir, "--group", strconv.Itoa(group))
	if strings.Contains(errs, "access control lists") {
		t.Skip("the file system here has no access control lists")
	}
	if code != 0 {
		t.Fatalf("library prepare: exit %d, %s; want exit 0", code, errs)
	}
	defer syscall.Umask(syscall.Umask(0o077))
	testkit.OK(t, os.MkdirAll(filepath.Join(dir, "documents", "eu"), 0o777))
	testkit.OK(t, os.WriteFile(filepath.Join(dir, "documents", "eu", "a.csv"), nil, 0o666))
	testkit.OK(t, os.Mkdir(filepath.Join(dir, "documents", ".usher"), 0o700))
	for name, want := range map[string]os.FileMode{
		"": os.ModeDir | os.ModeSetgid | 0o770, "documents/eu": os.ModeDir | os.ModeSetgid | 0o770, "documents/eu/a.csv": 0o660,
		"documents/.usher": os.ModeDir | os.ModeSetgid | 0o700,
	} {
		info, err := os.Stat(filepath.Join(dir, name))
		testkit.OK(t, err)
		if st, ok := info.Sys().(*syscall.Stat_t); !ok || info.Mode() != want || int(st.Gid) != group {
			t.Errorf("%q has mode %v of group %d, want %v of %d", name, info.Mode(), st.Gid, want, group)
		}
	}
	testkit.OK(t, os.Chmod(dir, 0o711))
	if code, _, errs := newFixture(t).Do("library", "prepare", dir, "--group", "0"); code != 0 ||
		!strings.Contains(errs, "was not changed") {
		t.Errorf("library prepare of an existing directory: exit %d, %s; want exit 0 and no change", code, errs)
	}
	if info, err := os.Stat(dir); err != nil || info.Mode().Perm() != 0o711 {
		t.Errorf("the existing directory has mode %v (%v), want it to keep 0711", info.Mode(), err)
	}
	if left, _ := os.ReadDir(filepath.Dir(dir)); len(left) != 1 {
		t.Errorf("the parent directory has %v, want only the prepared one", left)
	}
	code, _, errs = newFixture(t).Do("library", "prepare", filepath.Join(dir+"2", "libraries"), "--group", strconv.Itoa(group))
	if code == 0 || !strings.Contains(errs, "or create "+dir+"2") {
		t.Errorf("library prepare without a parent: exit %d, %s; want a failure that says to create it", code, errs)
	}
	if code, _, errs := newFixture(t).Do("library", "prepare", dir+"2", "--group", "no such group"); code != command.ExitUsage ||
		!strings.Contains(errs, "no such group") {
		t.Errorf("library prepare with an unknown group: exit %d, %s; want a usage error", code, errs)
	}
}
