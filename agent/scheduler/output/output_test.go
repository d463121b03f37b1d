package output

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func open(t *testing.T, dir string, keep int) *Store {
	t.Helper()
	s, err := Open(dir, keep)
	testkit.OK(t, err)
	return s
}

func create(t *testing.T, s *Store, fence uint64, text string) *Tail {
	t.Helper()
	tail, err := s.Create(fence)
	testkit.OK(t, err)
	fmt.Fprint(tail, text)
	return tail
}

func read(t *testing.T, s *Store, fence uint64, from int64) Page {
	t.Helper()
	p, err := s.Read(fence, from)
	testkit.OK(t, err)
	return p
}

func TestOutputIsReadableDuringAndAfterRun(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "outputs")
	s := open(t, dir, 0)
	tail := create(t, s, 7, "")
	check := func(s *Store, from int64, want Page) {
		t.Helper()
		if diff := cmp.Diff(want, read(t, s, 7, from)); diff != "" {
			t.Errorf("from %d (-want +got):\n%s", from, diff)
		}
	}
	check(s, 0, Page{Text: []byte{}})
	if files, _ := os.ReadDir(dir); len(files) > 0 {
		t.Error("a file exists before any output, want none")
	}
	fmt.Fprint(tail, "one\n")
	check(s, 0, Page{Text: []byte("one\n"), Next: 4})
	check(s, 4, Page{Text: []byte{}, From: 4, Next: 4})
	fmt.Fprint(tail, "two\n")
	check(s, 4, Page{Text: []byte("two\n"), From: 4, Next: 8})
	check(s, -1, Page{Text: []byte("one\ntwo\n"), Next: 8})
	check(s, 99, Page{Text: []byte{}, From: 8, Next: 8})
	// Open the directory again without closing anything, as after a kill of the process.
	check(open(t, dir, 0), 4, Page{Text: []byte("two\n"), From: 4, Next: 8, Done: true})
	if err := tail.Close(); err != nil {
		t.Error(err)
	}
	check(s, 0, Page{Text: []byte("one\ntwo\n"), Next: 8, Done: true})
	if _, err := tail.Write([]byte("x")); !errors.Is(err, fs.ErrClosed) || tail.Close() != nil {
		t.Errorf("Write after Close = %v, want fs.ErrClosed, and no error from a second Close", err)
	}
}

func TestRunWithoutOutputReadsAsNotExist(t *testing.T) {
	s := open(t, t.TempDir(), 0)
	if err := create(t, s, 1, "").Close(); err != nil {
		t.Error(err)
	}
	for fence, why := range map[uint64]string{1: "printed nothing", 2: "never ran"} {
		if _, err := s.Read(fence, 0); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("Read of a run that %s = %v, want fs.ErrNotExist", why, err)
		}
	}
}

// For any sequence of writes, the last KeptBytes are always readable, even after the process is killed in the middle of a write.
func TestNewestOutputSurvivesRandomWritesAndKill(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	dir := t.TempDir()
	s := open(t, dir, 0)
	tail := create(t, s, 1, "")
	all := []byte{}
	for range 300 {
		piece := make([]byte, r.IntN(1<<r.IntN(18)+1))
		for i := range piece {
			piece[i] = byte(r.Uint32())
		}
		tail.Write(piece)
		all = append(all, piece...)
		from := r.Int64N(int64(len(all)) + 1)
		begin := max(from, int64(len(all))-KeptBytes)
		want := Page{Text: all[begin:], From: begin, Next: int64(len(all))}
		if got := read(t, s, 1, from); !reflect.DeepEqual(got, want) {
			t.Fatalf("after %d bytes: Read(%d) = %d bytes from %d, want %d from %d",
				len(all), from, len(got.Text), got.From, len(want.Text), begin)
		}
	}
	before := int64(len(all))
	// Simulate a kill after writing the ring but before updating the header.
	_, err := tail.file.WriteAt(make([]byte, min(chunkBytes, ringBytes-before%ringBytes)), headBytes+before%ringBytes)
	testkit.OK(t, err)
	if p := read(t, open(t, dir, 0), 1, 0); !bytes.Equal(p.Text, all[before-KeptBytes:]) {
		t.Error("Read after an interrupted write returned other bytes, want the last KeptBytes before it")
	}
}

func TestHugeOutputKeepsFileSmall(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, 0)
	tail := create(t, s, 1, "")
	piece := []byte(strings.Repeat("0123456789abcde\n", 2<<10)) // 32 KiB, as they come out of a pipe
	began := time.Now()
	for range 100 << 20 / len(piece) {
		tail.Write(piece)
	}
	t.Logf("100 MiB in %s", time.Since(began))
	testkit.OK(t, tail.Close())
	info, err := os.Stat(s.path(1))
	if err != nil || info.Size() > 100<<10 {
		t.Fatalf("the file has %d bytes, error %v, want at most 100 KiB", info.Size(), err)
	}
	if runtime.GOOS != "windows" && info.Mode().Perm() != 0o600 {
		t.Errorf("the file's mode is %s, want 0600", info.Mode())
	}
	if p := read(t, s, 1, 0); p.Next != 100<<20 || len(p.Text) != KeptBytes || !bytes.HasSuffix(p.Text, piece) {
		t.Errorf("Read = %d bytes from %d to %d, want the last KeptBytes of 100 MiB", len(p.Text), p.From, p.Next)
	}
}

func TestOldestFinishedOutputsAreRemoved(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "7"), nil, 0o600); err != nil { // not an output file
		t.Fatal(err)
	}
	s := open(t, dir, 3)
	long := create(t, s, 1, "long")
	defer long.Close()
	for fence := uint64(2); fence < 8; fence++ {
		create(t, s, fence, "x").Close()
	}
	names := func() (names []string) {
		files, _ := os.ReadDir(dir)
		for _, f := range files {
			names = append(names, strings.TrimLeft(f.Name(), "0"))
		}
		return names
	}
	if diff := cmp.Diff([]string{"1", "6", "7", "7"}, names()); diff != "" {
		t.Errorf("files, of which the running and the newest should stay (-want +got):\n%s", diff)
	}
	// After a restore, the next process continues with lower fencing tokens.
	for i, fence := range []uint64{1, 6, 7} {
		old := time.Now().Add(-time.Duration(i+1) * time.Hour)
		testkit.OK(t, os.Chtimes(s.path(fence), old, old))
	}
	next := open(t, dir, 3)
	create(t, next, 4, "x").Close()
	create(t, next, 5, "x").Close()
	if diff := cmp.Diff([]string{"1", "4", "5", "7"}, names()); diff != "" {
		t.Errorf("files after removal by age (-want +got):\n%s", diff)
	}
}

func TestReusedFencingTokenReplacesOutputOnlyOfEndedRun(t *testing.T) {
	s := open(t, t.TempDir(), 0)
	tail := create(t, s, 1, "old")
	if _, err := s.Create(1); err == nil {
		t.Error("Create of an open output succeeded, want an error")
	}
	tail.Close()
	create(t, s, 1, "").Close()
	if p, err := s.Read(1, 0); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Read = %q, %v, want fs.ErrNotExist", p.Text, err)
	}
}

func TestDiskErrorIsReportedOnlyByClose(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "outputs")
	s := open(t, dir, 0)
	testkit.OK(t, os.Remove(dir))
	tail := create(t, s, 1, "")
	for range 2 {
		if n, err := tail.Write([]byte("abc")); n != 3 || err != nil {
			t.Errorf("Write = %d, %v, want 3 and no error", n, err)
		}
	}
	if err := tail.Close(); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Close = %v, want fs.ErrNotExist", err)
	}
	kept := create(t, open(t, t.TempDir(), 0), 2, "kept")
	kept.file.Close()
	fmt.Fprint(kept, "lost")
	if err := kept.Close(); err == nil {
		t.Error("Close after a failed write = nil, want the error")
	}
	if p := read(t, kept.store, 2, 0); string(p.Text) != "kept" || !p.Done {
		t.Errorf("Read = %+v, want the text from before the error, and Done", p)
	}
}

func TestDamagedOutputFileIsEmptyOrAnError(t *testing.T) {
	s := open(t, t.TempDir(), 0)
	for fence, text := range map[uint64]string{
		1: "", 2: "0000", 3: "00000000000000000009\nabc", 4: "-0000000000000000009\nabc", 5: "aaaaaaaaaaaaaaaaaaaaa",
		6: "99999999999999999999\n",
	} {
		testkit.OK(t, os.WriteFile(s.path(fence), []byte(text), 0o600))
		p, err := s.Read(fence, 0)
		if empty := fence < 3; empty != (err == nil) || empty && (!p.Done || len(p.Text) > 0) {
			t.Errorf("Read of the file %q = %+v, %v, want an empty page for an incomplete header, and otherwise an error", text, p, err)
		}
	}
}

// TestConcurrentReadersMissNoOutput runs several writers and readers for the race detector to check.
func TestConcurrentReadersMissNoOutput(t *testing.T) {
	s := open(t, t.TempDir(), 2)
	var all sync.WaitGroup
	for fence := range uint64(4) {
		tail := create(t, s, fence, "x")
		for range 2 {
			all.Go(func() {
				for range 100 {
					fmt.Fprintln(tail, "a line")
				}
			})
		}
		all.Go(func() {
			for at := int64(0); at < 1401; {
				p, err := s.Read(fence, at)
				if err != nil || p.From != at {
					t.Errorf("Read(%d) = %+v, %v, want a page from that offset", at, p, err)
					return
				}
				at = p.Next
			}
			if err := tail.Close(); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
}

func TestAppendedTextBeginsOnANewLine(t *testing.T) {
	s := open(t, t.TempDir(), 0)
	for printed, want := range map[string]string{"": "note", "a": "a\nnote", "a\n": "a\nnote"} {
		testkit.OK(t, create(t, s, 1, printed).Close())
		testkit.OK(t, s.Append(1, "note"))
		if p := read(t, s, 1, 0); string(p.Text) != want || !p.Done {
			t.Errorf("the output after %q = %q, done = %t, want %q and done", printed, p.Text, p.Done, want)
		}
	}
}
