package demo

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestAppFoldersAcceptsAnAppOrItsParent(t *testing.T) {
	dir := t.TempDir()
	testkit.OK(t, os.CopyFS(dir, fstest.MapFS{"a/app.R": {}, "a/www/x": {}, ".git/HEAD": {}, "_shared/app.R": {}, "README": {}}))
	app := filepath.Join(dir, "a")
	for given, want := range map[string][]string{dir: {app, filepath.Join(dir, "_shared")}, app: {app}} {
		if got, err := appFolders(given, ""); !slices.Equal(got, want) {
			t.Errorf("appFolders(%s) = %v, %v, want %s", given, got, err, want)
		}
	}
	for _, c := range [][3]string{{"a/www", "", "no app"}, {"absent", "", "absent"}, {"a", "csv", "combined"}} {
		if _, err := appFolders(filepath.Join(dir, c[0]), c[1]); err == nil || !strings.Contains(err.Error(), c[2]) {
			t.Errorf("appFolders(%q, %q) = %v, want an error with %q", c[0], c[1], err, c[2])
		}
	}
}
