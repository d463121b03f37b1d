package durable

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func wantOnlyFile(t *testing.T, path, want string) {
	t.Helper()
	got, err := os.ReadFile(path)
	all, _ := os.ReadDir(filepath.Dir(path))
	if err != nil || string(got) != want || len(all) != 1 {
		t.Errorf("the file has %q (%v) and the directory %v, want %q and no other file", got, err, all, want)
	}
}

func TestFailedReplacementKeepsTheOldFile(t *testing.T) {
	path, full := filepath.Join(t.TempDir(), "f"), errors.New("the disk is full")
	testkit.OK(t, WriteFile(path, []byte("old")))

	err := Replace(path, path+".part", func(f *os.File) error {
		_, err := f.WriteString("half")
		return errors.Join(err, full)
	})
	if !errors.Is(err, full) {
		t.Errorf("Replace = %v, want %v", err, full)
	}
	wantOnlyFile(t, path, "old")
}

func TestReplacementTakesNothingFromALeftover(t *testing.T) {
	defer LikeWindows()()
	path := filepath.Join(t.TempDir(), "f")
	testkit.OK(t, errors.Join(os.WriteFile(path, []byte("old"), 0o644), os.WriteFile(path+TempSuffix, []byte("left over"), 0o644)))

	testkit.OK(t, WriteFile(path, []byte("new")))
	wantOnlyFile(t, path, "new")
	info, err := os.Stat(path)
	testkit.OK(t, err)
	if runtime.GOOS != "windows" && info.Mode().Perm() != 0o600 {
		t.Errorf("the mode is %v, want 0600", info.Mode())
	}
}
