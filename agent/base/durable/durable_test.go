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

func TestRenameMovesFilesAndReportsMissingOnes(t *testing.T) {
	dir := t.TempDir()
	other := filepath.Join(dir, "other")
	testkit.OK(t, os.Mkdir(other, 0o700))
	from := filepath.Join(dir, "a")
	for _, to := range []string{filepath.Join(dir, "b"), filepath.Join(other, "c")} {
		testkit.OK(t, os.WriteFile(from, []byte(to), 0o600))
		testkit.OK(t, Rename(from, to))
		if b, err := os.ReadFile(to); err != nil || string(b) != to {
			t.Errorf("ReadFile(%s) = %q, %v, want the renamed file", to, b, err)
		}
		if _, err := os.Stat(from); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("Stat(%s) after Rename = %v, want ErrNotExist", from, err)
		}
	}
	if err := Rename(from, filepath.Join(dir, "d")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Rename of a missing file = %v, want ErrNotExist", err)
	}
	if err := SyncDir(filepath.Join(dir, "absent")); runtime.GOOS != "windows" && !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("SyncDir of a missing directory = %v, want ErrNotExist", err)
	}
}
