package disk

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

const (
	smallSegment = 16 << 10
	lastEntry    = 61 // in the directories that written creates
	perBatch     = 3
)

// written creates the Raft directory of a node that was shut down cleanly: a snapshot of entry 1, a log from 2 to lastEntry in
// several segments, and a vote in the current term, 3.
func written(t testing.TB) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "raft")
	s := reopened(t, dir)
	snap, err := fsm.New(fsm.Options{}).Snapshot()
	testkit.OK(t, err)
	testkit.OK(t, s.Bootstrap("aaaa", snap))
	testkit.OK(t, s.SetBoot(Boot{Number: 7, Nonce: []byte("nonce")}))
	testkit.OK(t, s.Stable.SetUint64(keyTerm, 3))
	testkit.OK(t, s.Stable.SetUint64(keyVoteTerm, 3))
	testkit.OK(t, s.Stable.Set(keyVoteCand, []byte("bbbb")))
	for i := uint64(2); i <= lastEntry; i += perBatch {
		testkit.OK(t, s.Logs.StoreLogs(entries(i, perBatch, 2)))
	}
	testkit.OK(t, s.marker.update())
	testkit.OK(t, s.Close())
	return dir
}

func entries(first uint64, n int, term uint64) []*raft.Log {
	var ls []*raft.Log
	for i := range uint64(n) {
		ls = append(ls, &raft.Log{Index: first + i, Term: term, Data: bytes.Repeat([]byte{byte(first + i)}, 900)})
	}
	return ls
}

func reopened(t testing.TB, dir string) *Stores {
	t.Helper()
	s, err := open(dir, zerolog.Nop(), smallSegment)
	testkit.OK(t, err)
	return s
}

// segments returns the log's files in order. The last one is the tail.
func segments(t testing.TB, dir string) []string {
	t.Helper()
	all, err := filepath.Glob(filepath.Join(dir, "wal", "*.wal"))
	testkit.OK(t, err)
	slices.Sort(all)
	if len(all) < 4 {
		t.Fatalf("the log has %d segments, want at least 4", len(all))
	}
	return all
}

func tailOf(t testing.TB, dir string) string {
	all := segments(t, dir)
	return all[len(all)-1]
}

// edit changes a file's bytes.
func edit(t testing.TB, path string, f func(b []byte) []byte) {
	t.Helper()
	b, err := os.ReadFile(path)
	testkit.OK(t, err)
	testkit.OK(t, os.WriteFile(path, f(b), 0o600))
}

func cut(n int) func([]byte) []byte { return func(b []byte) []byte { return b[:min(n, len(b))] } }

// zeroed returns an edit that zeroes a range of bytes, or everything after from if to is 0.
func zeroed(from, to int) func([]byte) []byte {
	return func(b []byte) []byte {
		if to == 0 {
			to = len(b)
		}
		clear(b[from:to])
		return b
	}
}

// oneMoreBatch appends two entries after the mark and returns their byte range in the last segment.
func oneMoreBatch(t testing.TB, dir string) (from, to int) {
	t.Helper()
	used := func() int {
		b, err := os.ReadFile(tailOf(t, dir))
		testkit.OK(t, err)
		return (len(bytes.TrimRight(b, "\x00")) + 7) &^ 7
	}
	from = used()
	s := reopened(t, dir)
	testkit.OK(t, errors.Join(s.Logs.StoreLogs(entries(lastEntry+1, 2, 3)), s.Close()))
	return from, used()
}

func snapshotFile(t testing.TB, dir, name string) string {
	all, err := filepath.Glob(filepath.Join(dir, "snapshots", "*", name))
	if err != nil || len(all) != 1 {
		t.Fatalf("Glob(%s) = %v, %v, want one file", name, all, err)
	}
	return all[0]
}

func state(t testing.TB, dir string) map[string][32]byte {
	t.Helper()
	out := map[string][32]byte{}
	testkit.OK(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		out[path] = sha256.Sum256(b)
		return err
	}))
	return out
}

func TestOpenRejectsDamagedFilesWithoutChangingThem(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	wal := func(dir string) string { return filepath.Join(dir, "wal") }
	stableDB := func(dir string) string { return filepath.Join(dir, "stable.db") }
	meta := func(dir string) string { return filepath.Join(dir, "wal", metadb.FileName) }
	remove := func(t *testing.T, path string) { testkit.OK(t, os.RemoveAll(path)) }
	for _, c := range []struct {
		name string
		do   func(t *testing.T, dir string)
		says string
	}{
		{"the log is gone", func(t *testing.T, dir string) { remove(t, wal(dir)) }, "wal: is missing"},
		{"wal-meta.db is gone", func(t *testing.T, dir string) { remove(t, meta(dir)) }, "wal-meta.db: is missing, although"},
		{"a sealed segment is gone", func(t *testing.T, dir string) { remove(t, segments(t, dir)[1]) }, "is missing: it holds entries"},
		{"the last segment is gone", func(t *testing.T, dir string) { remove(t, tailOf(t, dir)) }, "had entry 61"},
		{"the last segment is empty", func(t *testing.T, dir string) { edit(t, tailOf(t, dir), cut(0)) }, "had entry 61"},
		{"the last segment is cut in its entries", func(t *testing.T, dir string) { edit(t, tailOf(t, dir), cut(4000)) }, "is truncated: 4000 of"},
		{"the last segment is cut behind them", func(t *testing.T, dir string) { edit(t, tailOf(t, dir), cut(smallSegment-1)) }, "is truncated:"},
		{"a sealed segment is cut", func(t *testing.T, dir string) { edit(t, segments(t, dir)[0], cut(9000)) }, "truncated or damaged"},
		{"the last batch is zeros", func(t *testing.T, dir string) { edit(t, tailOf(t, dir), zeroed(3000, 0)) }, "had entry 61"},
		{"a batch in the middle is zeros", func(t *testing.T, dir string) { edit(t, tailOf(t, dir), zeroed(200, 300)) }, "intact ones follow"},
		{"one bit of a sealed segment", func(t *testing.T, dir string) {
			edit(t, segments(t, dir)[1], func(b []byte) []byte { b[5000] ^= 1; return b })
		}, "is damaged after entry"},
		{"a segment is another's", func(t *testing.T, dir string) {
			other, err := os.ReadFile(segments(t, dir)[1])
			testkit.OK(t, err)
			testkit.OK(t, os.WriteFile(segments(t, dir)[2], other, 0o600))
		}, "header belongs to another"},
		{"a segment is a directory", func(t *testing.T, dir string) {
			path := segments(t, dir)[0]
			remove(t, path)
			testkit.OK(t, os.Mkdir(path, 0o700))
		}, "is not a file"},
		{"stable.db is gone", func(t *testing.T, dir string) { remove(t, stableDB(dir)) }, "stable.db: is missing"},
		{"stable.db is empty", func(t *testing.T, dir string) { edit(t, stableDB(dir), cut(0)) }, "stable.db: is damaged"},
		{"stable.db is a new one", func(t *testing.T, dir string) {
			fresh := filepath.Join(t.TempDir(), "raft")
			testkit.OK(t, reopened(t, fresh).Close())
			testkit.OK(t, os.Rename(stableDB(fresh), stableDB(dir)))
		}, "has no term"},
		{"stable.db is an old one", func(t *testing.T, dir string) {
			old := filepath.Join(t.TempDir(), "raft")
			s := reopened(t, old)
			testkit.OK(t, errors.Join(s.Stable.SetUint64(keyTerm, 1), s.Close()))
			testkit.OK(t, os.Rename(stableDB(old), stableDB(dir)))
		}, "says term 1, but there is an entry of term 2"},
		{"snapshots are gone", func(t *testing.T, dir string) { remove(t, filepath.Join(dir, "snapshots")) }, "the log begins at 2"},
		{"the snapshot is damaged", func(t *testing.T, dir string) {
			edit(t, snapshotFile(t, dir, "state.bin"), func(b []byte) []byte { b[10] ^= 1; return b })
		}, "none of the snapshots can be read"},
		{"the snapshot's description is damaged", func(t *testing.T, dir string) { edit(t, snapshotFile(t, dir, "meta.json"), cut(20)) },
			"none of the snapshots can be read"},
		{"a newer snapshot is damaged", func(t *testing.T, dir string) {
			testkit.OK(t, os.MkdirAll(filepath.Join(dir, "snapshots", "2-70-1700000000000"), 0o700))
		}, "the snapshot of entry 70 cannot be read, and the readable data ends at entry 61"},
		{"the log is another one", func(t *testing.T, dir string) {
			other := filepath.Join(t.TempDir(), "raft")
			s := reopened(t, other)
			testkit.OK(t, errors.Join(s.Logs.StoreLogs(entries(2, 70, 1)), waitRotated(s, 71), s.Close()))
			remove(t, wal(dir))
			testkit.OK(t, os.Rename(wal(other), wal(dir)))
		}, "entry 61 has term 1, not 2"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := written(t)
			c.do(t, dir)
			before := state(t, dir)
			s, err := open(dir, zerolog.Nop(), smallSegment)
			if err == nil {
				s.Close()
				t.Fatal("open succeeded, want a DamageError")
			}
			if _, ok := errors.AsType[*DamageError](err); !ok || !strings.Contains(err.Error(), c.says) {
				t.Fatalf("open = %v, want a *DamageError that says %q", err, c.says)
			}
			if after := state(t, dir); fmt.Sprint(after) != fmt.Sprint(before) {
				t.Fatal("open changed the files, want them untouched")
			}
		})
	}
}

func TestOpenAcceptsFilesLeftByCrash(t *testing.T) {
	for _, c := range []struct {
		name string
		do   func(t *testing.T, dir string)
		last uint64
	}{
		{"nothing", func(*testing.T, string) {}, lastEntry},
		{"the batch that was being written is not whole", func(t *testing.T, dir string) {
			from, to := oneMoreBatch(t, dir)
			edit(t, tailOf(t, dir), zeroed(from+1000, to))
		}, lastEntry},
		{"its end is there and its beginning is not", func(t *testing.T, dir string) {
			from, to := oneMoreBatch(t, dir)
			edit(t, tailOf(t, dir), zeroed(from, to-1000))
		}, lastEntry},
		{"entries after the mark", func(t *testing.T, dir string) { oneMoreBatch(t, dir) }, lastEntry + 2},
		{"a half-written snapshot is removed", func(t *testing.T, dir string) {
			testkit.OK(t, os.MkdirAll(filepath.Join(dir, "snapshots", "2-900-1700000000000.tmp"), 0o700))
		}, lastEntry},
		{"stable.db was half created in an empty directory", func(t *testing.T, dir string) {
			testkit.OK(t, os.RemoveAll(dir))
			testkit.OK(t, reopened(t, dir).Close())
			testkit.OK(t, os.Rename(filepath.Join(dir, "stable.db"), filepath.Join(dir, "stable.db.new")))
			edit(t, filepath.Join(dir, "stable.db.new"), cut(100))
		}, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := written(t)
			c.do(t, dir)
			s := reopened(t, dir)
			defer s.Close()
			last, err := s.Logs.LastIndex()
			if err != nil || last != c.last {
				t.Fatalf("the log ends at %d, %v; want %d", last, err, c.last)
			}
			testkit.OK(t, s.Logs.StoreLogs(entries(last+1, 1, 3)))
			if left, err := filepath.Glob(filepath.Join(dir, "snapshots", "*.tmp")); err != nil || len(left) > 0 {
				t.Errorf("unfinished snapshots after open = %q, %v, want none", left, err)
			}
		})
	}
}

// TestCrashBeforeSegmentRotationIsRepaired simulates a crash after the last segment has filled up but before wal-meta.db records that.
// Without a repair, raft-wal would reject all further entries.
func TestCrashBeforeSegmentRotationIsRepaired(t *testing.T) {
	dir := written(t)
	meta := filepath.Join(dir, "wal", metadb.FileName)
	last := untilRotated(t, dir, func() {
		b, err := os.ReadFile(meta)
		testkit.OK(t, err)
		testkit.OK(t, os.WriteFile(meta+".saved", b, 0o600))
	})
	testkit.OK(t, os.Remove(tailOf(t, dir)))
	testkit.OK(t, os.Rename(meta+".saved", meta))

	s := reopened(t, dir)
	defer s.Close()
	if got, err := s.Logs.LastIndex(); got != last || err != nil {
		t.Fatalf("the log ends at %d, %v; want %d", got, err, last)
	}
	testkit.OK(t, s.Logs.StoreLogs(entries(last+1, 1, 3)))
	var l raft.Log
	testkit.OK(t, s.Logs.GetLog(last, &l))
}

// TestInterruptedSealingOfLogSegmentIsRepaired truncates the batch that seals a segment, as a power failure or a full disk would.
func TestInterruptedSealingOfLogSegmentIsRepaired(t *testing.T) {
	dir := written(t)
	meta := filepath.Join(dir, "wal", metadb.FileName)
	sealed := ""
	last := untilRotated(t, dir, func() {
		b, err := os.ReadFile(meta)
		testkit.OK(t, err)
		testkit.OK(t, os.WriteFile(meta+".saved", b, 0o600))
		sealed = tailOf(t, dir)
	})
	testkit.OK(t, os.Remove(tailOf(t, dir)))
	testkit.OK(t, os.Rename(meta+".saved", meta))
	b, err := os.ReadFile(sealed)
	testkit.OK(t, err)
	whole, _, err := completeBatches(bytes.NewReader(b), int64(len(b)))
	if err != nil || whole.index == 0 {
		t.Fatalf("completeBatches = %+v, %v, want a sealed segment", whole, err)
	}
	edit(t, sealed, zeroed(int(whole.end)-frameHeader, int(whole.end)))

	for range 2 { // entries written after the repair must survive a restart
		s := reopened(t, dir)
		got, err := s.Logs.LastIndex()
		if got != last-1 || err != nil {
			t.Fatalf("the log ends at %d, %v; want %d", got, err, last-1)
		}
		testkit.OK(t, errors.Join(s.Logs.StoreLogs(entries(last, 1, 3)), s.Close()))
		last++
	}
}

// TestEmptyNewSegmentIsRecreatedAtFullSize simulates a crash between creating a segment and preallocating it. The segment must get its
// full size, or the next start would consider it truncated.
func TestEmptyNewSegmentIsRecreatedAtFullSize(t *testing.T) {
	dir := written(t)
	last := untilRotated(t, dir, func() {})
	edit(t, tailOf(t, dir), cut(0))
	s := reopened(t, dir)
	testkit.OK(t, errors.Join(s.Logs.StoreLogs(entries(last+1, 1, 3)), s.Close()))
	testkit.OK(t, reopened(t, dir).Close())
}

// untilRotated appends until a new segment is begun, and returns the last entry.
// before is called before each append.
func untilRotated(t *testing.T, dir string, before func()) uint64 {
	t.Helper()
	s := reopened(t, dir)
	last := uint64(lastEntry)
	for n := len(segments(t, dir)); len(segments(t, dir)) == n; last++ {
		before()
		testkit.OK(t, s.Logs.StoreLogs(entries(last+1, 1, 3)))
		testkit.OK(t, waitRotated(s, last+1))
	}
	testkit.OK(t, s.Close())
	return last
}

// waitRotated waits for raft-wal's background rotation. Any truncation waits for it, even one that deletes nothing.
func waitRotated(s *Stores, last uint64) error { return s.Logs.DeleteRange(last+1, last+1) }

func TestLogOlderThanSnapshotIsDiscardedAtOpen(t *testing.T) {
	dir := written(t)
	s := reopened(t, dir)
	_, mem := raft.NewInmemTransport("")
	defer mem.Close()
	sink, err := s.Snapshots.Create(1, 100, 3, raft.Configuration{}, 1, mem)
	testkit.OK(t, err)
	_, err = sink.Write([]byte("state"))
	testkit.OK(t, errors.Join(err, sink.Close(), s.Close()))
	s = reopened(t, dir)
	defer s.Close()
	testkit.OK(t, s.Logs.StoreLogs(entries(101, 1, 3)))
	if first, err := s.Logs.FirstIndex(); first != 101 || err != nil {
		t.Fatalf("FirstIndex() = %d, %v, want 101", first, err)
	}
}

func TestEmptyStoresCanBeBootstrappedButNotRecovered(t *testing.T) {
	stores, err := Open(filepath.Join(t.TempDir(), "raft"), zerolog.Nop())
	testkit.OK(t, err)
	defer stores.Close()
	if s, err := stores.ReadSurvivor(); err == nil {
		t.Errorf("ReadSurvivor() = %+v, want an error", s)
	}
	if err := stores.BootstrapFrom("x", Survivor{State: fsm.New(fsm.Options{})}); err != nil {
		t.Errorf("BootstrapFrom on empty stores = %v, want success", err)
	}
}

func TestEndOfLogIsRecordedAfterBurstOfEntries(t *testing.T) {
	s := reopened(t, filepath.Join(t.TempDir(), "raft"))
	defer s.Close()
	w := NewLog(s, func([]*raft.Log) {}, zerolog.Nop(), func(err error) { t.Error(err) })
	var burst []*raft.Log
	for i := range uint64(markEntries) {
		burst = append(burst, &raft.Log{Index: 1 + i, Term: 1})
	}
	testkit.OK(t, w.StoreLogs(burst[:markEntries-1]))
	if len(s.marker.wake) != 0 {
		t.Fatal("the marker was woken before markEntries entries, want no signal")
	}
	for range 2 {
		testkit.OK(t, w.StoreLogs(burst[markEntries-1:]))
		if len(s.marker.wake) != 1 {
			t.Fatal("the marker was not woken after markEntries entries, want a signal")
		}
		burst[markEntries-1].Index++
	}
	testkit.OK(t, s.marker.update())
	if <-s.marker.wake; s.marker.now.Index != markEntries+1 {
		t.Fatalf("mark = %+v, want index markEntries+1", s.marker.now)
	}
	testkit.OK(t, w.StoreLogs(burst[markEntries-1:]))
	if len(s.marker.wake) != 0 {
		t.Fatal("the marker was woken by one entry after an update, want no signal")
	}
}

// TestRecordedEndOfLogMovesBackBeforeTruncation covers a follower that deletes entries that a new leader lacks. If it were killed just
// then without moving the mark first, its log would end before the mark.
func TestRecordedEndOfLogMovesBackBeforeTruncation(t *testing.T) {
	for _, c := range []struct {
		name     string
		from, to uint64
		want     uint64
	}{
		{"the end", 50, lastEntry, 49},
		{"the end, as far as the mark", lastEntry, lastEntry, lastEntry - 1},
		{"the beginning", 2, 30, lastEntry},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := written(t)
			s := reopened(t, dir)
			w := NewLog(s, func([]*raft.Log) {}, zerolog.Nop(), func(err error) { t.Error(err) })
			err := s.marker.truncate(c.from, c.to, func() error {
				if got := mustMark(t, dir).Index; got != c.want {
					t.Errorf("mark = %d before the truncation, want %d", got, c.want)
				}
				return errors.New("killed")
			})
			if err == nil {
				t.Fatal("truncate returned nil, want the callback's error")
			}
			testkit.OK(t, errors.Join(w.DeleteRange(c.from, c.to), s.Close()))
			if c.from > 2 {
				s = reopened(t, dir)
				testkit.OK(t, s.Close())
			}
		})
	}
}

// mustMark calls MarkIn and fails the test on an error.
func mustMark(t *testing.T, dir string) Position {
	t.Helper()
	at, err := MarkIn(dir)
	testkit.OK(t, err)
	return at
}

// aSegment encodes a segment: a header followed by batches of entries.
func aSegment(info types.SegmentInfo, batches ...[]string) []byte {
	b := make([]byte, segmentHeader)
	for i, v := range []uint64{segmentMagic, info.BaseIndex, info.ID, info.Codec} {
		binary.LittleEndian.PutUint64(b[8*i:], v)
	}
	begin := 0
	frame := func(kind byte, n uint32) {
		b = binary.LittleEndian.AppendUint32(append(b, kind, 0, 0, 0), n)
	}
	for _, batch := range batches {
		for _, e := range batch {
			frame(frameEntry, uint32(len(e)))
			b = append(b, e...)
			b = append(b, make([]byte, -len(e)&7)...)
		}
		frame(frameCommit, crc32.Checksum(b[begin:], crc32.MakeTable(crc32.Castagnoli)))
		begin = len(b)
	}
	return b
}

func TestScanSegmentCountsCompleteBatchesAndFindsCorruption(t *testing.T) {
	info := types.SegmentInfo{BaseIndex: 5, ID: 2, Codec: 1}
	whole := aSegment(info, []string{"one", "two"}, []string{"three three"}, []string{"\x03\x00\x00\x00four"}, []string{"five"})
	padded := append(bytes.Clone(whole), make([]byte, 200<<10)...)
	flip := func(i int) []byte { b := bytes.Clone(padded); b[i] ^= 0x40; return b }
	for _, c := range []struct {
		name    string
		b       []byte
		info    types.SegmentInfo
		entries uint64
		bad     bool
	}{
		{"nothing", nil, info, 0, false},
		{"half a header", whole[:20], info, 0, false},
		{"no batch", whole[:segmentHeader], info, 0, false},
		{"all", whole, info, 5, false},
		{"all, preallocated", padded, info, 5, false},
		{"without the last commit", whole[:len(whole)-8], info, 4, false},
		{"half a commit", whole[:len(whole)-4], info, 4, false},
		{"another segment's", padded, types.SegmentInfo{BaseIndex: 6, ID: 2, Codec: 1}, 5, true},
		{"a flip in the last batch", flip(len(whole) - 12), info, 4, false},
		{"a flip in the second batch", flip(segmentHeader + 16 + 16 + 8 + 10), info, 2, true},
		{"a length in the first batch", flip(segmentHeader + 6), info, 0, true},
		{"the header", flip(9), info, 0, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, err := scanSegment(bytes.NewReader(c.b), int64(len(c.b)), c.info)
			if (err != nil) != c.bad || s.entries != c.entries {
				t.Fatalf("scanSegment = %d entries, %v, want %d, with an error: %v", s.entries, err, c.entries, c.bad)
			}
		})
	}
}

// FuzzScanSegment checks that the scan never panics and counts only entries that exist.
func FuzzScanSegment(f *testing.F) {
	info := types.SegmentInfo{BaseIndex: 5, ID: 2, Codec: 1}
	f.Add(aSegment(info, []string{"one", "two"}, []string{"three"}), 50, byte(1))
	f.Add(aSegment(info), 0, byte(0))
	f.Fuzz(func(t *testing.T, b []byte, at int, with byte) {
		b = bytes.Clone(b)
		if at >= 0 && at < len(b) {
			b[at] ^= with
		}
		s, err := scanSegment(bytes.NewReader(b), int64(len(b)), info)
		if err == nil && (s.end > int64(len(b)) || s.entries > uint64(len(b))/frameHeader) {
			t.Fatalf("scanSegment = %+v, want no more than fits in %d bytes", s, len(b))
		}
	})
}
