package folder

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
)

// A SQLite database in WAL mode keeps its latest transactions in a write-ahead log for as long as a program has it open, even
// for reading. Take copies the main file with those transactions applied, which is what a checkpoint would make of it. The format is
// specified in section 4 of https://www.sqlite.org/fileformat2.html.

const (
	walSuffix     = "-wal"
	walHeaderSize = 32
	walFrameSize  = 24 // of a frame's header, which one page follows
	walMagic      = 0x377f0682
	walVersion    = 3007000
	sqliteMagic   = "SQLite format 3\x00"
)

// walPosition is the end of a transaction in a write-ahead log, or the end of its header.
type walPosition struct {
	// Header has the salts, which change whenever SQLite begins the log again.
	Header [walHeaderSize]byte `json:"header"`
	Offset int64               `json:"offset"`
	Sum    [2]uint32           `json:"sum"` // the checksum of all that precedes Offset
}

// merge describes the two files from which a version was made. Neither of them holds that version.
type merge struct {
	Main Stat        `json:"main"`
	Log  walPosition `json:"log"`
}

func (p walPosition) pageSize() int64 { return int64(binary.BigEndian.Uint32(p.Header[8:])) }

// add continues the checksum. The lowest bit of the magic number selects its byte order.
func (p *walPosition) add(data []byte) {
	var order binary.ByteOrder = binary.LittleEndian
	if p.Header[3]&1 == 1 {
		order = binary.BigEndian
	}
	for ; len(data) >= 8; data = data[8:] {
		p.Sum[0] += order.Uint32(data) + p.Sum[1]
		p.Sum[1] += order.Uint32(data[4:]) + p.Sum[0]
	}
}

func (p walPosition) hasSum(stored []byte) bool {
	return p.Sum == [2]uint32{binary.BigEndian.Uint32(stored), binary.BigEndian.Uint32(stored[4:])}
}

// walStart returns the position after a log's header, or false if that is invalid.
func walStart(log io.ReaderAt) (walPosition, bool) {
	p := walPosition{Offset: walHeaderSize}
	_, err := log.ReadAt(p.Header[:], 0)
	p.add(p.Header[:24])
	magic, version, size := binary.BigEndian.Uint32(p.Header[:]), binary.BigEndian.Uint32(p.Header[4:]), p.pageSize()
	validSize := size >= 512 && size <= 65536 && size&(size-1) == 0
	return p, err == nil && magic&^1 == walMagic && version == walVersion && validSize && p.hasSum(p.Header[24:])
}

// walCommit is a committed transaction.
type walCommit struct {
	end   walPosition
	pages map[uint32]int64 // the offset in the log of each page that it has written, by the page's number
	size  uint32           // of the database afterwards, in pages
}

// readCommits calls yield for each transaction after p, until it returns false. A log ends before the first frame that is incomplete, or
// has other salts or a wrong checksum.
func readCommits(log io.ReaderAt, p walPosition, yield func(walCommit) bool) error {
	frame, pages := make([]byte, walFrameSize+p.pageSize()), map[uint32]int64{}
	for r := bufio.NewReader(io.NewSectionReader(log, p.Offset, math.MaxInt64)); ; {
		if _, err := io.ReadFull(r, frame); err != nil {
			return ignore(ignore(err, io.EOF), io.ErrUnexpectedEOF)
		}
		p.add(frame[:8])
		p.add(frame[walFrameSize:])
		page, size := binary.BigEndian.Uint32(frame), binary.BigEndian.Uint32(frame[4:])
		if page == 0 || string(frame[8:16]) != string(p.Header[16:24]) || !p.hasSum(frame[16:]) {
			return nil
		}
		pages[page] = p.Offset + walFrameSize
		if p.Offset += int64(len(frame)); size == 0 { // Only the last frame of a transaction has a size.
			continue
		}
		if !yield(walCommit{p, pages, size}) {
			return nil
		}
		clear(pages)
	}
}

// openLog opens the write-ahead log of a database. It returns nil unless that log is valid.
func (f *Folder) openLog(name string) (*os.File, walPosition) {
	if f.IsGone(name+walSuffix) || f.journalOf(name) != name+walSuffix || f.head(name) != sqliteMagic {
		return nil, walPosition{}
	}
	log, _ := f.openRegular(name + walSuffix)
	if log == nil {
		return nil, walPosition{}
	}
	start, ok := walStart(log)
	if !ok {
		log.Close()
		return nil, start
	}
	return log, start
}

// CanMerge reports whether Take can copy a database although it has a journal.
func (f *Folder) CanMerge(name string) bool {
	log, _ := f.openLog(name)
	return log != nil && log.Close() == nil
}

// isMergeOf reports whether a database and its log still amount to the version that r records. It goes by the log's content, because
// SQLite overwrites a log without changing its size, and several transactions can have the same modification time.
func (f *Folder) isMergeOf(r record) bool {
	if r.Merged == nil {
		return false
	}
	log, start := f.openLog(r.Path)
	if log == nil {
		return false
	}
	defer log.Close()
	endsThere := func(last walPosition) bool {
		err := readCommits(log, last, func(c walCommit) bool { last = c.end; return last.Offset <= r.Merged.Log.Offset })
		return err == nil && last == r.Merged.Log
	}
	// The first search finds a new transaction cheaply. The second finds a log that has lost frames in a power failure, which SQLite
	// then continues under the same header.
	same := start.Header == r.Merged.Log.Header && endsThere(r.Merged.Log) && endsThere(start)
	info, err := f.root.Lstat(r.Path)
	return same && err == nil && statOf(info) == r.Merged.Main
}

// takeMerged is Take for a database and its open log. The writer is not delayed. A checkpoint may change the main file during the copy,
// but only in pages that the log also has, unless SQLite begins the log again, which changes its header.
func (f *Folder) takeMerged(ctx context.Context, name string, log *os.File, start walPosition, keep func(content.ID)) (File, error) {
	from, info := f.openRegular(name)
	if from == nil {
		return File{}, &fs.PathError{Op: "read", Path: name, Err: content.ErrChanged}
	}
	defer from.Close()
	in, err := f.Create(info.Size())
	if err != nil {
		return File{}, err
	}
	defer in.Close()
	if _, err := io.Copy(in.file, steadyReader{ctx: ctx, file: from, grows: true}); err != nil {
		return File{}, in.wrote(0, int(info.Size()), err)
	}
	f.cfg.step()
	end, err := f.applyLog(in.file, log, start)
	again, now := f.openLog(name)
	if again != nil {
		again.Close()
	}
	if there, _ := f.root.Lstat(name); again == nil || now != start || !os.SameFile(info, there) {
		return File{}, &fs.PathError{Op: "read", Path: name, Err: content.ErrChanged}
	}
	if err == nil {
		_, err = io.Copy(in.sum, io.NewSectionReader(in.file, 0, math.MaxInt64))
	}
	if err != nil {
		return File{}, in.wrote(0, int(info.Size()), err)
	}
	main := statOf(info)
	file := File{
		Path: name, Content: in.Named(), Size: in.Offset(), Changed: time.Unix(0, max(main.Changed, f.JournalStat(name).Changed)),
		Executable: main.Executable, Taken: main, Closed: true, merged: &merge{main, end},
	}
	f.Retain(file.Content, keep)
	_, _, err = in.Finish()
	return file, err
}

// applyLog writes the committed pages of a log to a copy of its database, and returns the end of the last transaction.
func (f *Folder) applyLog(to, log *os.File, start walPosition) (walPosition, error) {
	last, pages, pageSize := walCommit{end: start}, map[uint32]int64{}, start.pageSize()
	err := readCommits(log, start, func(c walCommit) bool {
		maps.Copy(pages, c.pages)
		last = c
		return true
	})
	if err != nil || last.size == 0 {
		return start, err
	}
	if err := f.checkSpace(int64(last.size) * pageSize); err != nil {
		return start, err
	}
	data := make([]byte, pageSize)
	for page, offset := range pages {
		if page > last.size {
			continue
		}
		if _, err := log.ReadAt(data, offset); err != nil {
			return start, err
		}
		if _, err := to.WriteAt(data, int64(page-1)*pageSize); err != nil {
			return start, err
		}
	}
	return last.end, to.Truncate(int64(last.size) * pageSize)
}

// withDatabases adds to paths the databases of the write-ahead logs among them.
func (f *Folder) withDatabases(paths map[string]bool) {
	for name := range paths {
		if database, ok := strings.CutSuffix(name, walSuffix); ok {
			paths[database] = true
		}
	}
}

// removeMerged removes a database and its side files if the library has all of their transactions, and reports whether it has done so.
func (f *Folder) removeMerged(had record) (bool, error) {
	if !f.isMergeOf(had) || had.Revision == 0 {
		return false, nil
	}
	// The database goes first, so that a crash cannot leave it in the folder without its log.
	if err := f.remove(had.Path); err != nil {
		return false, err
	}
	return true, errors.Join(f.remove(had.Path+walSuffix), ignore(f.remove(had.Path+"-shm"), fs.ErrNotExist))
}
