package archive

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library/content"
)

func makeDir(dir string) error { return os.MkdirAll(dir, 0o755) }

func changed() time.Time { return time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC) }

func version(path string, revision uint64, text string) File {
	id, size, err := content.Sum(strings.NewReader(text))
	if err != nil {
		panic(err)
	}
	return File{Path: path, Revision: revision, Content: id, Size: size, Changed: changed()}
}

// bring writes the files that the archive lacks, and returns the manifest.
func bring(t *testing.T, a *Archive, texts map[string]string, revision uint64) Manifest {
	t.Helper()
	m := Manifest{Library: "documents", Revision: revision}
	for _, path := range slices.Sorted(maps.Keys(texts)) {
		text := texts[path]
		f := version(path, revision, text)
		m.Files = append(m.Files, f)
		if a.Has(f) || a.Link(f) {
			continue
		}
		name := a.Bring(f)
		testkit.OK(t, makeDir(filepath.Dir(name)))
		testkit.OK(t, errors.Join(os.WriteFile(name, []byte(text), 0o600), os.Chtimes(name, changed(), changed())))
	}
	return m
}

// texts returns the content of each file in the manifest, as a reader sees it.
func texts(t *testing.T, dir string) map[string]string {
	t.Helper()
	a, err := Open(dir)
	testkit.OK(t, err)
	out := map[string]string{}
	for _, f := range a.Files {
		b, err := os.ReadFile(a.Name(f))
		if err != nil {
			t.Error(err)
		}
		out[f.Path] = string(b)
	}
	return out
}

// The test interrupts a commit before each of its steps. A reader must see either all the old files or all the new ones, and the next
// commit must leave only the new ones.
func TestCommitIsAtomicWhereverItIsInterrupted(t *testing.T) {
	before := map[string]string{
		"same": "same", "changes": "old", "goes": "x", "file": "becomes a folder", "folder/a": "becomes a file", "Case": "old",
	}
	after := map[string]string{"same": "same", "changes": "new", "file/a": "1", "folder": "2", "case": "new", "moved": "x"}
	for stop := 1; ; stop++ {
		dir := t.TempDir()
		a, err := Create(dir, makeDir)
		if err == nil {
			err = a.Commit(bring(t, a, before, 1))
		}
		testkit.OK(t, err)
		steps, errStop := 0, errors.New("stop")
		a.step = func() error {
			if steps++; steps == stop {
				return errStop
			}
			return nil
		}
		err = a.Commit(bring(t, a, after, 2))
		if err != nil && !errors.Is(err, errStop) {
			t.Fatalf("Commit stopped before step %d = %v, want the injected error or none", stop, err)
		}
		got := texts(t, dir)
		if !cmp.Equal(got, before) && !cmp.Equal(got, after) {
			t.Errorf("stopped before step %d: a reader sees %v, want all old or all new files", stop, got)
		}
		if a, err = Create(dir, makeDir); err != nil {
			t.Fatalf("stopped before step %d: Create = %v, want no error", stop, err)
		}
		next := bring(t, a, after, 2)
		stray := filepath.Join(dir, incoming, "2", "same") // left by an abandoned commit
		if err := errors.Join(makeDir(filepath.Dir(stray)), os.WriteFile(stray, []byte("wrong"), 0o600), a.Commit(next)); err != nil {
			t.Fatalf("stopped before step %d: the next Commit = %v, want no error", stop, err)
		}
		left := map[string]string{}
		for path, text := range after {
			left["files/"+path] = text
		}
		if diff := cmp.Diff(left, all(t, dir)); diff != "" {
			t.Errorf("stopped before step %d (-want +got):\n%s", stop, diff)
		}
		if steps < stop {
			if steps < 10 {
				t.Errorf("Commit took %d steps, want at least 10", steps)
			}
			return
		}
	}
}

// all returns the files in a directory, except the manifest.
func all(t *testing.T, dir string) map[string]string {
	t.Helper()
	out := map[string]string{}
	err := fs.WalkDir(os.DirFS(dir), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || name == manifest {
			return err
		}
		b, err := os.ReadFile(filepath.Join(dir, name))
		out[name] = string(b)
		return err
	})
	testkit.OK(t, err)
	return out
}

func TestBackupListsADamagedOriginalAsMissing(t *testing.T) {
	from, dir := t.TempDir(), t.TempDir()
	for name, text := range map[string]string{"good": "good", "rots": "ROTS"} {
		testkit.OK(t, os.WriteFile(filepath.Join(from, name), []byte(text), 0o600))
	}
	m := Manifest{Files: []File{version("rots", 1, "rots"), version("good", 2, "good")}}
	err := Save(t.Context(), dir, t.TempDir(), m, func(f File) (*os.File, error) { return os.Open(filepath.Join(from, f.Path)) })
	a, _ := Open(dir)
	if err != nil || len(a.Files) != 1 || !slices.Equal(a.Missing, []string{"rots"}) || isFile(filepath.Join(dir, "files", "rots")) {
		t.Errorf("Save: %v, with manifest %+v; want only the good file, and rots as missing", err, a.Manifest)
	}
}

func TestBackupTakesUnavailableFileFromPreviousBackupDespiteRename(t *testing.T) {
	original, previous, dir := filepath.Join(t.TempDir(), "original"), t.TempDir(), t.TempDir()
	testkit.OK(t, os.WriteFile(original, []byte("text"), 0o600))
	m := Manifest{Files: []File{version("before", 1, "text")}}
	testkit.OK(t, Save(t.Context(), previous, t.TempDir(), m, func(File) (*os.File, error) { return os.Open(original) }))
	m = Manifest{Files: []File{version("after", 2, "text")}}
	err := Save(t.Context(), dir, previous, m, func(File) (*os.File, error) { return nil, ErrUnavailable })
	a, _ := Open(dir)
	if got, _ := os.ReadFile(filepath.Join(dir, "files", "after")); err != nil || string(got) != "text" || len(a.Missing) > 0 {
		t.Errorf("Save: %v, with content %q and manifest %+v; want the previous backup's copy under the new name", err, got, a.Manifest)
	}
}

func TestCompletingBackupDoesNotReportSkippedFileAsMissing(t *testing.T) {
	dir, f := t.TempDir(), version("log", 1, "text")
	err := Save(t.Context(), dir, t.TempDir(), Manifest{Files: []File{f}}, func(File) (*os.File, error) { return nil, ErrUnavailable })
	testkit.OK(t, err)
	current := func(string) (File, bool) { return f, true }
	missing, err := Fill(t.Context(), dir, current, func(File) (*os.File, error) { return nil, ErrSkip })
	if err != nil || len(missing) > 0 {
		t.Errorf("Fill = %q, %v; want nothing missing and no error", missing, err)
	}
}
