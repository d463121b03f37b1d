package folder

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library/content"
)

// walFolder has the database of testdata/wal, which has one writer.
type walFolder struct {
	*testFolder
	ends   []int    // the length of the log before the first commit, and after each one
	sums   []string // of the database at these points, according to SQLite
	during func()   // called once in the middle of the next copy
}

func fixture(t *testing.T, name string) []byte {
	b, err := os.ReadFile(filepath.Join("testdata", "wal", name))
	testkit.OK(t, err)
	return b
}

func newWALFolder(t *testing.T) *walFolder {
	w := new(walFolder)
	w.testFolder = openWith(t, Config{Dir: t.TempDir(), Document: func(string) string { return "a" }, step: func() {
		if during := w.during; during != nil {
			w.during = nil
			during()
		}
	}})
	for line := range strings.Lines(string(fixture(t, "commits.txt"))) {
		var end int
		var sum string
		fmt.Sscan(line, &end, &sum)
		w.ends, w.sums = append(w.ends, end), append(w.sums, sum)
	}
	testkit.OK(t, os.WriteFile(filepath.Join(w.dir, "a.db"), fixture(t, "a.db"), 0o600))
	return w
}

func (w *walFolder) setLog(log []byte) {
	testkit.OK(w.t, os.WriteFile(filepath.Join(w.dir, "a.db-wal"), log, 0o600))
}

// commitsInCopy returns how many transactions a copy of the database has, or -1 if it differs from all that SQLite would make.
func (w *walFolder) commitsInCopy() (int, error) {
	file, err := w.Take(w.t.Context(), "a.db", func(content.ID) {})
	if err != nil {
		return -1, err
	}
	copied, err := w.Open(file.Content)
	testkit.OK(w.t, err)
	defer copied.Close()
	b, err := io.ReadAll(copied)
	if id := idOf(string(b)); id != file.Content || int64(len(b)) != file.Size {
		w.t.Errorf("the copy has the ID %s and %d bytes, but Take returned %+v", id, len(b), file)
	}
	return slices.Index(w.sums, fmt.Sprintf("%x", sha256.Sum256(b))), err
}

func TestCopyOfDatabaseHasExactlyTheCommittedTransactionsOfItsLog(t *testing.T) {
	for _, name := range []string{"little.wal", "big.wal"} {
		w, log := newWALFolder(t), fixture(t, name)
		check := func(what string, log []byte, want int) {
			w.setLog(log)
			if got, err := w.commitsInCopy(); got != want {
				t.Errorf("%s, %s: the copy has %d transactions (%v), want %d", name, what, got, err, want)
			}
		}
		check("with an unfinished transaction", log, 3)
		for i, end := range w.ends {
			if check(fmt.Sprint("ending at commit ", i), log[:end], i); i > 0 {
				check(fmt.Sprint("ending just before commit ", i), log[:end-1], i-1)
			}
		}
		for what, offset := range map[string]int{"page number": 3, "first salt": 8, "second salt": 15, "checksum": 23, "page": 300} {
			damaged := slices.Clone(log)
			damaged[w.ends[1]+offset] ^= 4
			check("with a wrong "+what+" in the second transaction", damaged, 1)
		}
		for _, offset := range []int{0, 7, 10, 15, 16, 31} {
			damaged := slices.Clone(log)
			damaged[offset] ^= 4
			w.setLog(damaged)
			if _, err := w.commitsInCopy(); !errors.Is(err, ErrJournal) {
				t.Errorf("%s with a wrong byte %d in its header: %v, want %v", name, offset, err, ErrJournal)
			}
		}
	}
}

func TestCopyOfDatabaseSurvivesCommitsButNotARestartOfItsLog(t *testing.T) {
	w, log := newWALFolder(t), fixture(t, "little.wal")
	w.setLog(log[:w.ends[1]])
	w.during = func() { w.setLog(log) }
	if got, err := w.commitsInCopy(); got != 3 {
		t.Errorf("after commits during the copy, it has %d transactions (%v), want 3", got, err)
	}
	for what, next := range map[string][]byte{"another header": fixture(t, "big.wal"), "no header": nil} {
		w.setLog(log)
		w.during = func() { w.setLog(next) }
		if _, err := w.commitsInCopy(); !errors.Is(err, content.ErrChanged) {
			t.Errorf("after the log got %s during the copy: %v, want %v", what, err, content.ErrChanged)
		}
	}
}

func TestDatabaseCountsAsChangedUnlessItsLogEndsWhereItWasCopied(t *testing.T) {
	w, log := newWALFolder(t), fixture(t, "little.wal")
	w.setLog(log[:w.ends[2]])
	file, err := w.Take(t.Context(), "a.db", func(content.ID) {})
	testkit.OK(t, err)
	hole := slices.Clone(log[:w.ends[2]])
	clear(hole[w.ends[0]+walFrameSize:][:512])
	hole[w.ends[0]+walFrameSize] = 0xff
	for what, tt := range map[string]struct {
		log  []byte
		same bool
	}{
		"no change":                 {log[:w.ends[2]], true},
		"an unfinished transaction": {log[:w.ends[3]-1], true},
		"a further transaction":     {log, false},
		"a lost tail":               {log[:w.ends[1]], false},
		"a lost first page":         {hole, false},
	} {
		w.setLog(tt.log)
		if same := w.isMergeOf(recordOf(file, file.Taken)); same != tt.same {
			t.Errorf("with %s, the database counts as unchanged = %v, want %v", what, same, tt.same)
		}
	}
}
