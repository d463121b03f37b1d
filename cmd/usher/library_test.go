package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

// savedFiles returns the files in a backup, without the manifest.
func savedFiles(t *testing.T, dir string) map[string]string {
	t.Helper()
	all := readFiles(t, dir)
	if all["manifest.json"] == "" {
		t.Error("the backup has no manifest")
	}
	delete(all, "manifest.json")
	return all
}

func (l *fakeLibrary) change(path, text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if text == "" {
		l.put(api.FileChange{Path: path, Delete: true})
		return
	}
	l.put(api.FileChange{Path: path, Content: l.keep(text)})
}

func TestBackupCopiesOnlyWhatHasChanged(t *testing.T) {
	f, l := newFixture(t), newFakeLibrary(t, map[string]string{"a.csv": "a", "2030/jan.csv": "1,2"})
	dir := filepath.Join(t.TempDir(), "new", "backup")
	steps := []struct {
		name   string
		change func()
		flags  []string
		want   map[string]string
		reads  int
	}{
		{"first", func() {}, nil, map[string]string{"files/a.csv": "a", "files/2030/jan.csv": "1,2"}, 2},
		{"nothing changed", func() {}, nil, map[string]string{"files/a.csv": "a", "files/2030/jan.csv": "1,2"}, 0},
		{"changes, and a file becomes a folder", func() {
			l.change("a.csv", "")
			l.change("a.csv/b", "b")
			l.change("2030/jan.csv", "1,3")
		}, nil, map[string]string{"files/a.csv/b": "b", "files/2030/jan.csv": "1,3"}, 2},
		{"the reverse", func() {
			l.change("a.csv/b", "")
			l.change("a.csv", "c")
		}, nil, map[string]string{"files/a.csv": "c", "files/2030/jan.csv": "1,3"}, 1},
		{"past versions", func() { l.past = l.past[:2] }, []string{"--past"}, map[string]string{
			"files/a.csv": "c", "files/2030/jan.csv": "1,3", "past/1/2030/jan.csv": "1,2", "past/2/a.csv": "a",
		}, 2},
		{"one more, which is here already", func() { l.change("a.csv", "d") }, []string{"--past"}, map[string]string{
			"files/a.csv": "d", "files/2030/jan.csv": "1,3", "past/1/2030/jan.csv": "1,2", "past/2/a.csv": "a", "past/7/a.csv": "c",
		}, 1},
		{"some that no node has", func() {
			l.change("a.csv", "e")
			// The library loses this past version. The backup must still keep it, because it copied it when it was the current version.
			delete(l.bytes, l.past[3].Content)
			l.past = append(l.past, api.File{Path: "x", Revision: 99, Content: strings.Repeat("ab", 32)})
		}, []string{"--past"}, map[string]string{
			"files/a.csv": "e", "files/2030/jan.csv": "1,3", "past/1/2030/jan.csv": "1,2",
			"past/2/a.csv": "a", "past/7/a.csv": "c", "past/8/a.csv": "d",
		}, 1},
		{"without past versions", func() {}, nil, map[string]string{"files/a.csv": "e", "files/2030/jan.csv": "1,3"}, 0},
	}
	for _, tt := range steps {
		tt.change()
		l.reads = 0
		code, out, err := l.run(f, append([]string{"library", "backup", "documents", dir}, tt.flags...)...)
		if diff := cmp.Diff(tt.want, savedFiles(t, dir)); code != 0 || diff != "" || l.reads != tt.reads {
			t.Fatalf("backup (%s): exit %d, %d files read, want 0 and %d (-want +got):\n%s\n%s%s",
				tt.name, code, l.reads, tt.reads, diff, out, err)
		}
	}
}

func TestBackupNamesUnpublishedChanges(t *testing.T) {
	l, dir := newFakeLibrary(t, map[string]string{"a.csv": "a"}), t.TempDir()
	l.spec.Mode = "folder"
	code, _, said := l.run(newFixture(t), "library", "backup", "documents", dir)
	manifest, _ := os.ReadFile(filepath.Join(dir, "manifest.json"))
	if code != 0 || !strings.Contains(said, "open.duckdb") || !strings.Contains(string(manifest), "open.duckdb") {
		t.Errorf("exit %d, %s, manifest %s; want exit 0, and open.duckdb in both", code, said, manifest)
	}
}

func TestFailedBackupKeepsThePreviousOneAndResumes(t *testing.T) {
	f, l := newFixture(t), newFakeLibrary(t, map[string]string{"a.csv": "a", "b.csv": "b"})
	dir := t.TempDir()
	before := map[string]string{"files/a.csv": "a", "files/b.csv": "b"}
	if code, _, err := l.run(f, "library", "backup", "documents", dir); code != 0 {
		t.Fatalf("first backup: exit %d, %s; want exit 0", code, err)
	}
	l.change("a.csv", "aa")
	l.change("b.csv", "bb")
	l.sends = func(text string) string { return strings.Replace(text, "bb", "b", 1) }
	code, _, err := l.run(f, "library", "backup", "documents", dir)
	l.restart() // The request for a.csv may have been abandoned, and must not be counted for the next backup.
	got := savedFiles(t, dir)
	maps.DeleteFunc(got, func(name, _ string) bool { return strings.HasPrefix(name, "incoming/") })
	if diff := cmp.Diff(before, got); code != command.ExitFailed || diff != "" || !strings.Contains(err, "b.csv") {
		t.Errorf("backup of a truncated file: exit %d, %s; want a failure that names b.csv (-want +got):\n%s", code, err, diff)
	}
	// The failed backup may or may not have downloaded a.csv, so put it there. The next backup must then read only b.csv.
	writeFiles(t, dir, map[string]string{"incoming/3/a.csv": "aa", "incoming/2/old": "x"})
	l.sends, l.reads = func(text string) string { return text }, 0
	if code, _, err := l.run(f, "library", "backup", "documents", dir); code != 0 || l.reads != 1 ||
		!cmp.Equal(savedFiles(t, dir), map[string]string{"files/a.csv": "aa", "files/b.csv": "bb"}) {
		t.Errorf("resumed backup: exit %d, %d files read, %s, files %v; want 1 read and both new versions",
			code, l.reads, err, savedFiles(t, dir))
	}
}

func TestBackupVerifyRepairsACorruptCopy(t *testing.T) {
	f, l := newFixture(t), newFakeLibrary(t, map[string]string{"a.csv": "a", "b.csv": "b"})
	dir := t.TempDir()
	if code, _, err := l.run(f, "library", "backup", "documents", dir); code != 0 {
		t.Fatalf("first backup: exit %d, %s; want exit 0", code, err)
	}
	writeFiles(t, dir, map[string]string{"files/a.csv": "x"})
	testkit.OK(t, os.Chtimes(filepath.Join(dir, "files/a.csv"), commandtest.Ago(time.Hour), commandtest.Ago(time.Hour)))
	for _, tt := range []struct {
		flags []string
		want  string
	}{{nil, "x"}, {[]string{"--verify"}, "a"}} {
		code, _, err := l.run(f, append([]string{"library", "backup", "documents", dir}, tt.flags...)...)
		if code != 0 || savedFiles(t, dir)["files/a.csv"] != tt.want {
			t.Errorf("backup %v: exit %d, files %v, %s; want exit 0 and %q in a.csv", tt.flags, code, savedFiles(t, dir), err, tt.want)
		}
	}
}

func TestBackupAsksBeforeDroppingFilesThatTheLibraryMayHaveLost(t *testing.T) {
	const manyFiles = 20 // the smallest loss that needs confirmation
	many := map[string]string{}
	for i := range manyFiles {
		many[fmt.Sprint(i)] = "x"
	}
	for says, accident := range map[string]func(*fakeLibrary){
		"has lost 20 of the 20 files": func(l *fakeLibrary) { clear(l.files) },
		"was made before the cluster was restored or recreated": func(l *fakeLibrary) {
			l.revision += 1 << 20
			l.spec.Restored = l.revision
			l.change("new", "x")
		},
		// a low revision, as in a recreated cluster
		"may have files that library documents lacks": func(l *fakeLibrary) { l.spec.Latest = 3 },
	} {
		f, l := newFixture(t), newFakeLibrary(t, many)
		dir := t.TempDir()
		if code, _, err := l.run(f, "library", "backup", "documents", dir); code != 0 {
			t.Fatalf("first backup: exit %d, %s; want exit 0", code, err)
		}
		before := readFiles(t, dir)
		accident(l)
		if code, _, err := l.run(f, "library", "backup", "documents", dir); code != command.ExitUsage ||
			!strings.Contains(err, says) || !cmp.Equal(readFiles(t, dir), before) {
			t.Errorf("backup: exit %d, want no change and a usage error with %q: %s", code, says, err)
		}
		for _, flags := range [][]string{{"--yes"}, nil} { // the second backup needs no confirmation
			if code, _, err := l.run(f, append([]string{"library", "backup", "documents", dir}, flags...)...); code != 0 {
				t.Errorf("backup %v: exit %d, %s; want exit 0", flags, code, err)
			}
		}
	}
}

func TestBackupSavesTheRestIfAFileIsLost(t *testing.T) {
	f, l, dir := newFixture(t), newFakeLibrary(t, map[string]string{"a.csv": "old"}), t.TempDir()
	if code, _, err := l.run(f, "library", "backup", "documents", dir); code != 0 {
		t.Fatalf("first backup: exit %d, %s; want exit 0", code, err)
	}
	l.change("a.csv", "lost")
	l.change("b.csv", "new")
	delete(l.bytes, l.files["a.csv"].Content)
	code, _, stderr := l.run(f, "library", "backup", "documents", dir)
	got, want := savedFiles(t, dir), map[string]string{"files/a.csv": "old", "files/b.csv": "new"}
	if code != command.ExitIncomplete || !strings.Contains(stderr, "a.csv") || !cmp.Equal(got, want) {
		t.Errorf("backup: exit %d, %q, files %v; want exit %d and %v", code, stderr, got, command.ExitIncomplete, want)
	}
}

func TestBackupRejectsADirectoryWithOtherContents(t *testing.T) {
	f, l := newFixture(t), newFakeLibrary(t, map[string]string{"a.csv": "a"})
	for says, files := range map[string]map[string]string{
		"is not a backup": {"letter.txt": "x"},
		"already contains a backup of library photos": {"manifest.json": `{"library": "photos"}`},
		"is not a valid file path": {
			"manifest.json": `{"library": "documents", "files": [{"path": "../../x", "revision": 1}]}`,
		},
	} {
		dir := writeFiles(t, t.TempDir(), files)
		code, _, err := l.run(f, "library", "backup", "documents", dir)
		if code != command.ExitFailed || !strings.Contains(err, says) || !cmp.Equal(readFiles(t, dir), files) {
			t.Errorf("backup: exit %d, want no change and a failure with %q: %s", code, says, err)
		}
	}
}

// TestLibraryRestoreUploadsMissingContents checks that missing contents are restored and, with --all, files that exist only in the backup.
func TestLibraryRestoreUploadsMissingContents(t *testing.T) {
	start := map[string]string{"a.csv": "a", "copy.csv": "a", "b.csv": "b", "deleted.csv": "x", "unknown.csv": "u"}
	tests := []struct {
		name    string
		flags   []string
		want    map[string]string
		uploads int
		says    string
	}{
		{"only looks", []string{"--dry-run"}, map[string]string{"a.csv": "", "copy.csv": "", "b.csv": "newer", "changed.csv": "", "late.csv": ""}, 0, "2 files to restore"},
		{"what is missing", nil, map[string]string{"a.csv": "a", "copy.csv": "a", "b.csv": "newer", "changed.csv": "", "late.csv": ""}, 1, "No reachable node has the contents of 2 files"},
		{"all", []string{"--all"}, map[string]string{"a.csv": "a", "copy.csv": "a", "b.csv": "newer", "changed.csv": "before", "late.csv": "", "unknown.csv": "u"}, 3, "No reachable node has the contents of 1 file,"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f, l := newFixture(t), newFakeLibrary(t, start)
			l.change("changed.csv", "before")
			dir := t.TempDir()
			if code, _, err := l.run(f, "library", "backup", "documents", dir); code != 0 {
				t.Fatalf("backup: exit %d, %s; want exit 0", code, err)
			}
			l.change("b.csv", "newer")
			l.change("deleted.csv", "")
			l.files["deleted.csv"] = api.File{Path: "deleted.csv", Revision: l.revision, Deleted: true}
			l.change("changed.csv", "after")
			l.change("late.csv", "late")
			delete(l.files, "unknown.csv") // the cluster's state predates this file
			l.past = nil
			for id, text := range l.bytes {
				if text != "newer" {
					delete(l.bytes, id)
				}
			}
			code, out, err := l.run(f, append([]string{"library", "restore", "documents", dir}, tt.flags...)...)
			got := l.texts()
			delete(got, "deleted.csv")
			if diff := cmp.Diff(tt.want, got); code != 0 || diff != "" || l.uploads != tt.uploads || !strings.Contains(out, tt.says) {
				t.Errorf("restore: exit %d, %d uploads, want 0, %d and %q (-want +got):\n%s\n%s%s",
					code, l.uploads, tt.uploads, tt.says, diff, out, err)
			}
			if !l.files["deleted.csv"].Deleted {
				t.Error("restore brought back deleted.csv, want it to stay deleted")
			}
		})
	}
}

func TestDamagedBackupRestoresOnlyIntactFiles(t *testing.T) {
	f, l := newFixture(t), newFakeLibrary(t, map[string]string{"a.csv": "a", "b.csv": "b", "c.csv": "c"})
	dir := t.TempDir()
	if code, _, err := l.run(f, "library", "backup", "documents", dir); code != 0 {
		t.Fatalf("backup: exit %d, %s; want exit 0", code, err)
	}
	clear(l.bytes)
	writeFiles(t, dir, map[string]string{"files/a.csv": "x"})
	testkit.OK(t, os.Remove(filepath.Join(dir, "files/b.csv")))
	code, out, err := l.run(f, "library", "restore", "documents", dir)
	got := l.texts()
	if code != command.ExitFailed || got["a.csv"]+got["b.csv"]+got["c.csv"] != "c" ||
		!strings.Contains(err, "and 1 more") || !strings.Contains(out, "of 2 files") {
		t.Errorf("restore: exit %d, files %v, %s%s; want only c.csv restored, and a failure that counts the others", code, got, out, err)
	}
}

func TestLibraryPresetCreatesOnlyMissingLibraries(t *testing.T) {
	nodes := []api.Ref{ref(id1, "bi-1"), ref(id2, "bi-2")}
	made := func(name, mode string, ignore []string, folders ...string) api.Library {
		l := api.Library{Name: name, Mode: mode, Ignore: ignore, Copies: 2, Least: 1}
		for i, folder := range folders {
			l.Carriers = append(l.Carriers, api.Carrier{Node: nodes[i], Folder: folder, Complete: true, At: commandtest.Ago(0)})
		}
		return l
	}
	fill := func(a *fakeAPI) {
		a.on("GET /v1/libraries", api.List[api.Library]{})
		for _, name := range []string{"documents", "sources", "qvd", "extensions"} {
			a.on("PUT /v1/libraries/"+name, made(name, "folder", nil, "/srv/usher/"+name, "/srv/usher/"+name))
		}
		a.on("PUT /v1/libraries/extensions", made("extensions", "publish", nil, "/srv/usher/extensions", "/srv/usher/extensions"))
		a.on("PUT /v1/libraries/qvd", made("qvd", "folder", nil, "/srv/usher/qvd", "/data/qvd"))
	}
	for _, tt := range []errorCase{
		{"made", nil, func(*fakeAPI) {}},
		{"again", nil, func(a *fakeAPI) {
			a.on("GET /v1/libraries", api.List[api.Library]{Items: []api.Library{
				made("documents", "folder", []string{"*.PGO", "*.shared", "*.tshared", "*.tmp", "*.lock", "~$*", "*/~$*", "*.bak"},
					"/srv/usher/documents"),
			}})
		}},
		{"taken", nil, func(a *fakeAPI) {
			a.on("GET /v1/libraries", api.List[api.Library]{Items: []api.Library{made("sources", "folder", []string{"*.tmp"})}})
		}},
		{"unknown", []string{"--preset", "sharepoint"}, func(*fakeAPI) {}},
		{"qliksense", []string{"--preset", "qliksense"}, func(a *fakeAPI) {
			for _, name := range []string{"apps", "staticcontent", "customdata", "archivedlogs"} {
				a.on("PUT /v1/libraries/"+name, made(name, "folder", nil, "/srv/usher/"+name))
			}
		}},
		{"more-flags", []string{"--copies", "3", "--ignore", "*.bak", "--tag", "big"}, func(*fakeAPI) {}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f, api := newFixture(t), newFakeAPI(t)
			fill(api)
			tt.fill(api)
			got := runCommand(t, f, api, append([]string{"library", "add", "--preset", "qlikview"}, tt.args...)...)
			commandtest.Golden(t, filepath.Join("preset", tt.name+".txt"), got)
			if tt.name == "taken" && strings.Contains(got, "\nPUT ") {
				t.Error("library add created a library, want none if a name is taken")
			}
		})
	}
}
