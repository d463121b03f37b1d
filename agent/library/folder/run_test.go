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
func (b *bench) stored(texts ...string) []string {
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

// TestRun overwrites files as an engine would, and then either accepts them as new versions or restores the old ones.
func TestRun(t *testing.T) {
	for _, published := range []bool{true, false} {
		b := open(t, t.TempDir())
		b.put("sales.qvw", "old", "same.qvw", "same", "other.qvw", "other")
		testkit.OK(t, b.BeginRun(9, []string{"S*"}))
		kept, changed, err := b.KeepPast(func(path string) bool { return path[0] == 's' })
		if err != nil || len(kept) != 2 || len(changed) != 0 {
			t.Fatalf("%v, %v, %v", kept, changed, err)
		}
		before, _, err := b.Stats(t.Context())
		if err != nil || len(before) != 3 {
			t.Fatalf("%v, %v", before, err)
		}
		b.others("sales.qvw", "new")
		b.others("sub/s.qvd", "data")
		paths := []string{"sales.qvw", "sub/s.qvd"}
		untouched, err := b.Untouched(append(paths, "other.qvw"))
		if err != nil || !cmp.Equal(untouched, map[string]bool{"other.qvw": true}) {
			t.Errorf("untouched: %v, %v", untouched, err)
		}
		taken := map[string]File{}
		for _, path := range paths {
			if taken[path], err = b.Take(t.Context(), path, func(content.ID) {}); err != nil {
				t.Fatal(err)
			}
		}
		testkit.OK(t, b.Note(paths, taken))
		then := []File{b.version("sales.qvw", "old"), b.version("sub/s.qvd", "")}
		if published {
			then = []File{taken["sales.qvw"], taken["sub/s.qvd"]}
			then[0].Revision, then[1].Revision = 4, 4
		}
		if left, err := b.Put(then); err != nil || len(left) > 0 {
			t.Fatalf("left %v, %v", left, err)
		}
		testkit.OK(t, errors.Join(b.DropSpare(append(kept, taken["sales.qvw"], taken["sub/s.qvd"])), b.EndRun(9)))
		stored := b.stored("old", "same", "other", "new", "data")
		if published {
			b.want("sales.qvw", "new", "sub/s.qvd", "data", "same.qvw", "same", "other.qvw", "other")
			if d := cmp.Diff([]string{"past old"}, stored); d != "" {
				t.Errorf("stored besides: %s", d)
			}
		} else {
			b.want("sales.qvw", "old", "same.qvw", "same", "other.qvw", "other")
			for _, s := range stored {
				if !strings.HasSuffix(s, " new") && !strings.HasSuffix(s, " data") { // The next sweep removes these.
					t.Errorf("stored besides: %s", s)
				}
			}
		}
		if all, err := b.Aside(); err != nil || len(all) > 0 {
			t.Errorf("set aside: %v, %v", all, err)
		}
		if begun, err := b.BegunRuns(); err != nil || len(begun) > 0 {
			t.Errorf("runs that did not end: %v, %v", begun, err)
		}
	}
}

// TestRunThatDidNotEnd checks that the record of an unfinished run survives a crash.
func TestRunThatDidNotEnd(t *testing.T) {
	dir := t.TempDir()
	b := open(t, dir)
	testkit.OK(t, b.BeginRun(9, []string{"A*"}))
	testkit.OK(t, errors.Join(b.Close(), os.WriteFile(filepath.Join(dir, runs, "10.tmp"), nil, 0o600)))
	begun, err := open(t, dir).BegunRuns()
	if err != nil || !cmp.Equal(begun, map[uint64][]string{9: {"A*"}}) {
		t.Errorf("%v, %v", begun, err)
	}
}

// TestKeepPastOfAFileThatOthersChanged checks that KeepPast reports a file whose content has already been overwritten.
func TestKeepPastOfAFileThatOthersChanged(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("a", "cluster's", "b", "b")
	b.others("a", "somebody's")
	all, changed, err := b.KeepPast(func(string) bool { return true })
	if err != nil || len(all) != 2 || len(changed) != 1 || changed[0].Path != "a" {
		t.Errorf("%v, %v, %v", all, changed, err)
	}
}
