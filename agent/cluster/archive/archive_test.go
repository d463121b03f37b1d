package archive

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/fsm"
)

// rowsOf returns one archive line for each revision.
func rowsOf(revisions ...uint64) string {
	var b strings.Builder
	for _, r := range revisions {
		j, err := json.Marshal(archivedRow{Evicted: r, Audit: &fsm.Audit{}})
		if err != nil {
			panic(err)
		}
		b.Write(append(j, '\n'))
	}
	return b.String()
}

// counted is an in-memory file that counts the bytes read from it.
type counted struct {
	*bytes.Reader
	read int
}

func (c *counted) ReadAt(b []byte, off int64) (int, error) {
	n, err := c.Reader.ReadAt(b, off)
	c.read += n
	return n, err
}

func TestLastArchivedFindsLastRowAndIncompleteLine(t *testing.T) {
	half := strings.TrimSuffix(rowsOf(9), "}\n")
	many := strings.Repeat(rowsOf(3), 8<<20/len(rowsOf(3)))
	for _, c := range []struct {
		name string
		file string
		last uint64
		torn int // bytes to be truncated at the end
		read int // maximum bytes read; 0 allows the whole file
	}{
		{"empty", "", 0, 0, 0},
		{"one row", rowsOf(4), 4, 0, 0},
		{"some rows", rowsOf(1, 2, 3), 3, 0, 0},
		{"half a row alone", half, 0, len(half), 0},
		{"half a row", rowsOf(1, 2) + half, 2, len(half), 0},
		{"a row without its end of line", rowsOf(1, 2) + strings.TrimSuffix(rowsOf(3), "\n"), 2, len(rowsOf(3)) - 1, 0},
		{"nonsense in a line", rowsOf(1, 2) + "\x00\x00\x00\n", 2, 0, 0},
		{"empty lines", rowsOf(5) + "\n\n", 5, 0, 0},
		{"a large file", many + rowsOf(8), 8, 0, firstTailBytes},
		{"a large file, torn", many + rowsOf(8) + half, 8, len(half), firstTailBytes},
		{"a large last row", many + rowsOf(8) + `{"evicted":9,"x":"` + strings.Repeat("y", 300<<10) + "\"}\n", 9, 0, 2 << 20},
		{"a large torn row", many + rowsOf(8) + strings.Repeat("y", 300<<10), 8, 300 << 10, 2 << 20},
		{"nothing of ours", strings.Repeat("y", 9<<20), 0, 0, 8 << 20},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := &counted{Reader: bytes.NewReader([]byte(c.file))}
			last, torn, err := lastArchived(f, f.Size())
			want := int64(len(c.file) - c.torn)
			if c.torn == 0 {
				want = -1
			}
			if err != nil || last != c.last || torn != want {
				t.Fatalf("lastArchived = %d, %d, %v, want %d, %d", last, torn, err, c.last, want)
			}
			if c.read > 0 && f.read > c.read {
				t.Fatalf("%d bytes of %d were read, want %d at most", f.read, len(c.file), c.read)
			}
		})
	}
}

func TestArchiveRemovesIncompleteRowBeforeAppending(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, datadir.Archive, "evicted.jsonl")
	testkit.OK(t, os.MkdirAll(filepath.Dir(path), 0o700))
	testkit.OK(t, os.WriteFile(path, []byte(rowsOf(1, 2)+`{"evicted":3,"aud`), 0o600))
	archiveAgain(t, dir, 1, 2, 3, 4)
	if b, err := os.ReadFile(path); err != nil || string(b) != rowsOf(1, 2, 3, 4) {
		t.Fatalf("read the archive: error %v, want rows 1 to 4, got:\n%s", err, b)
	}
}

// TestArchiveWritesNoDuplicatesAfterRotation checks that the last revision is found when the current file has no rows yet.
func TestArchiveWritesNoDuplicatesAfterRotation(t *testing.T) {
	dir := t.TempDir()
	archiveAgain(t, dir, 1, 2)
	path := filepath.Join(dir, datadir.Archive, "evicted.jsonl")
	testkit.OK(t, os.Rename(path, path+".1"))
	archiveAgain(t, dir, 1, 2, 3)
	if b, err := os.ReadFile(path); err != nil || string(b) != rowsOf(3) {
		t.Fatalf("read the archive: error %v, want only row 3, got:\n%s", err, b)
	}
}

// archiveAgain reopens the archive in dir and replays the given revisions.
func archiveAgain(t *testing.T, dir string, revisions ...uint64) {
	t.Helper()
	a, err := Open(dir)
	testkit.OK(t, err)
	for _, r := range revisions {
		a.Add([]fsm.Evicted{{Revision: r, Audit: &fsm.Audit{}}})
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	testkit.OK(t, a.Run(ctx))
}

// TestAuditReadsAllFilesAndTheQueue checks that audit rows are read from all files and the queue, and that other lines are skipped.
func TestAuditReadsAllFilesAndTheQueue(t *testing.T) {
	dir := t.TempDir()
	a, err := Open(dir)
	testkit.OK(t, err)
	row := func(rev uint64) string {
		j, err := json.Marshal(archivedRow{Evicted: 100 + rev, Audit: &fsm.Audit{Revision: rev}})
		testkit.OK(t, err)
		return string(j) + "\n"
	}
	for path, text := range map[string]string{
		a.rotated(2): row(1) + row(2),
		a.rotated(1): row(3) + "nonsense\n" + `{"evicted":7,"occurrence":{}}` + "\n" + row(4),
		a.path:       row(5) + row(6),
	} {
		testkit.OK(t, os.WriteFile(path, []byte(text), 0o600))
	}
	a.Add([]fsm.Evicted{{Revision: 107, Audit: &fsm.Audit{Revision: 7}}, {Revision: 108, Occurrence: &fsm.Occurrence{}},
		{Revision: 109, Audit: &fsm.Audit{Revision: 9}}})
	for _, c := range []struct {
		from, below uint64
		want        []uint64
	}{{0, 99, []uint64{1, 2, 3, 4, 5, 6, 7, 9}}, {2, 9, []uint64{2, 3, 4, 5, 6, 7}}, {6, 7, []uint64{6}}, {10, 99, nil}} {
		var got []uint64
		err := a.Audit(c.from, c.below, func(row *fsm.Audit) error { got = append(got, row.Revision); return nil })
		if err != nil || !slices.Equal(got, c.want) {
			t.Errorf("Audit(%d, %d) = %d, %v, want %d", c.from, c.below, got, err, c.want)
		}
	}
}

// TestArchiveIsNotRotatedDuringRead checks that files are not rotated during a read, because some systems cannot rename open
// files.
func TestArchiveIsNotRotatedDuringRead(t *testing.T) {
	a, err := Open(t.TempDir())
	testkit.OK(t, err)
	testkit.OK(t, os.WriteFile(a.path, []byte(rowsOf(1)), 0o600))
	if err := os.Truncate(a.path, maxFileBytes); err != nil { // grow it as a sparse file
		t.Fatal(err)
	}
	write := func() (rotated bool) {
		t.Helper()
		testkit.OK(t, a.write([]fsm.Evicted{{Revision: 2, Audit: &fsm.Audit{}}}))
		_, err := os.Stat(a.rotated(1))
		return err == nil
	}
	a.reading.RLock()
	if write() {
		t.Error("write rotated the files during a read, want no rotation")
	}
	a.reading.RUnlock()
	if !write() {
		t.Error("write did not rotate the full file after the read, want a rotation")
	}
}
