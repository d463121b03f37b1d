package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestBackupReplacesAFolderWholeOrNotAtAll(t *testing.T) {
	after := map[string]string{"d/a": "changed", "d/new": "new", "d/same": "s", "dd": "changed"}
	for name, test := range map[string]struct {
		flags   []string
		damaged bool
		want    map[string]string
		says    string
	}{
		"confirmed":     {[]string{"--yes"}, false, map[string]string{"d/a": "a", "d/b": "b", "d/same": "s", "dd": "changed"}, "1 file deleted"},
		"not confirmed": {nil, false, after, "delete   d/new"},
		"a dry run":     {[]string{"--dry-run"}, false, after, "1 file to add, 1 file to replace, 1 file to delete, 1 unchanged"},
		"damaged":       {[]string{"--yes"}, true, after, "is damaged; nothing was changed"},
	} {
		t.Run(name, func(t *testing.T) {
			f, l, dir := newFixture(t), newFakeLibrary(t, map[string]string{"d/a": "a", "d/b": "b", "d/same": "s", "dd": "d"}), t.TempDir()
			if code, _, err := l.run(f, "library", "backup", "documents", dir); code != 0 {
				t.Fatalf("backup: exit %d, %s; want exit 0", code, err)
			}
			l.change("d/b", "")
			for path, text := range after {
				l.change(path, text)
			}
			if test.damaged {
				testkit.OK(t, os.WriteFile(filepath.Join(dir, "files/d/b"), []byte("x"), 0o600))
			}
			_, out, err := l.run(f, append([]string{"library", "restore", "documents/d", dir, "--replace"}, test.flags...)...)
			if diff := cmp.Diff(test.want, l.texts()); diff != "" || !strings.Contains(out+err, test.says) {
				t.Errorf("restore says %s%s, want %q; the files (-want +got):\n%s", out, err, test.says, diff)
			}
		})
	}
}

func TestRestoreToAnEarlierTimeTakesTimesBack(t *testing.T) {
	day := func(n int) time.Time { return time.Date(2020, 1, n, 0, 0, 0, 0, time.UTC) }
	version := func(n int, size int64) api.File {
		return api.File{Path: "d/stamp", Revision: uint64(n), Content: "id", Size: size, At: day(n), Changed: day(n)}
	}
	gone := api.File{Path: "d/stamp", Gone: true}
	inexact := version(1, 1)
	inexact.TimeGone = true
	for name, test := range map[string]struct {
		history    []api.File // oldest first
		then       api.File   // on the fourth day
		from, says string     // from is a version, or the date of a new empty file
	}{
		"touched since":      {[]api.File{version(3, 0), version(9, 0)}, version(3, 0), "d/stamp@3", ""},
		"not touched since":  {[]api.File{version(3, 0)}, version(3, 0), "", ""},
		"not empty":          {[]api.File{version(3, 1), version(9, 1)}, version(3, 1), "d/stamp@3", ""},
		"its touch is gone":  {[]api.File{version(1, 1), version(9, 1)}, inexact, "2020-01-04", "warning"},
		"its time is gone":   {[]api.File{version(7, 0), version(8, 0), version(9, 0)}, gone, "2020-01-04", "warning"},
		"it has had content": {[]api.File{version(7, 1), version(8, 0), version(9, 0)}, gone, "", "no longer has"},
	} {
		l, last := newFakeLibrary(t, nil), len(test.history)-1
		l.past, l.files["d/stamp"], l.then = test.history[:last], test.history[last], []api.File{test.then}
		_, _, messages := l.run(newFixture(t), "file", "restore", "documents/d", "--at", "2020-01-04T12:00:00Z", "--yes")
		from := ""
		if len(l.changes) > 0 {
			change := l.changes[0].Changes[0]
			if from = change.From; change.Changed != nil {
				from = change.Changed.Format(time.DateOnly)
			}
		}
		if from != test.from || !strings.Contains(messages, test.says) || test.says == "" && messages != "" {
			t.Errorf("%s: restored %q and printed %q, want %q and %q", name, from, messages, test.from, test.says)
		}
	}
}

func TestRestoreToAnEarlierTimeOffersToLeaveOutFilesWhoseVersionIsGone(t *testing.T) {
	for typed, restores := range map[string]bool{"y\ny\n": true, "n\n": false, "": false} {
		l, f := newFakeLibrary(t, nil), newFixture(t)
		l.files["d/a"] = api.File{Path: "d/a", Revision: 9, Content: "new", Size: 1}
		l.files["d/busy"] = api.File{Path: "d/busy", Revision: 8, Content: "busy", Size: 1}
		l.then = []api.File{{Path: "d/a", Revision: 3, Content: "old", Size: 1}, {Path: "d/busy", Gone: true}}

		args := []string{"file", "restore", "documents/d", "--at", "2020-01-04T12:00:00Z"}
		if typed == "" {
			args = append(args, "--yes")
		}
		f.Terminal.In, f.Stdin = true, iotest.OneByteReader(strings.NewReader(typed))
		_, _, messages := l.run(f, args...)

		isRestored := len(l.changes) == 1 && len(l.changes[0].Changes) == 1 && l.changes[0].Changes[0].From == "d/a@3"
		if isRestored != restores || !restores && len(l.changes) > 0 || !strings.Contains(messages, "d/busy") {
			t.Errorf("after %q, it sent %+v and printed %q; want d/busy named, and only d/a restored: %t", typed, l.changes, messages, restores)
		}
	}
}
