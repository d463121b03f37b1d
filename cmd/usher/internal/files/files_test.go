package files

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/fsm"
)

func TestOnlyDirectoryUploadsSkipUnreadableFiles(t *testing.T) {
	in := func(err error) error { return Unreadable(&fs.PathError{Op: "open", Path: "a.qvw", Err: err}) }
	for _, tt := range []struct {
		err  error
		busy bool
	}{
		{in(syscall.EBUSY), true},
		{in(syscall.ETXTBSY), true},
		{in(fs.ErrNotExist), true},
		{in(fs.ErrPermission), true},
		{in(syscall.EIO), false},
		{fmt.Errorf("%w: %w", api.ErrUnreachable, fs.ErrNotExist), false}, // the missing file is the agent's socket
	} {
		if why := (uploadPlan{dir: "share"}).skipReason(tt.err); (why != "") != tt.busy {
			t.Errorf("skipReason(%v) in a directory = %q, want a reason: %v", tt.err, why, tt.busy)
		}
		if why := (uploadPlan{}).skipReason(tt.err); why != "" {
			t.Errorf("skipReason(%v) for a single file = %q, want none", tt.err, why)
		}
	}
}

// sized is an fs.FileInfo that provides only a size.
type sized struct {
	fs.FileInfo
	size int64
}

func (s sized) Size() int64 { return s.size }

func TestBatchesAreLimitedBySizeAndCount(t *testing.T) {
	for _, tt := range []struct {
		gib  []int64
		want []int
	}{
		{nil, []int{0}},
		{[]int64{1, 2, 5}, []int{3}},
		{[]int64{1, 2, 6, 8, 1}, []int{2, 1, 1, 1}},
		{[]int64{100, 1}, []int{1, 1}},
		{make([]int64, fsm.MaxPublished+1), []int{fsm.MaxPublished, 1}},
	} {
		var files []*localFile
		for _, n := range tt.gib {
			files = append(files, &localFile{info: sized{size: n << 30}})
		}
		var got []int
		for _, part := range batchesOf(files) {
			got = append(got, len(part))
		}
		if diff := cmp.Diff(tt.want, got); diff != "" {
			t.Errorf("batchesOf(%d files) (-want +got):\n%s", len(files), diff)
		}
	}
}

func TestParseLocationSplitsLibraryAndPath(t *testing.T) {
	tests := map[string]location{
		"documents":            {library: "documents"},
		"documents/":           {library: "documents", into: true},
		"documents/a/b.csv":    {library: "documents", path: "a/b.csv"},
		"documents/a/":         {library: "documents", path: "a", into: true},
		"documents/u\u0308ber": {library: "documents", path: "über"},
	}
	for text, want := range tests {
		if got, err := parseLocation(text); err != nil || got != want {
			t.Errorf("parseLocation(%q) = %+v, %v, want %+v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "/a", "documents//a", "documents/../a", "documents/.usher/x"} {
		if got, err := parseLocation(text); err == nil {
			t.Errorf("parseLocation(%q) = %+v, want an error", text, got)
		}
	}
}

func TestParseSizeAcceptsDecimalAndBinaryUnits(t *testing.T) {
	tests := map[string]int64{
		"0": 0, "512": 512, "20MB": 20_000_000, "20MiB": 20 << 20, "1.5g": 3 << 29, "3 TiB": 3 << 40,
		"7B": 7, "": -1, "x": -1, "-1": -1, "1XB": -1, "NaN": -1, "99999999TiB": -1,
	}
	for text, want := range tests {
		if got, err := yamlfile.ParseSize(text); got != max(want, 0) || (err != nil) != (want < 0) {
			t.Errorf("ParseSize(%q) = %d, %v, want %d", text, got, err, want)
		}
	}
}

func TestProgressMeterPrintsRateAndRemainingTime(t *testing.T) {
	f, now := commandtest.NewFixture(t), commandtest.Now()
	f.Now = func() time.Time { return now }
	m := newMeter(f.Program, "sent", 3, 100<<20)
	for _, step := range []time.Duration{900 * time.Millisecond, 600 * time.Millisecond, time.Second, 10 * time.Second} {
		now = now.Add(step)
		m.add(0, 10<<20)
	}
	m.done()
	want := "sent 20 MiB of 100 MiB, 0 of 3 files, 13 MiB/s, 6s left\nsent 40 MiB of 100 MiB, 0 of 3 files, 3.2 MiB/s, 18s left\n"
	if got := f.Err.String(); got != want {
		t.Errorf("the meter printed:\n%swant:\n%s", got, want)
	}
}

// A file with a decomposed name, as macOS writes it, must be replaced rather than duplicated.
func TestPathOnDiskFindsDecomposedUnicodeNames(t *testing.T) {
	dir := t.TempDir()
	old := filepath.Join(dir, "Ma\u0308rz", "u\u0308ber.qvw")
	testkit.OK(t, os.MkdirAll(filepath.Dir(old), 0o700))
	testkit.OK(t, os.WriteFile(old, nil, 0o600))
	for rel, want := range map[string]string{
		"März/über.qvw": old, "März/neu.qvw": filepath.Join(dir, "Ma\u0308rz", "neu.qvw"), "März 2/ö": filepath.Join(dir, "März 2", "ö"),
	} {
		if got := pathOnDisk(dir, filepath.FromSlash(rel)); got != want {
			t.Errorf("pathOnDisk(%q) = %q, want %q", rel, got, want)
		}
	}
}

// A backup must not be written into a library's folder, because it would be replicated to all nodes.
func TestBackupInsideALibraryIsRejected(t *testing.T) {
	dir := t.TempDir()
	testkit.OK(t, os.MkdirAll(filepath.Join(dir, "documents", ".usher", "library"), 0o700))
	for name, ok := range map[string]bool{"documents": false, "documents/a/b": false, "documents-backup": true, ".": true} {
		if err := NotInLibrary(filepath.Join(dir, name)); (err == nil) != ok {
			t.Errorf("NotInLibrary(%s) = %v, want success: %v", name, err, ok)
		}
	}
}

func TestPresetsDefineLibrariesAndTheirModes(t *testing.T) {
	for _, tt := range []struct {
		preset, prefix string
		want           map[string]string // mode by name
	}{
		{"qlikview", "", map[string]string{"documents": "folder", "sources": "folder", "qvd": "folder", "extensions": "publish"}},
		{"qlikview", "test", map[string]string{"test-documents": "folder", "test-sources": "folder", "test-qvd": "folder", "test-extensions": "publish"}},
		{"qliksense", "", map[string]string{"apps": "folder", "staticcontent": "folder", "customdata": "folder", "archivedlogs": "folder"}},
	} {
		all, err := presetLibraries(tt.preset, tt.prefix)
		got := map[string]string{}
		for _, p := range all {
			got[p.name] = p.spec.Mode
		}
		if diff := cmp.Diff(tt.want, got); diff != "" || err != nil {
			t.Errorf("presetLibraries(%q, %q): %v (-want +got):\n%s", tt.preset, tt.prefix, err, diff)
		}
	}
	if _, err := presetLibraries("sharepoint", ""); err == nil {
		t.Error("presetLibraries(sharepoint) succeeded, want an error")
	}
}

func TestPresetsIgnoreTemporaryFilesButNotDocuments(t *testing.T) {
	for _, tt := range []struct {
		preset, path string
		never        bool
	}{
		{"qlikview", "Finance/Sales.qvw", false},
		{"qlikview", "Finance/Sales.qvw.META", false},
		{"qlikview", "CalData.pgo", true},
		{"qlikview", "INIDATA.PGO", true},
		{"qlikview", "Finance/Sales.qvw.Shared", false},
		{"qlikview", "Finance/Sales.qvw.TShared", false},
		{"qlikview", "Finance/Sales.qvw.Oldfile", true},
		{"qlikview", "Finance/~$plan.xlsx", true},
		{"qlikview", "~$plan.xlsx", true},
		{"qlikview", "Sales.qvw.tmp", true},
		{"qliksense", "cc750977-e01c-4c4a-8112-b3ce98b420db", false},
		{"qliksense", "cc750977-e01c-4c4a-8112-b3ce98b420db.lock", true},
		{"qliksense", "Extensions/map/map.js", false},
	} {
		all, err := presetLibraries(tt.preset, "")
		testkit.OK(t, err)
		if got := library.Ignores(all[0].spec.Ignore, tt.path); got != tt.never {
			t.Errorf("preset %s ignores %s: %v, want %v", tt.preset, tt.path, got, tt.never)
		}
		if got := library.Ignores(all[0].spec.OneWriter, tt.path); got != strings.HasSuffix(tt.path, "Shared") {
			t.Errorf("preset %s gives %s one writer: %v, want the opposite", tt.preset, tt.path, got)
		}
	}
}

func TestTemporaryFilePatternsKeepDependencyLockFiles(t *testing.T) {
	for path, want := range map[string]bool{
		"uv.lock": false, "app/renv.lock": false, "poetry.lock": false,
		".git/index.lock": true, "app/.git/refs/heads/main.lock": true, "a/.~lock.b.ods#": true, "a/~$b.xlsx": true, "a.tmp": true,
	} {
		if got := library.Ignores(temporaryFiles(), path); got != want {
			t.Errorf("%s is ignored: %v, want %v", path, got, want)
		}
	}
}

func TestPublishingNodeIsShownByItsName(t *testing.T) {
	nodes := []api.Ref{{ID: "aaaa", Name: "n1"}, {ID: "bbbb", Name: "n2"}}
	for by, want := range map[string]string{"node:bbbb": "node:n2", "node:cccc": "node:cccc", "task:load": "task:load"} {
		if got := publisherOf(api.File{By: by, Nodes: nodes}); got != want {
			t.Errorf("publisherOf(%s) = %s, want %s", by, got, want)
		}
	}
}
