package fsm

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// testdata/level-N records what nodes decide at feature level N. Every later version must decide exactly the same,
// because old and new nodes share a cluster during an upgrade. Only the text of a rejection may differ; see
// applyWithTexts. log.golden is a log with its results:
//
//	> entry                       as Raft delivers it, in hexadecimal
//	< revision kind code message  the result of each command in the entry
//	= chain state                 the hash of all commands and results so far, and the hash that includes all rows
//	restore FILE                  continue with the state in that file
//	snapshot FILE                 the state now equals the contents of that file
//
// The files of released levels are frozen (see frozen_test.go). -update rewrites only those of the unreleased level. Add
// new kinds of commands and changed decisions to the test of that level, as docs/dev/state.md describes.

// recorder is a state that records its entries and results in the format of log.golden.
type recorder struct {
	*replica
	dir   string
	actor Actor
	log   strings.Builder
	large bool // the state is large, so its rows are hashed only in the final snapshot
	files map[string][]byte

	released []string // the results in a frozen log that have not been recorded yet
}

func newRecorder(t *testing.T, dir string) *recorder {
	r := &recorder{replica: newReplica(t), dir: dir, actor: Actor{Kind: ActorToken, ID: "admin"}, files: map[string][]byte{}}
	if isFrozen(filepath.Join(dir, "log.golden")) {
		r.released = slices.DeleteFunc(strings.Split(r.golden(), "\n"), func(line string) bool { return !strings.HasPrefix(line, "< ") })
	}
	return r
}

// enter applies an entry and records the results.
func (r *recorder) enter(entry []byte) []Result {
	r.t.Helper()
	decoded, err := DecodeEntry(entry)
	testkit.OK(r.t, err)
	fmt.Fprintf(&r.log, "> %x\n", entry)

	results := applyWithTexts(r.t, r.f, entry, func(i int, res Result) string {
		kind := Kind(binary.BigEndian.Uint16(decoded.Items[i].Command[1:]))
		decision := fmt.Sprintf("< %d %s %s ", res.Revision, kind, res.Code)
		if strings.Contains(res.Message, "\n") {
			r.t.Fatalf("the result is %q, want a single line", decision+res.Message)
		}

		text := r.releasedText(decision, res.Message)
		r.log.WriteString(strings.TrimRight(decision+text, " ") + "\n")
		return text
	})

	fmt.Fprintf(&r.log, "= %x", r.f.mem.chain)
	if !r.large {
		fmt.Fprintf(&r.log, " %s", releasedHash(r.f))
	}
	r.log.WriteString("\n")
	return results
}

// releasedText returns the text of the next result in a frozen log if that result has the same decision, and otherwise own.
func (r *recorder) releasedText(decision, own string) string {
	if len(r.released) == 0 {
		return own
	}

	text, isSame := strings.CutPrefix(r.released[0], decision)
	r.released = r.released[1:]
	if !isSame {
		return own
	}
	return text
}

// try applies one command in its own entry.
func (r *recorder) try(c Command) Result {
	r.t.Helper()
	it := r.item(c)
	it.Actor = r.actor
	entry, err := EncodeEntry(Entry{Now: StampOf(r.now), Items: []Item{it}})
	testkit.OK(r.t, err)
	r.now = r.now.Add(time.Second)
	return r.enter(entry)[0]
}

func (r *recorder) ok(commands ...Command) Result {
	r.t.Helper()
	var last Result
	for _, c := range commands {
		if last = r.try(c); last.Code != "" {
			r.t.Errorf("%s was rejected with %q, want success", c.kind(), last.Message)
		}
	}
	return last
}

func (r *recorder) no(commands ...Command) {
	r.t.Helper()
	for _, c := range commands {
		if res := r.try(c); res.Code == "" {
			r.t.Errorf("%s succeeded, want a rejection: %+v", c.kind(), c)
		}
	}
}

// restore continues with the state of a snapshot.
func (r *recorder) restore(file string) {
	r.t.Helper()
	b, ok := r.files[file]
	if !ok {
		b = unzipped(r.t, filepath.Join(r.dir, file))
	}
	r.f = New(Options{})
	if err := r.f.Restore(bytes.NewReader(b)); err != nil {
		r.t.Fatalf("Restore(%s) = %v, want no error", file, err)
	}
	r.large = true
	fmt.Fprintf(&r.log, "restore %s\n= %x %s\n", file, r.f.mem.chain, releasedHash(r.f))
}

// snapshot saves the current state in r.files.
func (r *recorder) snapshot(file string) {
	r.t.Helper()
	s, err := r.f.Snapshot()
	testkit.OK(r.t, err)
	var b bytes.Buffer
	_, err = s.WriteTo(&b)
	testkit.OK(r.t, err)
	r.files[file] = b.Bytes()
	fmt.Fprintf(&r.log, "snapshot %s\n= %x %s\n", file, r.f.mem.chain, releasedHash(r.f))
}

// replay executes the steps of a log.
func (r *recorder) replay(log string) {
	r.t.Helper()
	for line := range strings.Lines(log) {
		line = strings.TrimSuffix(line, "\n")
		if entry, ok := strings.CutPrefix(line, "> "); ok {
			b, err := hex.DecodeString(entry)
			testkit.OK(r.t, err)
			r.enter(b)
		} else if file, ok := strings.CutPrefix(line, "restore "); ok {
			r.restore(file)
		} else if file, ok := strings.CutPrefix(line, "snapshot "); ok {
			r.snapshot(file)
		}
	}
}

// compare checks the recorded results and snapshots against the golden files.
func (r *recorder) compare() {
	r.t.Helper()
	golden, path := r.golden(), filepath.Join(r.dir, "log.golden")
	want, got := bufio.NewScanner(strings.NewReader(golden)), bufio.NewScanner(strings.NewReader(r.log.String()))
	want.Buffer(nil, 1<<20)
	got.Buffer(nil, 1<<20)
	last := "" // the latest result line
	for n := 1; want.Scan(); n++ {
		if !got.Scan() || got.Text() != want.Text() { // stop here: the hash chain makes all later lines differ
			problem := "the result differs"
			if strings.HasPrefix(want.Text(), ">") {
				problem = "the test sends a different command"
			}
			r.t.Fatalf("%s:%d: %s after %q\nwant %s\ngot  %s\n%s", path, n, problem, last, want.Text(), got.Text(), advice(path))
		}
		if strings.HasPrefix(want.Text(), "<") {
			last = want.Text()
		}
	}
	if got.Scan() {
		r.t.Fatalf("%s ends before this line: %s\n%s", path, got.Text(), advice(path))
	}
	for file, b := range r.files {
		if !bytes.Equal(unzipped(r.t, filepath.Join(r.dir, file)), b) {
			r.t.Errorf("%s: the snapshot differs\n%s", filepath.Join(r.dir, file), advice(path))
		}
	}
}

func (r *recorder) golden() string {
	b, err := os.ReadFile(filepath.Join(r.dir, "log.golden"))
	if errors.Is(err, fs.ErrNotExist) {
		r.t.Fatalf("%v: a new feature level needs a log, written with -update by a test of its own: see the top of level_test.go", err)
	}
	testkit.OK(r.t, err)
	return string(b)
}

// keep writes the log and its snapshots with -update, unless their level is released.
func (r *recorder) keep() {
	path := filepath.Join(r.dir, "log.golden")
	if !testkit.Updating() || isFrozen(path) || r.t.Failed() {
		return
	}

	writeGolden(r.t, path, []byte(r.log.String()))
	for file, b := range r.files {
		var packed bytes.Buffer
		w, err := gzip.NewWriterLevel(&packed, gzip.BestCompression)
		if err == nil {
			_, err = w.Write(b)
		}
		testkit.OK(r.t, errors.Join(err, w.Close()))
		writeGolden(r.t, filepath.Join(r.dir, file), packed.Bytes())
	}
}

func unzipped(t *testing.T, path string) []byte {
	t.Helper()
	f, err := os.Open(path)
	testkit.OK(t, err)
	defer f.Close()
	r, err := gzip.NewReader(f)
	testkit.OK(t, err)
	b, err := io.ReadAll(r)
	testkit.OK(t, err)
	return b
}

// TestStoredLogsOfAllLevelsReplayWithTheSameResults applies the logs of all levels and compares each result and each hash.
func TestStoredLogsOfAllLevelsReplayWithTheSameResults(t *testing.T) {
	dirs, err := filepath.Glob(filepath.Join("testdata", "level-*", "log.golden"))
	if err != nil || len(dirs) == 0 {
		t.Fatalf("found no golden logs (%v), want some", err)
	}
	for _, dir := range dirs {
		r := newRecorder(t, filepath.Dir(dir))
		r.replay(r.golden())
		r.compare()
	}
}

func TestRecordedLogsCoverSuccessAndRejectionOfEveryCommandKind(t *testing.T) {
	seen := map[string]bool{}
	for level := 5; level <= FeatureLevel; level++ { // the log of level 5 covers the earlier levels
		r := &recorder{replica: &replica{t: t}, dir: filepath.Join("testdata", fmt.Sprint("level-", level))}
		for line := range strings.Lines(r.golden()) {
			if words := strings.Fields(line); len(words) > 2 && words[0] == "<" {
				seen[fmt.Sprint(words[2], len(words) > 3)] = true
			}
		}
	}
	for k := range registry {
		for refused, what := range map[bool]string{false: "successful", true: "rejected"} {
			if !seen[fmt.Sprint(k.String(), refused)] {
				t.Errorf("%s: the log of level %d lacks a %s command of this kind", k, max(k.Level(), 5), what)
			}
		}
	}
}
