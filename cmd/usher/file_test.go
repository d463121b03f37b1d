package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/fsm"
)

// fakeLibrary serves an in-memory library named "documents", as a single-node cluster would.
type fakeLibrary struct {
	*httptest.Server
	mu       sync.Mutex
	spec     api.Library
	files    map[string]api.File
	past     []api.File
	then     []api.File        // the listing for any earlier time
	bytes    map[string]string // file contents, by hash
	uploads  int
	reads    int
	changes  []api.FileChanges
	revision uint64
	open     []api.OpenFile // the open files that the response to each publication lists

	receiving func(context.Context, string) // called after each upload; the context is canceled when the client disconnects
	sends     func(text string) string      // transforms a file's contents before they are downloaded
}

func newFakeLibrary(t *testing.T, files map[string]string) *fakeLibrary {
	t.Helper()
	l := &fakeLibrary{
		spec: api.Library{Name: "documents"}, files: map[string]api.File{}, bytes: map[string]string{},
		receiving: func(context.Context, string) {}, sends: func(s string) string { return s },
	}
	for _, path := range slices.Sorted(maps.Keys(files)) {
		l.put(api.FileChange{Path: path, Content: l.keep(files[path])})
	}
	mux := http.NewServeMux()
	const at = "/v1/libraries/documents"
	answer := func(w http.ResponseWriter, v any) { json.NewEncoder(w).Encode(v) } //nolint:errcheck // the client sees it
	mux.HandleFunc("GET "+at, func(w http.ResponseWriter, _ *http.Request) { answer(w, l.spec) })
	mux.HandleFunc("GET "+at+"/files", func(w http.ResponseWriter, r *http.Request) {
		l.mu.Lock()
		defer l.mu.Unlock()
		out := api.List[api.File]{}
		for _, path := range slices.Sorted(maps.Keys(l.files)) {
			if strings.HasPrefix(strings.ToUpper(path), strings.ToUpper(r.FormValue("prefix"))) {
				out.Items = append(out.Items, l.files[path])
			}
		}
		if r.Form.Has("past") {
			out.Items = append(out.Items, l.past...)
		}
		if r.Form.Has("at") {
			out.Items = l.then
		}
		answer(w, out)
	})
	mux.HandleFunc("GET "+at+"/files/{path...}", func(w http.ResponseWriter, r *http.Request) {
		l.mu.Lock()
		defer l.mu.Unlock()
		all := slices.Concat(l.past, slices.Collect(maps.Values(l.files)))
		slices.Reverse(all)
		answer(w, api.FileVersions{Items: slices.DeleteFunc(all, func(f api.File) bool { return f.Path != r.PathValue("path") })})
	})
	mux.HandleFunc("GET "+at+"/unpublished", func(w http.ResponseWriter, _ *http.Request) {
		answer(w, api.List[string]{Items: []string{"open.duckdb"}})
	})
	mux.HandleFunc("GET "+at+"/missing", func(w http.ResponseWriter, r *http.Request) {
		l.mu.Lock()
		defer l.mu.Unlock()
		all := slices.Concat(slices.Collect(maps.Values(l.files)), l.past)
		answer(w, api.List[api.File]{Items: slices.DeleteFunc(all, func(f api.File) bool { _, ok := l.bytes[f.Content]; return ok })})
	})
	mux.HandleFunc("GET "+at+"/content/{path...}", func(w http.ResponseWriter, r *http.Request) {
		l.mu.Lock()
		l.reads++
		text, has := "", true
		for _, f := range append(l.past, l.files[r.PathValue("path")]) {
			if fmt.Sprint(f.Revision) == r.FormValue("revision") {
				text, has = l.bytes[f.Content]
			}
		}
		l.mu.Unlock()
		if !has {
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusServiceUnavailable)
			answer(w, api.Problem{Status: http.StatusServiceUnavailable, Code: api.CodeUnreachable, Detail: "no node has it"})
			return
		}
		io.WriteString(w, l.sends(text)) //nolint:errcheck // the client sees it
	})
	mux.HandleFunc("POST "+at+"/uploads", func(w http.ResponseWriter, r *http.Request) {
		b, err := io.ReadAll(r.Body)
		if err != nil {
			return
		}
		l.receiving(r.Context(), string(b))
		l.mu.Lock()
		defer l.mu.Unlock()
		l.uploads++
		answer(w, api.Upload{Content: l.keep(string(b)), Size: int64(len(b))})
	})
	mux.HandleFunc("POST "+at+"/changes", func(w http.ResponseWriter, r *http.Request) {
		l.mu.Lock()
		defer l.mu.Unlock()
		var in api.FileChanges
		if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
			return
		}
		l.changes = append(l.changes, in)
		for _, ch := range in.Changes {
			l.put(ch)
		}
		answer(w, api.PublishLine{
			Published: &api.Published{Files: len(in.Changes), Nodes: []api.Ref{ref(id1, "bi-1")}, Copies: 1, Open: l.open},
		})
	})
	l.Server = httptest.NewServer(mux)
	t.Cleanup(func() { l.Close() })
	return l
}

// restart waits for the requests in progress, drops those that have not been read yet, and serves again at a new address.
func (l *fakeLibrary) restart() {
	l.Close()
	l.Server = httptest.NewServer(l.Config.Handler)
}

func (l *fakeLibrary) keep(text string) string {
	id, _, _ := content.Sum(strings.NewReader(text))
	l.bytes[id.String()] = text
	return id.String()
}

func (l *fakeLibrary) put(ch api.FileChange) {
	l.revision++
	l.spec.Latest = l.revision
	if was, ok := l.files[ch.Path]; ok {
		was.Etag = ""
		l.past = append(l.past, was)
	}
	for _, f := range l.past {
		if f.Path == ch.From {
			ch.Content = f.Content
		}
	}
	if delete(l.files, ch.Path); !ch.Delete {
		l.files[ch.Path] = api.File{
			Row: api.Row{Etag: fmt.Sprint(l.revision)}, Library: "documents", Path: ch.Path, Revision: l.revision,
			Content: ch.Content, Size: int64(len(l.bytes[ch.Content])), Executable: ch.Executable, Changed: commandtest.Ago(time.Hour),
		}
	}
}

func (l *fakeLibrary) texts() map[string]string {
	out := map[string]string{}
	for path, f := range l.files {
		out[path] = l.bytes[f.Content]
	}
	return out
}

func (l *fakeLibrary) run(f *fixture, args ...string) (code int, out, err string) {
	f.Vars["USHER_ADDRESS"] = l.URL
	return f.Do(args...)
}

func writeFiles(t *testing.T, dir string, files map[string]string) string {
	t.Helper()
	for name, text := range files {
		name = filepath.Join(dir, filepath.FromSlash(name))
		testkit.OK(t, os.MkdirAll(filepath.Dir(name), 0o755))
		testkit.OK(t, os.WriteFile(name, []byte(text), 0o644))
	}
	return dir
}

// readFiles returns the contents of all files under dir, including temporary ones.
func readFiles(t *testing.T, dir string) map[string]string {
	t.Helper()
	out := map[string]string{}
	err := fs.WalkDir(os.DirFS(dir), ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := os.ReadFile(filepath.Join(dir, path))
		out[path] = string(b)
		return err
	})
	testkit.OK(t, err)
	return out
}

func TestPutReportsAFileThatIsOpenElsewhere(t *testing.T) {
	f, l := newFixture(t), newFakeLibrary(t, nil)
	l.open = []api.OpenFile{{Node: ref(id1, "bi-1"), Path: "f.qvw"}}
	code, out, err := l.run(f, "file", "put", writeFiles(t, t.TempDir(), map[string]string{"f.qvw": "new"}), "documents")
	if code != 0 || !strings.Contains(out, "f.qvw is open in another program on bi-1") {
		t.Errorf("file put: exit %d\n%s%s\nwant exit 0 and the name of the open file", code, out, err)
	}
}

func TestPutOfDirectoryUploadsOnlyChangedFiles(t *testing.T) {
	local := map[string]string{
		"a.csv": "new", "same.csv": "same", "2030/jan.csv": "1,2",
		".usher/library": "the folder is a library's itself", "x.tmp": "ignored",
	}
	before := map[string]string{"A.csv": "old", "same.csv": "same", "gone.csv": "x", "keep.tmp": "ignored, too", "2030/FEB.csv": "3"}
	tests := []struct {
		name    string
		args    []string
		want    map[string]string
		uploads int
	}{
		{"adds and replaces", []string{"documents"}, map[string]string{"A.csv": "new", "same.csv": "same", "gone.csv": "x", "keep.tmp": "ignored, too", "2030/FEB.csv": "3", "2030/jan.csv": "1,2"}, 2},
		{"deletes", []string{"documents", "--delete", "--yes"}, map[string]string{"a.csv": "new", "same.csv": "same", "keep.tmp": "ignored, too", "2030/jan.csv": "1,2"}, 2},
		{"only looks", []string{"documents", "--delete", "--dry-run"}, before, 0},
		{"asks before it deletes", []string{"documents", "--delete"}, before, 0},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f, l := newFixture(t), newFakeLibrary(t, before)
			l.spec.Ignore = []string{"*.tmp"}
			dir := writeFiles(t, t.TempDir(), local)
			_, out, err := l.run(f, append([]string{"file", "put", dir}, tt.args...)...)
			if diff := cmp.Diff(tt.want, l.texts()); diff != "" || l.uploads != tt.uploads || len(l.changes) > 1 {
				t.Errorf("file put: %d uploads, %d publications, want %d and at most 1 (-want +got):\n%s\n%s%s",
					l.uploads, len(l.changes), tt.uploads, diff, out, err)
			}
			if l.uploads == 0 {
				return
			}
			l.uploads = 0
			if code, out, err := l.run(f, "file", "put", dir, "documents"); code != 0 || l.uploads != 0 || len(l.changes) != 1 {
				t.Errorf("second file put: exit %d, %d uploads, %s%s; want exit 0 and no change", code, l.uploads, out, err)
			}
		})
	}
}

func TestFailedPutPublishesNothing(t *testing.T) {
	dir := writeFiles(t, t.TempDir(), map[string]string{"a.csv": "a", "b.csv": "b"})
	tests := []struct {
		name  string
		puts  string
		meets func(context.Context, *fixture)
		says  string
	}{
		{"a file changes while it is read", filepath.Join(dir, "a.csv"), func(context.Context, *fixture) {
			writeFiles(t, dir, map[string]string{"a.csv": "longer"})
		}, "changed while it was read"},
		{"interrupted", dir, func(ctx context.Context, f *fixture) {
			f.Signal <- os.Interrupt
			<-ctx.Done()
		}, "interrupted"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f, l := newFixture(t), newFakeLibrary(t, map[string]string{"a.csv": "old"})
			var once sync.Once
			l.receiving = func(ctx context.Context, _ string) { once.Do(func() { tt.meets(ctx, f) }) }
			code, out, err := l.run(f, "file", "put", tt.puts, "documents")
			if code != command.ExitFailed || !strings.Contains(err, tt.says) || len(l.changes) != 0 {
				t.Errorf("file put: exit %d, %d publications, %s%s; want none, and a failure with %q",
					code, len(l.changes), out, err, tt.says)
			}
		})
	}
}

// A share can be migrated while it is in use: files that are being written are skipped, and uploaded by the next run.
func TestPutLeavesChangingFilesForTheNextRun(t *testing.T) {
	dir := writeFiles(t, t.TempDir(), map[string]string{"a.csv": "a new", "b.csv": "b", "CalData.PGO": "x"})
	f, l := newFixture(t), newFakeLibrary(t, map[string]string{"a.csv": "a", "gone.csv": "x"})
	l.spec.Ignore = []string{"*.pgo"}
	l.receiving = func(_ context.Context, text string) {
		if text == "a new" {
			writeFiles(t, dir, map[string]string{"a.csv": "a newer"})
		}
	}
	put := []string{"file", "put", dir, "documents", "--delete", "--yes"}
	code, out, err := l.run(f, put...)
	if diff := cmp.Diff(map[string]string{"a.csv": "a", "b.csv": "b"}, l.texts()); code != command.ExitIncomplete || diff != "" {
		t.Errorf("file put: exit %d, want it to be incomplete (-want +got):\n%s\n%s%s", code, diff, out, err)
	}
	for _, part := range []string{
		filepath.Join(dir, "a.csv") + ": changed while it was read", "ignores them: 1 file matching *.pgo", "1 file skipped",
	} {
		if !strings.Contains(err, part) {
			t.Errorf("the messages of file put lack %q: %s", part, err)
		}
	}
	if part := "have 1 file, 1 B in common"; !strings.Contains(out, part) {
		t.Errorf("the output of file put lacks %q: %s", part, out)
	}
	code, out, err = l.run(f, put...)
	if want := "documents has the same 2 files, 8 B, as " + dir; code != 0 || !strings.Contains(out, want) {
		t.Errorf("second file put: exit %d, want 0 and %q: %s%s", code, want, out, err)
	}
}

func TestPutSkipsDatabasesWhoseJournalHasChanges(t *testing.T) {
	dir := writeFiles(t, t.TempDir(), map[string]string{
		"half.db": "half", "half.db-journal": "pages", "same.db": "same", "same.db-wal": "rows", "late.db": "late",
		"whole.db": "whole", "whole.db-wal": "", "whole.db-shm": "index", "trip.txt": "a", "trip.txt-journal": "b",
	})
	f, l := newFixture(t), newFakeLibrary(t, map[string]string{"half.db": "old", "same.db": "same"})
	l.receiving = func(_ context.Context, text string) {
		if text == "late" {
			writeFiles(t, dir, map[string]string{"late.db-journal": "pages"})
		}
	}
	code, out, err := l.run(f, "file", "put", dir, "documents", "--delete", "--yes")
	want := map[string]string{"half.db": "old", "same.db": "same", "whole.db": "whole", "trip.txt": "a", "trip.txt-journal": "b"}
	diff := cmp.Diff(want, l.texts())
	if code != command.ExitIncomplete || diff != "" || strings.Count(err, "its journal has changes") != 3 {
		t.Errorf("put of the directory: exit %d, want %d and three skipped databases (-want +got):\n%s\n%s%s",
			code, command.ExitIncomplete, diff, out, err)
	}
	for name, says := range map[string]string{"half.db": "its journal has changes", "same.db-wal": "belongs to a database"} {
		code, _, err := l.run(f, "file", "put", filepath.Join(dir, name), "documents")
		if code != command.ExitFailed || !strings.Contains(err, says) {
			t.Errorf("put of %s: exit %d, %s; want a failure with %q", name, code, err, says)
		}
	}
}

func TestPutWarnsThatCopiesOfPrivateFilesAreReadable(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("by hand: Windows has no modes")
	}
	dir := writeFiles(t, t.TempDir(), map[string]string{"salaries.csv": "1", "menu.csv": "2"})
	testkit.OK(t, os.Chmod(filepath.Join(dir, "salaries.csv"), 0o600))
	testkit.OK(t, os.Chmod(filepath.Join(dir, "menu.csv"), 0o640))
	code, _, err := newFakeLibrary(t, nil).run(newFixture(t), "file", "put", dir, "documents")
	if code != 0 || !strings.Contains(err, "private files:\n  "+filepath.Join(dir, "salaries.csv")+"\n") {
		t.Errorf("exit %d with %q, want 0 and a warning that lists only salaries.csv", code, err)
	}
}

func TestPutNoticesAWriterThatHasPaused(t *testing.T) {
	dir := writeFiles(t, t.TempDir(), map[string]string{"part.parquet": "half", "idle.sqlite": "whole"})
	for _, name := range []string{"part.parquet", "idle.sqlite"} {
		writer, err := os.OpenFile(filepath.Join(dir, name), os.O_RDWR, 0)
		testkit.OK(t, err)
		t.Cleanup(func() { writer.Close() })
		if runtime.GOOS != "linux" || folder.WritersOf(writer) != folder.SomeWriters {
			t.Skip("by hand: this system does not report writers with leases")
		}
	}
	l := newFakeLibrary(t, nil)
	code, _, err := l.run(newFixture(t), "file", "put", dir, "documents")
	if diff := cmp.Diff(map[string]string{"idle.sqlite": "whole"}, l.texts()); code != command.ExitIncomplete || diff != "" {
		t.Errorf("put of the directory: exit %d, want it to be incomplete (-want +got):\n%s\n%s", code, diff, err)
	}
	for old, want := range map[string]int{"beside.csv": 1, "elsewhere/old.csv": command.ExitIncomplete} {
		l := newFakeLibrary(t, map[string]string{old: "old"})
		code, _, err = l.run(newFixture(t), "file", "put", dir, "documents", "--delete", "--yes")
		if kept := l.texts()[old] != ""; code != want || kept != (want == 1) {
			t.Errorf("put --delete over %s: exit %d with %q, leaving %v; want %d, and the file kept only after 1", old, code, err, l.texts(), want)
		}
	}
	code, _, err = l.run(newFixture(t), "file", "put", filepath.Join(dir, "part.parquet"), "documents")
	if code != 0 || !strings.Contains(err, "may be incomplete") {
		t.Errorf("put of the file: exit %d with %q, want 0 and a warning", code, err)
	}
}

func TestPutDeletesNothingThatASkippedFileMayReplace(t *testing.T) {
	dir := writeFiles(t, t.TempDir(), map[string]string{"new.sqlite": "half", "new.sqlite-wal": "rows", "notes.txt": "new"})
	for name, test := range map[string]struct {
		has, want map[string]string
		code      int
	}{
		"same extension": {map[string]string{"d/OLD.SQLITE": "old"}, map[string]string{"d/OLD.SQLITE": "old"}, 1},
		"unrelated":      {map[string]string{"old.csv": "old"}, map[string]string{"notes.txt": "new"}, command.ExitIncomplete},
		"not new": {
			map[string]string{"old.sqlite": "old", "new.sqlite": "old"}, map[string]string{"new.sqlite": "old", "notes.txt": "new"},
			command.ExitIncomplete,
		},
	} {
		l := newFakeLibrary(t, test.has)
		code, _, err := l.run(newFixture(t), "file", "put", dir, "documents", "--delete", "--yes")
		if diff := cmp.Diff(test.want, l.texts()); code != test.code || diff != "" {
			t.Errorf("%s: exit %d with %q, want %d (-want +got):\n%s", name, code, err, test.code, diff)
		}
	}
}

func TestPutSkipsGeneratedDirectories(t *testing.T) {
	own := map[string]string{"app.py": "new", "renv/activate.R": "r", "library/a": "a", "my.venv/a": "a"}
	all := map[string]string{".venv/bin/x": "new", "renv/library/a": "a", "lib/__pycache__/a.pyc": "a"}
	maps.Copy(all, own)
	own["lib/.usher-directory"] = ""
	dir := writeFiles(t, t.TempDir(), all)
	for existing, want := range map[string]map[string]string{"app.py": own, ".venv/bin/x": all} {
		l := newFakeLibrary(t, map[string]string{existing: "old"})
		code, _, err := l.run(newFixture(t), "file", "put", dir, "documents", "--delete", "--yes")
		diff := cmp.Diff(want, l.texts())
		if code != 0 || diff != "" || strings.Contains(err, ".venv, and 2 more") != (existing == "app.py") {
			t.Errorf("file put over %s: exit %d, want 0 (-want +got):\n%s\n%s", existing, code, diff, err)
		}
	}
}

func TestPutHonorsIgnoreFilesAndSkipsTheAuthorsOwnDirectories(t *testing.T) {
	want := map[string]string{"a/app.R": "new", "a/.usherignore": "*.key\nraw/", "b/b.key": "b", "old/.git/HEAD": "new"}
	all := map[string]string{"a/a.key": "a", "a/raw/x": "x", "a/.git/HEAD": "", "a/env/pyvenv.cfg": "", "a/.Rproj.user/x": ""}
	maps.Copy(all, want)
	dir := writeFiles(t, t.TempDir(), all)
	l := newFakeLibrary(t, map[string]string{"a/a.key": "old", "old/.git/HEAD": "old"})
	code, _, err := l.run(newFixture(t), "file", "put", dir, "documents", "--delete", "--yes")
	if diff := cmp.Diff(want, l.texts()); code != 0 || diff != "" || !strings.Contains(err, ".Rproj.user, and 4 more") {
		t.Errorf("file put: exit %d, want 0 and a note on five skipped entries (-want +got):\n%s\n%s", code, diff, err)
	}
	writeFiles(t, dir, map[string]string{"b/.usherignore": "["})
	if code, _, err := l.run(newFixture(t), "file", "put", dir, "documents"); code == 0 || !strings.Contains(err, "b/.usherignore: line 1") {
		t.Errorf("file put with an invalid ignore file: exit %d, %s; want a failure that names the line", code, err)
	}
}

func TestPutWithDeleteRenamesNamesThatDifferOnlyInCase(t *testing.T) {
	dir := writeFiles(t, t.TempDir(), map[string]string{"app.R": "a", "www/same": "s", "www/Edited": "new", "www/added": "a", "x": "x"})
	have := map[string]string{"App.r": "a", "WWW/same": "s", "WWW/edited": "old", "WWW/gone": "g", "WWW/kept.tmp": "k", "x": "x"}
	for _, tt := range []struct{ flag, says, files string }{
		{"--delete", "1 file added, 1 file replaced, 3 files moved, 1 file deleted, 1 unchanged", "app.R www/Edited www/added www/kept.tmp www/same x"},
		{"--in-parts", "missing or different in documents: 4 files", "App.r WWW/added WWW/edited WWW/gone WWW/kept.tmp WWW/same x"},
	} {
		l := newFakeLibrary(t, have)
		l.spec.Ignore = []string{"*.tmp"}
		code, out, err := l.run(newFixture(t), "file", "put", dir, "documents", tt.flag, "--yes")
		files := strings.Join(slices.Sorted(maps.Keys(l.texts())), " ")
		if code != 0 || len(l.changes) != 1 || files != tt.files || !strings.Contains(out, tt.says) ||
			strings.Contains(err, "to rename it") == (tt.flag == "--delete") {
			t.Errorf("file put %s: exit %d, %d changes, files %s, %s%s; want one change, files %s and %q",
				tt.flag, code, len(l.changes), files, out, err, tt.files, tt.says)
		}
	}
}

func TestPutWithDeleteFailsIfAnotherUploadLeavesAMix(t *testing.T) {
	l := newFakeLibrary(t, nil)
	l.receiving = func(context.Context, string) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.put(api.FileChange{Path: "theirs", Content: l.keep("b")})
	}
	dir := writeFiles(t, t.TempDir(), map[string]string{"ours": "a"})
	code, _, err := l.run(newFixture(t), "file", "put", dir, "documents", "--delete", "--yes")
	if code != 1 || !strings.Contains(err, "not match") {
		t.Errorf("file put --delete: exit %d, %s; want a failure that says that the folder does not match", code, err)
	}
}

func TestPutOfTooManyChangesRequiresTheInPartsFlag(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	have := map[string]string{}
	for i := range fsm.MaxPublished {
		have[fmt.Sprintf("%d.log", i)] = ""
	}
	dir := writeFiles(t, t.TempDir(), map[string]string{"a.csv": "a"})
	f, l := newFixture(t), newFakeLibrary(t, have)
	put := []string{"file", "put", dir, "documents", "--delete", "--yes"}
	if code, _, err := l.run(f, put...); code != command.ExitFailed || !strings.Contains(err, "--in-parts") || l.uploads > 0 {
		t.Errorf("file put: exit %d, %d uploads, %s; want none, and a failure that suggests --in-parts", code, l.uploads, err)
	}
	code, out, err := l.run(f, append(put, "--in-parts")...)
	if code != 0 || len(l.changes) != 2 || !strings.Contains(out, "the same 1 file") {
		t.Errorf("file put --in-parts: exit %d, %d publications, %s%s; want exit 0 and 2", code, len(l.changes), out, err)
	}
}

// The user uploads an empty directory with --delete. The command must fail and keep the library's files, because the directory may be a
// share that is not mounted.
func TestPutOfAnEmptyDirectoryDeletesNothing(t *testing.T) {
	have := map[string]string{"a.csv": "a"}
	l := newFakeLibrary(t, have)
	code, _, err := l.run(newFixture(t), "file", "put", t.TempDir(), "documents", "--delete", "--yes")
	if code != command.ExitFailed || !strings.Contains(err, "is it mounted?") || !cmp.Equal(have, l.texts()) {
		t.Errorf("file put of an empty directory: exit %d, files %v, %s; want a failure that deletes nothing", code, l.texts(), err)
	}
}

func TestGetOverwritesChangedFilesOnlyWithForce(t *testing.T) {
	have := map[string]string{"a.csv": "new", "same.csv": "same", "2030/jan.csv": "1,2"}
	l := newFakeLibrary(t, have)
	f := newFixture(t)
	f.Umask = 0o027
	dir := writeFiles(t, t.TempDir(), map[string]string{"a.csv": "mine", "same.csv": "same", "other": "x"})
	before := readFiles(t, dir)
	if code, _, err := l.run(f, "file", "get", "documents", dir); code != command.ExitFailed ||
		!strings.Contains(err, "add --force") || !cmp.Equal(before, readFiles(t, dir)) {
		t.Errorf("file get: exit %d, %s, files %v; want no change, and a failure that suggests --force", code, err, readFiles(t, dir))
	}
	code, out, err := l.run(f, "file", "get", "documents", dir, "--force")
	want := maps.Clone(have)
	want["other"] = "x"
	diff := cmp.Diff(want, readFiles(t, dir))
	if code != 0 || diff != "" || !strings.Contains(out, "2 files") || !strings.Contains(out, "1 unchanged") {
		t.Errorf("file get --force: exit %d, want 0 with 2 files written and 1 unchanged (-want +got):\n%s\n%s%s", code, diff, out, err)
	}
	info, statErr := os.Stat(filepath.Join(dir, "2030", "jan.csv"))
	if statErr != nil || !info.ModTime().Equal(commandtest.Ago(time.Hour)) || os.PathSeparator == '/' && info.Mode() != 0o640 {
		t.Errorf("the downloaded file has time %v and mode %v (%v), want the library's time and 0640", info.ModTime(), info.Mode(), statErr)
	}
}

func TestDirectoryPlaceholdersAreNotTreatedAsFiles(t *testing.T) {
	have := map[string]string{"full/a": "one", "full/.usher-directory": "", "inbox/.usher-directory": ""}
	f, l, dir := newFixture(t), newFakeLibrary(t, have), t.TempDir()
	if _, out, err := l.run(f, "file", "list", "documents"); !strings.Contains(out, "full/a") || strings.Contains(out, ".usher") {
		t.Errorf("file list:\n%s%s\nwant full/a and no placeholder", out, err)
	}
	_, out, err := l.run(f, "file", "get", "documents", dir)
	if got := readFiles(t, dir); !cmp.Equal(got, map[string]string{"full/a": "one"}) {
		t.Errorf("file get wrote %v, want only full/a: %s%s", got, out, err)
	}
	if code, out, err := l.run(f, "file", "put", dir, "documents", "--delete"); code != 0 ||
		!strings.Contains(out, "has the same 1 file") || len(l.changes) > 0 {
		t.Errorf("file put of the same files: exit %d, %s%s; want exit 0 and no change", code, out, err)
	}
	testkit.OK(t, os.Remove(filepath.Join(dir, "inbox")))
	delete(have, "inbox/.usher-directory")
	if _, out, err := l.run(f, "file", "put", dir, "documents", "--delete", "--yes"); !cmp.Equal(l.texts(), have) {
		t.Errorf("file put --delete left %v, want the placeholder of inbox removed: %s%s", l.texts(), out, err)
	}
}

func TestPutKeepsEmptyDirectories(t *testing.T) {
	f, l, dir := newFixture(t), newFakeLibrary(t, map[string]string{"emptied/a": "one", "full/a": "one"}), t.TempDir()
	for _, name := range []string{"emptied", "full", "new/deep"} {
		testkit.OK(t, os.MkdirAll(filepath.Join(dir, name), 0o755))
	}
	testkit.OK(t, os.WriteFile(filepath.Join(dir, "full", "a"), []byte("one"), 0o644))
	want := map[string]string{"full/a": "one", "emptied/.usher-directory": "", "new/deep/.usher-directory": ""}
	for range 2 {
		if _, out, err := l.run(f, "file", "put", dir, "documents", "--delete", "--yes"); !cmp.Equal(l.texts(), want) || len(l.changes) != 1 {
			t.Errorf("file put left %v in %d changes, want %v in one: %s%s", l.texts(), len(l.changes), want, out, err)
		}
	}
}

func TestRemovingAFileAsksToKeepItsDirectory(t *testing.T) {
	for _, tt := range []struct {
		line string
		want bool
	}{
		{line: "remove documents/out/a", want: true},
		{line: "move documents/out/a documents/b", want: true},
		{line: "remove documents/out --recursive --yes"},
		{line: "move documents/out documents/b"},
	} {
		l := newFakeLibrary(t, map[string]string{"out/a": "one"})
		code, out, err := l.run(newFixture(t), strings.Fields("file "+tt.line)...)
		if code != 0 || slices.ContainsFunc(l.changes[0].Changes, func(c api.FileChange) bool { return c.KeepDirectory }) != tt.want {
			t.Errorf("file %s sent %+v, want success and keep_directory: %t\n%s%s", tt.line, l.changes, tt.want, out, err)
		}
	}
}

func TestGetRestoresEscapedNamesAndPutRecognizesThem(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux allows all names")
	}
	for folder, test := range map[string]struct{ have, want map[string]string }{
		"documents/app": {
			map[string]string{"app/%esc%10%3A30.csv": "one", "app/%esc%%41/x": "two", "app/a/x": "three", "app/%esc%.%2E/x": "four"},
			map[string]string{"10:30.csv": "one", "A/x": "two", "a/x": "three", "%esc%.%2E/x": "four"},
		},
		"documents": {
			map[string]string{"%esc%~10%3A30/x": "one", "%esc%10%3A30": "two", "%esc%~%4D%FCller": "three"},
			map[string]string{"10:30/x": "one", "%esc%10%3A30": "two", "M\xfcller": "three"},
		},
	} {
		f, l, dir := newFixture(t), newFakeLibrary(t, test.have), t.TempDir()
		_, out, err := l.run(f, "file", "get", folder, dir)
		if got := readFiles(t, dir); !cmp.Equal(got, test.want) {
			t.Errorf("file get wrote %v, want %v: %s%s", got, test.want, out, err)
		}
		if code, out, err := l.run(f, "file", "put", dir, folder, "--delete"); code != 0 || len(l.changes) > 0 {
			t.Errorf("file put of the same files: exit %d, %s%s; want exit 0 and no change", code, out, err)
		}
	}
}

func TestCorruptDownloadLeavesNoFile(t *testing.T) {
	for name, sends := range map[string]func(string) string{
		"other bytes": func(string) string { return "1,3" },
		"too few":     func(s string) string { return s[:1] },
	} {
		t.Run(name, func(t *testing.T) {
			l, dir := newFakeLibrary(t, map[string]string{"jan.csv": "1,2"}), t.TempDir()
			l.sends = sends
			code, _, err := l.run(newFixture(t), "file", "get", "documents/jan.csv", dir)
			if left := readFiles(t, dir); code != command.ExitFailed || len(left) > 0 || !strings.Contains(err, "jan.csv") {
				t.Errorf("file get: exit %d, files %v, %s; want no files, and a failure that names jan.csv", code, left, err)
			}
		})
	}
}

func TestGetRefusesToWriteADatabaseNextToALocalJournal(t *testing.T) {
	for _, local := range []map[string]string{{"a.db": "mine", "a.db-wal": "rows"}, {"a.db-journal": "pages"}} {
		l, dir := newFakeLibrary(t, map[string]string{"a.db": "theirs"}), writeFiles(t, t.TempDir(), local)
		code, _, err := l.run(newFixture(t), "file", "get", "documents/a.db", dir, "--force")
		if got := readFiles(t, dir); code != command.ExitFailed || !strings.Contains(err, "has a journal") || !cmp.Equal(got, local) {
			t.Errorf("get over %v: exit %d, %s, and the files are %v; want a failure that changes nothing", local, code, err, got)
		}
	}
}

func TestGetWritesToStandardOutput(t *testing.T) {
	l := newFakeLibrary(t, map[string]string{"jan.csv": "1,2"})
	if code, out, err := l.run(newFixture(t), "file", "get", "documents/jan.csv", "-"); code != 0 || out != "1,2" {
		t.Errorf("file get to -: exit %d, %q, %s; want exit 0 and 1,2", code, out, err)
	}
}

func TestPutRejectsNamesThatCannotBeEscaped(t *testing.T) {
	if os.PathSeparator != '/' {
		t.Skip("this system cannot have them either")
	}
	f, l := newFixture(t), newFakeLibrary(t, nil)
	long := strings.Repeat(":", 100)
	dir := writeFiles(t, t.TempDir(), map[string]string{"ok": "", "a:b": "", long + "/1": "", long + "/2": "", "x": "", "X": ""})
	code, _, err := l.run(f, "file", "put", dir, "documents")
	want := `usher: 2 names cannot be used in a library:
  "` + long + `" cannot be a file's path: Windows allows none of \ : * ? " < > | and no control characters
  DIR/X and DIR/x would be the same file on Windows
next: rename or move these files, then try again; nothing was changed
`
	if diff := cmp.Diff(want, strings.ReplaceAll(err, dir, "DIR")); code != command.ExitFailed || diff != "" || l.uploads > 0 {
		t.Errorf("file put: exit %d, %d uploads, want a failure and none (-want +got):\n%s", code, l.uploads, diff)
	}
}

func TestFileCommandsAcceptNamesThatWindowsForbids(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux restores such names")
	}
	const name = "Minutes 10:30.txt"
	l, source, target := newFakeLibrary(t, nil), writeFiles(t, t.TempDir(), map[string]string{name: "text", "nul/a": "a"}), t.TempDir()

	for _, args := range [][]string{
		{"put", filepath.Join(source, name), "documents/"},
		{"put", source, "documents/all"},
		{"get", "documents/" + name, target},
		{"get", "documents/all", target},
		{"move", "documents/" + name, "documents/done/"},
		{"copy", "documents/all/nul", "documents/"},
		{"remove", "documents/all/" + name, "--yes"},
		{"history", "documents/done/" + name},
	} {
		if code, _, said := l.run(newFixture(t), append([]string{"file"}, args...)...); code != 0 {
			t.Fatalf("file %q: exit %d, %s; want a success", args, code, said)
		}
	}

	want := []string{"%esc%~nul/a", "all/%esc%nul/a", "done/%esc%%4Dinutes 10%3A30.txt"}
	if got := slices.Sorted(maps.Keys(l.files)); !slices.Equal(got, want) {
		t.Errorf("the library has %q, want %q", got, want)
	}
	if diff := cmp.Diff(map[string]string{name: "text", "nul/a": "a"}, readFiles(t, target)); diff != "" {
		t.Errorf("the downloaded files differ (-want +got):\n%s", diff)
	}
}

func TestPutChecksTheQuotaBeforeUploading(t *testing.T) {
	f, l := newFixture(t), newFakeLibrary(t, nil)
	l.spec.Quota, l.spec.Bytes = 10, 8
	dir := writeFiles(t, t.TempDir(), map[string]string{"a": "xxx"})
	code, _, err := l.run(f, "file", "put", filepath.Join(dir, "a"), "documents/")
	if code != command.ExitFailed || !strings.Contains(err, "its quota is 10 B") || l.uploads > 0 {
		t.Errorf("file put: exit %d, %d uploads, %s; want none, and a failure that names the quota", code, l.uploads, err)
	}
}
