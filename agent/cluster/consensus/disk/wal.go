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
	"time"

	"github.com/hashicorp/go-hclog"

	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/ushercluster/usher/agent/base/durable"
)

// logFiles is what the files of the log say without being opened for writing.
type logFiles struct {
	exists      bool // there is a wal-meta.db
	first, last uint64
	// What a crash left half done, and repair finishes.
	unsealed *types.PersistentState // the last segment is full, and wal-meta.db is to say so
	empty    string                 // a last segment that was made and never written
	torn     *tornEnd               // a batch that was not written to its end
}

// readLog looks through the log in dir: wal-meta.db, every segment that it lists, and
// whether they join up.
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

// noSegments refuses segments without the file that lists them: raft-wal would
// delete them.
func noSegments(dir, meta string) error {
	found, err := filepath.Glob(filepath.Join(dir, "*.wal"))
	if err != nil || len(found) == 0 {
		return err
	}
	return damaged(meta, "is missing, and %d segments of the log are there", len(found))
}

// add looks through one more segment.
func (l *logFiles) add(dir string, info types.SegmentInfo, tail bool, state types.PersistentState) error {
	meta := filepath.Join(dir, metadb.FileName)
	sealed := !info.SealTime.IsZero()
	if info.BaseIndex == 0 || info.MinIndex < info.BaseIndex || info.ID >= state.NextSegmentID ||
		info.Codec != (&wal.BinaryCodec{}).ID() || sealed == tail || sealed && info.MaxIndex < info.MinIndex {
		return damaged(meta, "is damaged: segment %d is described impossibly", info.ID)
	}
	if l.last > 0 && info.BaseIndex != l.last+1 {
		return damaged(meta, "is damaged: entries %d to %d are in no segment", l.last+1, info.BaseIndex-1)
	}
	path := filepath.Join(dir, segment.FileName(info))
	s, size, err := scanFile(path, info)
	if tail && errors.Is(err, fs.ErrNotExist) {
		return nil // not made yet when the power went; raft-wal makes it
	}
	if errors.Is(err, fs.ErrNotExist) {
		return damaged(path, "is missing: it holds entries %d to %d", info.MinIndex, info.MaxIndex)
	}
	if err != nil {
		return err
	}
	if sealed {
		if s.entries < info.MaxIndex-info.BaseIndex+1 || s.index != info.IndexStart {
			return damaged(path, "is cut short or damaged: %d entries of %d are whole", s.entries, info.MaxIndex-info.BaseIndex+1)
		}
		l.extend(info.MinIndex, info.MaxIndex)
		return nil
	}
	return l.addTail(path, info, s, size, state)
}

func (l *logFiles) addTail(path string, info types.SegmentInfo, s segmentScan, size int64, state types.PersistentState) error {
	full := int64(info.SizeLimit)
	if s.entries == 0 {
		if size < full {
			l.empty = path
		}
		return nil
	}
	if size < full { // segments are made at their full size
		return damaged(path, "is cut short: %d bytes of %d are left", size, full)
	}
	last := info.BaseIndex + s.entries - 1
	if last >= info.MinIndex {
		l.extend(info.MinIndex, last)
	}
	switch {
	case s.index > 0:
		l.unsealed = rotated(state, last, s.index)
	case s.end < size:
		l.torn = &tornEnd{path, s.end, size}
	}
	return nil
}

// tornEnd is what stands behind the last whole batch of the last segment: zeros, or what a
// crash or a full disk left of another batch, which nobody was told of. If that was to seal the
// segment, raft-wal takes it for sealed when it opens, and refuses every further entry.
type tornEnd struct {
	path     string
	from, to int64
}

// erase makes it zeros. Nothing is written where nothing is torn.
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

// rotated is the state after the last segment was full: what raft-wal was about to
// write when the process ended. It does not catch up on that itself, and then refuses
// every further entry.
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

// repair finishes what a crash interrupted. No step takes an entry away.
func (l *logFiles) repair(dir string) error {
	if l.empty != "" { // else it would never get its full size, by which a cut is seen
		if err := durable.Remove(l.empty); err != nil {
			return err
		}
	}
	if l.torn != nil {
		if err := l.torn.erase(); err != nil {
			return fmt.Errorf("erase what was not written to its end: %w", err)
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

// openLog opens a log that was found good. What raft-wal then sees must be what was
// seen before.
func (c contents) openLog(dir string, size int, log hclog.Logger) (*wal.WAL, error) {
	if err := c.log.repair(dir); err != nil {
		return nil, err
	}
	var w *wal.WAL
	err := panicsAsErrors(dir, func() (err error) {
		if err = makeMeta(dir); err == nil {
			w, err = wal.Open(dir, wal.WithSegmentSize(size), wal.WithLogger(log), wal.WithSegmentFiler(segment.NewFiler(dir, walFiles{walfs.New()})))
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	err = c.checkOpened(w)
	if err == nil && c.log.last > 0 && c.log.last < c.snapshot.Index {
		// A leader's snapshot was installed, and the process ended before Raft dropped
		// the log. The next entry would not follow on it.
		err = w.DeleteRange(c.log.first, c.log.last)
	}
	if err != nil {
		return nil, errors.Join(err, w.Close())
	}
	return w, nil
}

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

// segmentScan is what a segment holds in whole batches.
type segmentScan struct {
	entries uint64
	index   uint64 // where its index begins; 0: it has none, so it is not sealed
	end     int64  // of the last whole batch; 0: there is none
}

// errLaterBatch means that a whole batch follows one that is not: the latter was
// acknowledged, for a batch is synced before the next is begun.
var errLaterBatch = errors.New("a batch in the middle is damaged, and whole ones follow it")

// scanSegment reads a segment of size bytes through.
func scanSegment(r io.ReaderAt, size int64, info types.SegmentInfo) (segmentScan, error) {
	s, header, err := wholeBatches(r, size)
	if err != nil {
		return s, err
	}
	if s.end > 0 && !header.of(info) {
		return s, errors.New("the header is that of another segment")
	}
	from := max(s.end, segmentHeader)
	later, err := laterBatch(r, from, size)
	if err == nil && later {
		err = errLaterBatch
	}
	return s, err
}

// headerBytes are the head of a segment.
type headerBytes [segmentHeader]byte

func (h headerBytes) of(i types.SegmentInfo) bool {
	u64 := binary.LittleEndian.Uint64
	return u64(h[:]) == segmentMagic && u64(h[8:]) == i.BaseIndex && u64(h[16:]) == i.ID && u64(h[24:]) == i.Codec
}

// wholeBatches counts the entries up to the first batch that is not whole.
func wholeBatches(r io.ReaderAt, size int64) (segmentScan, headerBytes, error) {
	var s segmentScan
	var header headerBytes
	in := bufio.NewReaderSize(io.NewSectionReader(r, 0, size), scanBuffer)
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	if err := ignoreEOF(io.ReadFull(in, header[:])); err != nil || size < segmentHeader {
		return s, header, err
	}
	sum.Write(header[:])
	now := s // with what the present batch adds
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

// laterBatch looks for a whole batch after from, where the frames cannot be followed
// any more: two commit frames between which the check sum of the second is right.
// What was left of one batch that was cut short has at most one commit frame.
func laterBatch(r io.ReaderAt, from, size int64) (bool, error) {
	used, err := lastByte(r, from, size)
	if err != nil || used <= from {
		return false, err
	}
	b := make([]byte, used-from)
	if _, err := r.ReadAt(b, from); err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}
	var commits []int // of the last frames that look like one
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

// lastByte returns where the zeros begin to which the file was preallocated.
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
