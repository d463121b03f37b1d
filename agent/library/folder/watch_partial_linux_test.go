package folder

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// watch returns a Watcher that has scanned the folder once.
func (b *testFolder) watch() *Watcher {
	w, err := b.Watch()
	testkit.OK(b.t, err)
	b.t.Cleanup(w.Close)
	_, err = w.ScanAnnounced(b.t.Context())
	testkit.OK(b.t, err)
	return w
}

// Users and the library change a small tree at random. One watcher scans only what is announced, and another scans everything.
func TestPartialScansReportTheSameAsWholeScans(t *testing.T) {
	for seed := range testtier.Size[uint64](4, 200) {
		rng, b, outside := rand.New(rand.NewPCG(seed, 5)), open(t, t.TempDir()), t.TempDir()
		b.put("a/a", "1", "a/b/a", "2", "a/b/b", "3", "b", "4", "A/a/a", "5")
		partial, whole := b.watch(), b.watch()
		name := func() string {
			parts := make([]string, 1+rng.IntN(3))
			for i := range parts {
				parts[i] = []string{"a", "b", "A"}[rng.IntN(3)]
			}
			return strings.Join(parts, "/")
		}
		var done []string
		for round := range 40 {
			for range rng.IntN(4) {
				from, to, what := name(), name(), rng.IntN(9)
				done = append(done, fmt.Sprint(what, " ", from, " ", to))
				at, away := filepath.Join(b.dir, from), filepath.Join(outside, to[:1])
				switch what { // Many of these fail, for example because a file is in the way, and then change nothing.
				case 0, 1:
					os.WriteFile(at, []byte(strings.Repeat("x", len(done))), 0o600)
				case 2:
					os.MkdirAll(at, 0o700)
				case 3:
					os.RemoveAll(at)
				case 4:
					os.Rename(at, filepath.Join(b.dir, to))
				case 5:
					os.RemoveAll(away)
					os.Rename(at, away)
				case 6:
					os.Rename(away, at)
				case 7:
					os.RemoveAll(at)
					os.Symlink("no/where", at) // A write must not create the target, which could get the removed file's inode number.
				case 8:
					b.Put(b.files([]string{[]string{from, DirEntryOf(from)}[rng.IntN(2)], []string{"", "text"}[rng.IntN(2)]}))
				}
			}
			placed := maps.Clone(b.placed)
			got, err := partial.ScanAnnounced(t.Context())
			b.placed = placed
			want, wholeErr := whole.Scan(t.Context())
			testkit.OK(t, errors.Join(err, wholeErr))
			if want.Took, want.Whole = got.Took, false; !reflect.DeepEqual(got, want) {
				t.Fatalf("seed %d, round %d: after %q\nScanAnnounced = %+v\nwant %+v", seed, round, done, got, want)
			}
		}
	}
}

func TestNewFileThatReusesAnInodeHasNotMovedBehindALink(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("target", "text")
	info, err := os.Lstat(filepath.Join(b.dir, "target"))
	testkit.OK(t, err)
	is := statOf(info)

	for recorded, want := range map[int64]bool{is.Touched: true, is.Touched - int64(time.Hour): false} {
		old := record{File: File{Path: "link"}, Inode: is.Inode, Touched: recorded}
		moved := b.movedBehind(map[string]string{"link": "target"}, []record{old}, Skipped{"link": NotRegular})
		if moved["link"] != want {
			t.Errorf("a file that was recorded %v before its target changed has moved: %t, want %t", time.Duration(is.Touched-recorded), !want, want)
		}
	}
}

// A write through a hard link outside the folder causes no event, so it shows which files a scan has examined.
func TestScanExaminesOnlyAnnouncedPathsUnlessEventsAreLost(t *testing.T) {
	for name, lose := range map[string]func(*testFolder, *Watcher){
		"none":      nil,
		"unwatched": func(_ *testFolder, w *Watcher) { w.notifies = false },
		"kernel's overflow": func(_ *testFolder, w *Watcher) {
			w.events.note([]byte("\xff\xff\xff\xff" + strings.Repeat("\x00", 12)))
		},
		"too many": func(_ *testFolder, w *Watcher) {
			for i := range maxNamed {
				w.events.named[entry{1, fmt.Sprint(i)}] = true
			}
		},
	} {
		b, link := open(t, t.TempDir()), filepath.Join(t.TempDir(), "link")
		b.put("dir/saved", "one", "dir/silent", "two", "other/file", "three")
		w := b.watch()
		testkit.OK(t, errors.Join(os.Link(filepath.Join(b.dir, "dir/silent"), link), os.WriteFile(link, []byte("changed"), 0o600)))
		changes, rest := 1, 2
		if lose != nil {
			lose(b, w)
			changes, rest = 2, 1
		}
		b.writeDirectly("dir/saved", "changed")
		got, err := w.ScanAnnounced(t.Context())
		if err != nil || len(got.Changes) != changes || got.Changes[0].Gone || got.Rest != rest || got.Whole != (lose != nil) {
			t.Errorf("lost events: %s: ScanAnnounced = %+v, %v; want %d changed files and %d others", name, got, err, changes, rest)
		}
	}
}
