package durable

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestRename(t *testing.T) {
	dir := t.TempDir()
	other := filepath.Join(dir, "other")
	testkit.OK(t, os.Mkdir(other, 0o700))
	from := filepath.Join(dir, "a")
	for _, to := range []string{filepath.Join(dir, "b"), filepath.Join(other, "c")} {
		testkit.OK(t, os.WriteFile(from, []byte(to), 0o600))
		testkit.OK(t, Rename(from, to))
		if b, err := os.ReadFile(to); err != nil || string(b) != to {
			t.Errorf("%s: %q, %v", to, b, err)
		}
		if _, err := os.Stat(from); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s is still there: %v", from, err)
		}
	}
	if err := Rename(from, filepath.Join(dir, "d")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a file that is not there: %v", err)
	}
	if err := SyncDir(filepath.Join(dir, "absent")); runtime.GOOS != "windows" && !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a directory that is not there: %v", err)
	}
}
