package durable

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestWindowsImitationRefusesToRenameOrRemoveOpenFiles(t *testing.T) {
	dir := t.TempDir()
	path := func(name string) string { return filepath.Join(dir, name) }
	write := func(name string) {
		t.Helper()
		testkit.OK(t, errors.Join(os.MkdirAll(filepath.Dir(path(name)), 0o700), os.WriteFile(path(name), nil, 0o600)))
	}
	tests := []struct {
		name   string
		open   string // "" for none
		change func() error
		want   error
	}{
		{"a closed file", "", func() error { return Rename(path("a"), path("b")) }, nil},
		{"an open file", "a", func() error { return Rename(path("a"), path("b")) }, errOpen},
		{"over an open file", "b", func() error { return Move(path("a"), path("b")) }, errOpen},
		{"a directory with an open file", "d/e", func() error { return Rename(path("d"), path("f")) }, errOpen},
		{"an open file's removal", "a", func() error { return Remove(path("a")) }, errOpen},
		{"what is not there", "", func() error { return Remove(path("absent")) }, fs.ErrNotExist},
		{"a directory that cannot be synced", "", func() error { return SyncDir(path("absent")) }, nil},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { // The retries run in fake time.
				t.Cleanup(LikeWindows())
				for _, name := range []string{"a", "b", "d/e"} {
					write(name)
				}
				if tt.open != "" {
					f, err := os.Open(path(tt.open))
					testkit.OK(t, err)
					defer f.Close()
				}
				if err := tt.change(); !errors.Is(err, tt.want) || (err == nil) != (tt.want == nil) {
					t.Errorf("got %v, want %v", err, tt.want)
				}
			})
		})
	}
	t.Run("a name with a colon", func(t *testing.T) {
		write("a")
		if err := Rename(path("a"), path("12:30")); err != nil {
			t.Errorf("Rename to 12:30 on Unix: %v", err)
		}
		write("a")
		t.Cleanup(LikeWindows())
		if err := Rename(path("a"), path("12:30")); err == nil {
			t.Error("Rename to 12:30 succeeded, want an error, because Windows reads the name as a stream of the file 12")
		}
	})
}
