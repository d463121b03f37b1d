package demo

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/ushercluster/usher/agent/api"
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

var (
	dashApp    = &fstest.MapFile{Data: []byte("import dash\napp = dash.Dash()\n")}
	fastAPIApp = &fstest.MapFile{Data: []byte("from fastapi import FastAPI\napp = FastAPI()\n")}
)

func TestAppFoldersRecognizesASingleAppByItsCode(t *testing.T) {
	for name, c := range map[string]struct {
		files fstest.MapFS
		want  string
	}{
		"alone":                  {fstest.MapFS{"main.py": fastAPIApp}, "."},
		"with its own folder":    {fstest.MapFS{"main.py": fastAPIApp, "static/style.css": {}}, "."},
		"a script beside an app": {fstest.MapFS{"main.py": fastAPIApp, "sales/app.py": dashApp}, "sales"},
	} {
		dir := t.TempDir()
		testkit.OK(t, os.CopyFS(dir, c.files))
		if got, err := appFolders(dir, ""); !slices.Equal(got, []string{filepath.Join(dir, c.want)}) {
			t.Errorf("%s: appFolders = %v, %v, want only %s", name, got, err, c.want)
		}
	}
}

func TestDemoDetectsKindsLikeADeployment(t *testing.T) {
	for name, c := range map[string]struct {
		files         fstest.MapFS
		uploaded      string
		record, fault string
	}{
		"Dash":                  {files: fstest.MapFS{"app.py": dashApp}, uploaded: "a/app.py", record: `"dash"`},
		"an ignored rival":      {files: fstest.MapFS{"x.py": dashApp, "y.py": fastAPIApp}, uploaded: "a/y.py", record: `"fastapi"`},
		"known by its name":     {files: fstest.MapFS{"app.R": {}}, uploaded: "a/app.R"},
		"another app's file":    {files: fstest.MapFS{"x.py": dashApp}, uploaded: "ab/x.py", fault: "no app found"},
		"a page without a kind": {files: fstest.MapFS{"index.html": {}}, uploaded: "a/index.html", fault: "kind: static"},
	} {
		record, err := recordOf(c.files, "a", []api.File{{Path: c.uploaded}})
		if (record == nil) != (c.record == "") || !strings.Contains(string(record), c.record) {
			t.Errorf("%s: the record is %q, want one with %q", name, record, c.record)
		}
		if (err == nil) != (c.fault == "") || err != nil && !strings.Contains(err.Error(), c.fault) {
			t.Errorf("%s: the error is %v, want one with %q", name, err, c.fault)
		}
	}
}
