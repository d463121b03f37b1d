package disk

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"

	"github.com/ushercluster/usher/agent/base/durable"
)

// logFiles is the result of a read-only scan of the log's files.
type logFiles struct {
	exists      bool // wal-meta.db exists
	first, last uint64
	// Operations that a crash interrupted. repair completes them.
	unsealed *types.PersistentState // the state to write if the last segment is full but wal-meta.db does not say so
	empty    string                 // path of a last segment that was created but never written
	torn     *tornEnd               // a partially written batch
}

// readLog validates the log in dir: wal-meta.db, every segment that it lists, and that the segments are contiguous.
func readLog(dir string) (logFiles, error) {
	path := filepath.Join(dir, metadb.FileName)
	b, err := readBolt(path)
	if err != nil {
		return logFiles{}, err
	}
	if b == nil {
		return logFiles{}, noSegments(dir, path)
	}
	meta, stable := b[metadb.MetaBucket], b[metadb.StableBucket]
	if meta == nil || stable == nil {
		return logFiles{}, damaged(path, "is damaged: a bucket is missing")
	}
	var state types.PersistentState
	if v := meta[metadb.MetaKey]; v != nil {
		if err := json.Unmarshal(v, &state); err != nil {
			return logFiles{}, damaged(path, "is damaged: %v", err)
		}
	}
	out := logFiles{exists: true}
	for i, info := range state.Segments {
		if err := out.add(dir, info, i == len(state.Segments)-1, state); err != nil {
			return logFiles{}, err
		}
	}
	return out, nil
}

// noSegments returns an error if dir has segments although wal-meta.db is missing, because raft-wal would delete them.
func noSegments(dir, meta string) error {
	found, err := filepath.Glob(filepath.Join(dir, "*.wal"))
	if err != nil || len(found) == 0 {
		return err
	}
	return damaged(meta, "is missing, although %d log segments exist", len(found))
}

// add validates the next segment.
func (l *logFiles) add(dir string, info types.SegmentInfo, tail bool, state types.PersistentState) error {
	meta := filepath.Join(dir, metadb.FileName)
	sealed := !info.SealTime.IsZero()
	// Every segment but the last is sealed, and the last one never is.
	if info.BaseIndex == 0 || info.MinIndex < info.BaseIndex || info.ID >= state.NextSegmentID ||
		info.Codec != (&wal.BinaryCodec{}).ID() || sealed == tail || sealed && info.MaxIndex < info.MinIndex {
		return damaged(meta, "is damaged: segment %d has invalid metadata", info.ID)
	}
	if l.last > 0 && info.BaseIndex != l.last+1 {
		return damaged(meta, "is damaged: entries %d to %d are in no segment", l.last+1, info.BaseIndex-1)
	}
	path := filepath.Join(dir, segment.FileName(info))
	s, size, err := scanFile(path, info)
	if tail && errors.Is(err, fs.ErrNotExist) {
		return nil // a crash came before the file was created; raft-wal will create it
	}
	if errors.Is(err, fs.ErrNotExist) {
		return damaged(path, "is missing: it holds entries %d to %d", info.MinIndex, info.MaxIndex)
	}
	if err != nil {
		return err
	}
	if sealed {
		if s.entries < info.MaxIndex-info.BaseIndex+1 || s.index != info.IndexStart {
			return damaged(path, "is truncated or damaged: %d of %d entries are intact", s.entries, info.MaxIndex-info.BaseIndex+1)
		}
		l.extend(info.MinIndex, info.MaxIndex)
		return nil
	}
	return l.addTail(path, info, s, size, state)
}

// addTail validates the last segment, and records what a crash left for repair to complete.
func (l *logFiles) addTail(path string, info types.SegmentInfo, s segmentScan, size int64, state types.PersistentState) error {
	full := int64(info.SizeLimit)
	if s.entries == 0 {
		if size < full {
			l.empty = path
		}
		return nil
	}
	if size < full { // segments are preallocated at their full size
		return damaged(path, "is truncated: %d of %d bytes are left", size, full)
	}
	last := info.BaseIndex + s.entries - 1
	if last >= info.MinIndex {
		l.extend(info.MinIndex, last)
	}
	switch {
	case s.index > 0: // the segment has its index, but wal-meta.db does not list it as sealed
		l.unsealed = rotated(state, last, s.index)
	case s.end < size:
		l.torn = &tornEnd{path, s.end, size}
	}
	return nil
}

// tornEnd is the region after the last complete batch of the last segment. It holds zeros, or part of a batch that a crash or a
// full disk interrupted and that was never acknowledged. If that batch was meant to seal the segment, raft-wal would treat the
// segment as sealed and reject all further entries.
type tornEnd struct {
	path     string
	from, to int64
}

// erase overwrites the region with zeros. It writes nothing if the region is all zeros already.
func (t tornEnd) erase() error {
	f, err := os.OpenFile(t.path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	used, err := lastByte(f, t.from, t.to)
	if err == nil && used > t.from {
		_, err = f.WriteAt(make([]byte, used-t.from), t.from)
		err = errors.Join(err, f.Sync())
	}
	return errors.Join(err, f.Close())
}

func (l *logFiles) extend(first, last uint64) {
	if l.first == 0 {
		l.first = first
	}
	l.last = last
}

func scanFile(path string, info types.SegmentInfo) (segmentScan, int64, error) {
	st, err := os.Stat(path)
	if err != nil {
		return segmentScan{}, 0, err
	}
	if !st.Mode().IsRegular() {
		return segmentScan{}, 0, damaged(path, "is not a file")
	}
	f, err := os.Open(path)
	if err != nil {
		return segmentScan{}, 0, err
	}
	defer f.Close()
	s, err := scanSegment(f, st.Size(), info)
	if err != nil {
		return s, 0, damaged(path, "is damaged after entry %d: %v", info.BaseIndex+s.entries-1, err)
	}
	return s, st.Size(), nil
}

// rotated returns the metadata that raft-wal was about to write when the process ended just after the last segment filled up.
// raft-wal does not complete the rotation itself, and would reject all further entries.
func rotated(state types.PersistentState, last, index uint64) *types.PersistentState {
	n := len(state.Segments)
	segments := append([]types.SegmentInfo(nil), state.Segments...)
	tail := &segments[n-1]
	tail.SealTime, tail.MaxIndex, tail.IndexStart = time.Now(), last, index
	return &types.PersistentState{
		NextSegmentID: state.NextSegmentID + 1,
		Segments: append(segments, types.SegmentInfo{
			ID: state.NextSegmentID, BaseIndex: last + 1, MinIndex: last + 1,
			SizeLimit: tail.SizeLimit, Codec: tail.Codec, CreateTime: time.Now(),
		}),
	}
}

// repair completes the operations that a crash interrupted. It never removes an entry.
func (l *logFiles) repair(dir string) error {
	if l.empty != "" { // recreate it at full size, because truncation is detected by size
		if err := durable.Remove(l.empty); err != nil {
			return err
		}
	}
	if l.torn != nil {
		if err := l.torn.erase(); err != nil {
			return fmt.Errorf("erase a partially written batch: %w", err)
		}
	}
	if l.unsealed == nil {
		return nil
	}
	var db metadb.BoltMetaDB
	return panicsAsErrors(filepath.Join(dir, metadb.FileName), func() error {
		if _, err := db.Load(dir); err != nil {
			return err
		}
		return errors.Join(db.CommitState(*l.unsealed), db.Close())
	})
}

// openLog repairs and opens a validated log, and checks that raft-wal sees the same entries as the scan did.
func (c contents) openLog(dir string, size int, log hclog.Logger) (*wal.WAL, error) {
	if err := c.log.repair(dir); err != nil {
		return nil, err
	}
	var w *wal.WAL
	err := panicsAsErrors(dir, func() (err error) {
		if err = makeMeta(dir); err == nil {
			filer := segment.NewFiler(dir, walFiles{walfs.New()})
			w, err = wal.Open(dir, wal.WithSegmentSize(size), wal.WithLogger(log), wal.WithSegmentFiler(filer))
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	err = c.checkOpened(w)
	if err == nil && c.log.last > 0 && c.log.last < c.snapshot.Index {
		// A snapshot from the leader was installed, but the process ended before Raft deleted the old log. Delete it now, because the
		// next entry would otherwise leave a gap.
		err = w.DeleteRange(c.log.first, c.log.last)
	}
	if err != nil {
		return nil, errors.Join(err, w.Close())
	}
	return w, nil
}

// These constants describe raft-wal's segment format, and the limits for scanning it.
const (
	segmentHeader = 32
	segmentMagic  = 0x58eb6b0d
	frameHeader   = 8
	frameEntry    = 1
	frameIndex    = 2
	frameCommit   = 3
	scanBuffer    = 64 << 10
	commitsTried  = 16
)

// segmentScan describes the complete batches of a segment.
type segmentScan struct {
	entries uint64
	index   uint64 // offset of the segment's index; 0 if the segment is not sealed
	end     int64  // offset after the last complete batch; 0 if there is none
}

// errLaterBatch means that an intact batch follows a corrupt one. The corrupt one must have been acknowledged, because each batch
// is synced before the next begins.
var errLaterBatch = errors.New("a batch in the middle is damaged, and intact ones follow it")

// scanSegment reads and validates a segment of size bytes.
func scanSegment(r io.ReaderAt, size int64, info types.SegmentInfo) (segmentScan, error) {
	s, header, err := completeBatches(r, size)
	if err != nil {
		return s, err
	}
	if s.end > 0 && !header.of(info) {
		return s, errors.New("the header belongs to another segment")
	}
	from := max(s.end, segmentHeader)
	later, err := laterBatch(r, from, size)
	if err == nil && later {
		err = errLaterBatch
	}
	return s, err
}

// headerBytes is the header of a segment.
type headerBytes [segmentHeader]byte

func (h headerBytes) of(i types.SegmentInfo) bool {
	u64 := binary.LittleEndian.Uint64
	return u64(h[:]) == segmentMagic && u64(h[8:]) == i.BaseIndex && u64(h[16:]) == i.ID && u64(h[24:]) == i.Codec
}

// completeBatches counts the entries up to the first incomplete or corrupt batch.
func completeBatches(r io.ReaderAt, size int64) (segmentScan, headerBytes, error) {
	var s segmentScan
	var header headerBytes
	in := bufio.NewReaderSize(io.NewSectionReader(r, 0, size), scanBuffer)
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	if err := ignoreEOF(io.ReadFull(in, header[:])); err != nil || size < segmentHeader {
		return s, header, err
	}
	sum.Write(header[:])
	now := s // the scan's result if the current batch turns out to be complete
	for off := int64(segmentHeader); ; {
		var h [frameHeader]byte
		if n, err := io.ReadFull(in, h[:]); n < frameHeader {
			return s, header, ignoreEOF(n, err)
		}
		payload := int64(binary.LittleEndian.Uint32(h[4:]))
		switch h[0] {
		case frameCommit:
			if sum.Sum32() != uint32(payload) {
				return s, header, nil
			}
			off += frameHeader
			now.end = off
			s = now
			sum.Reset()
			continue
		case frameEntry:
			now.entries++
		case frameIndex:
			now.index = uint64(off) + frameHeader
		default:
			return s, header, nil
		}
		sum.Write(h[:])
		padded := (payload + frameHeader - 1) &^ (frameHeader - 1)
		if off += frameHeader + padded; off > size {
			return s, header, nil
		}
		if _, err := io.CopyN(sum, in, padded); err != nil {
			return s, header, ignoreEOF(0, err)
		}
	}
}

// ignoreEOF drops the error of a file that ends early.
func ignoreEOF(_ int, err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return nil
	}
	return err
}

// laterBatch searches for an intact batch after the offset from, where the frames can no longer be parsed in sequence. It looks for
// two commit frames of which the second has the checksum of the data between them. The remains of a single interrupted batch
// contain at most one commit frame.
func laterBatch(r io.ReaderAt, from, size int64) (bool, error) {
	used, err := lastByte(r, from, size)
	if err != nil || used <= from {
		return false, err
	}
	b := make([]byte, used-from)
	if _, err := r.ReadAt(b, from); err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}
	var commits []int // offsets of the most recent possible commit frames
	table := crc32.MakeTable(crc32.Castagnoli)
	for i := 0; i+frameHeader <= len(b); i += frameHeader {
		if binary.LittleEndian.Uint32(b[i:]) != frameCommit {
			continue
		}
		want := binary.LittleEndian.Uint32(b[i+4:])
		for _, c := range commits {
			if batch := b[c+frameHeader : i]; len(batch) > 0 && crc32.Checksum(batch, table) == want {
				return true, nil
			}
		}
		if commits = append(commits, i); len(commits) > commitsTried {
			commits = slices.Delete(commits, 0, 1)
		}
	}
	return false, nil
}

// lastByte returns the offset at which the file's trailing preallocated zeros begin, rounded up to a frame boundary.
func lastByte(r io.ReaderAt, from, size int64) (int64, error) {
	used := from
	buf, zeros := make([]byte, scanBuffer), make([]byte, scanBuffer)
	for off := from; off < size; off += scanBuffer {
		n, err := r.ReadAt(buf[:min(scanBuffer, size-off)], off)
		if err != nil && !errors.Is(err, io.EOF) {
			return 0, fmt.Errorf("read at %d: %w", off, err)
		}
		if !bytes.Equal(buf[:n], zeros[:n]) {
			used = off + int64(len(bytes.TrimRight(buf[:n], "\x00")))
		}
	}
	return min((used-from+frameHeader-1)&^(frameHeader-1)+from, size), nil
}

// walFiles is raft-wal's file system with two changes. It avoids raft-wal's own directory sync, which fails on Windows
// (hashicorp/raft-wal#42), and it syncs no more metadata than necessary; see syncData.
type walFiles struct{ *walfs.FS }

// Create implements types.VFS.
func (w walFiles) Create(dir, name string, size uint64) (types.WritableFile, error) {
	f, err := w.FS.Create(dir, name, size)
	if err != nil {
		return nil, err
	}
	made, ok := f.(*walfs.File)
	if !ok {
		return nil, errors.Join(errors.New("raft-wal created a file of an unexpected type"), f.Close())
	}
	return &segmentFile{File: &made.File, dir: dir}, nil
}

// OpenWriter implements types.VFS.
func (walFiles) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	return &segmentFile{File: f, dir: dir}, nil
}

// Delete implements types.VFS.
func (walFiles) Delete(dir, name string) error {
	if err := durable.Remove(filepath.Join(dir, name)); err != nil {
		return err
	}
	return durable.SyncDir(dir)
}

// segmentFile is a log segment whose first Sync also flushes its metadata and directory. Nothing in it is acknowledged before then.
type segmentFile struct {
	*os.File
	dir   string
	named atomic.Bool
}

// Sync implements types.WritableFile.
func (s *segmentFile) Sync() error {
	if s.named.Load() {
		return syncData(s.File)
	}
	if err := s.File.Sync(); err != nil {
		return err
	}
	if err := durable.SyncDir(s.dir); err != nil {
		return err
	}
	s.named.Store(true)
	return nil
}

// makeMeta creates wal-meta.db if it is missing. If raft-wal created it, it would sync the directory, which fails on Windows.
func makeMeta(dir string) error {
	path := filepath.Join(dir, metadb.FileName)
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return makeBolt(path, metadb.MetaBucket, metadb.StableBucket)
}

// makeBolt atomically creates a bbolt file with empty buckets. A crash must not leave an empty file, because our validation treats
// that as corruption, whereas bbolt treats it as a new database.
func makeBolt(path string, buckets ...string) error {
	fresh := path + ".new"
	if err := os.RemoveAll(fresh); err != nil {
		return err
	}
	db, err := bbolt.Open(fresh, 0o600, boltOptions())
	if err != nil {
		return err
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		for _, name := range buckets {
			if _, err := tx.CreateBucket([]byte(name)); err != nil {
				return err
			}
		}
		return nil
	})
	if err := errors.Join(err, db.Close()); err != nil {
		return err
	}
	return durable.Rename(fresh, path)
}
