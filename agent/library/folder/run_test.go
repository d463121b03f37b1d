package folder

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library/content"
)

// stored lists the files below .usher/incoming and .usher/past, identified by their texts.
func (b *testFolder) stored(texts ...string) []string {
	b.t.Helper()
	out := []string{}
	for _, dir := range []string{incoming, past} {
		all, err := fs.ReadDir(b.root.FS(), dir)
		testkit.OK(b.t, err)
		for _, e := range all {
			name := e.Name()
			for _, text := range texts {
				if idOf(text).String() == name {
					name = text
				}
			}
			out = append(out, strings.TrimPrefix(dir, own+"/")+" "+name)
		}
	}
	return out
}

// The test overwrites files as an engine would, and then either accepts them as new versions or restores the old ones.
func TestRunOutputIsAcceptedOrReverted(t *testing.T) {
	for _, published := range []bool{true, false} {
		b := open(t, t.TempDir())
		b.put("sales.qvw", "old", "same.qvw", "same", "other.qvw", "other")
		testkit.OK(t, b.BeginRun(9, []string{"S*"}))
		kept, changed, err := b.KeepPast(func(path string) bool { return path[0] == 's' })
		if err != nil || len(kept) != 2 || len(changed) != 0 {
			t.Fatalf("KeepPast = %v, %v, %v; want two files, neither changed", kept, changed, err)
		}
		before, err := b.Stats(t.Context())
		if err != nil || len(before.Files) != 3 {
			t.Fatalf("Stats = %v, %v; want three files", before, err)
		}
		b.writeDirectly("sales.qvw", "new")
		b.writeDirectly("sub/s.qvd", "data")
		paths := []string{"sales.qvw", "sub/s.qvd"}
		untouched, err := b.Untouched(append(paths, "other.qvw"))
		if err != nil || !cmp.Equal(untouched, map[string]bool{"other.qvw": true}) {
			t.Errorf("Untouched = %v, %v; want only other.qvw", untouched, err)
		}
		taken := map[string]File{}
		for _, path := range paths {
			taken[path], err = b.Take(t.Context(), path, func(content.ID) {})
			testkit.OK(t, err)
		}
		testkit.OK(t, b.Note(paths, taken))
		then := []File{b.version("sales.qvw", "old"), b.version("sub/s.qvd", "")}
		if published {
			then = []File{taken["sales.qvw"], taken["sub/s.qvd"]}
			then[0].Revision, then[1].Revision = 4, 4
		}
		if left, err := b.Put(then); err != nil || len(left) > 0 {
			t.Fatalf("Put = %v, %v; want nothing left", left, err)
		}
		testkit.OK(t, errors.Join(b.KeepTaken(taken), b.EndRun(9), b.DropSpares(nil)))
		stored := b.stored("old", "same", "other", "new", "data")
		if published {
			b.want("sales.qvw", "new", "sub/s.qvd", "data", "same.qvw", "same", "other.qvw", "other")
			if d := cmp.Diff([]string{"past old"}, stored); d != "" {
				t.Errorf("stored copies after a published run (-want +got):\n%s", d)
			}
		} else {
			b.want("sales.qvw", "old", "same.qvw", "same", "other.qvw", "other")
			for _, s := range stored {
				if !strings.HasSuffix(s, " new") && !strings.HasSuffix(s, " data") { // The next sweep removes these.
					t.Errorf("after a failed run, %q is stored, want only the run's output", s)
				}
			}
		}
		if all, err := b.Aside(); err != nil || len(all) > 0 {
			t.Errorf("Aside = %v, %v; want nothing", all, err)
		}
		if begun, err := b.BegunRuns(); err != nil || len(begun) > 0 {
			t.Errorf("BegunRuns = %v, %v; want none", begun, err)
		}
	}
}

func TestRecordOfUnfinishedRunSurvivesRestart(t *testing.T) {
	dir := t.TempDir()
	b := open(t, dir)
	testkit.OK(t, b.BeginRun(9, []string{"A*"}))
	testkit.OK(t, errors.Join(b.Close(), os.WriteFile(filepath.Join(dir, runs, "10.tmp"), nil, 0o600)))
	begun, err := open(t, dir).BegunRuns()
	if err != nil || !cmp.Equal(begun, map[uint64][]string{9: {"A*"}}) {
		t.Errorf("BegunRuns = %v, %v; want run 9 with its pattern", begun, err)
	}
}

func TestSavingFilesBeforeRunReportsThoseAlreadyOverwritten(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("a", "cluster's", "b", "b")
	b.writeDirectly("a", "somebody's")
	all, changed, err := b.KeepPast(func(string) bool { return true })
	if err != nil || len(all) != 2 || len(changed) != 1 || changed[0].Path != "a" {
		t.Errorf("KeepPast = %v, %v, %v; want two files, of which a has changed", all, changed, err)
	}
}

// A user saves twice, and another node touches the file before or after the first save is published.
func TestTouchDoesNotMakeAFolderForgetItsOwnPublication(t *testing.T) {
	const self, other = 1, 2
	for _, touchesFirst := range []bool{true, false} {
		b := open(t, t.TempDir())
		b.put("a", "old")
		touch, err := b.Installed("a")
		testkit.OK(t, err)
		b.writeDirectly("a", "first")
		saved, err := b.Take(t.Context(), "a", func(content.ID) {})
		testkit.OK(t, errors.Join(err, b.Propose([]File{saved})))
		b.writeDirectly("a", "second")
		touch.Since, touch.Revision, touch.From = touch.Revision, 100, other
		saved.Revision, saved.From = 101, self
		arrivals := []File{touch, saved}
		if !touchesFirst {
			saved.Since, saved.From = 100, other
			arrivals = []File{saved}
		}
		for _, file := range arrivals {
			_, err := b.PutShared([]File{file}, self)
			testkit.OK(t, err)
		}
		b.want("a", "second")
	}
}
