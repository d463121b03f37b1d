package audit

import (
	"bytes"
	"errors"
	"io"
	"os"
)

// block is the size of each read. It is far larger than any record.
const block = 64 << 10

// backward reads the lines of a file from the last to the first.
type backward struct {
	r    io.ReaderAt
	from int64  // file offset of rest
	rest []byte // bytes that have been read but not returned yet
}

// next returns the previous line, including its newline, or io.EOF at the start of the file.
func (l *backward) next() ([]byte, error) {
	for {
		if n := len(l.rest); n > 0 {
			if i := bytes.LastIndexByte(l.rest[:n-1], '\n'); i >= 0 || l.from == 0 {
				line := l.rest[i+1:]
				l.rest = l.rest[:i+1]
				return line, nil
			}
		} else if l.from == 0 {
			return nil, io.EOF
		}
		if len(l.rest) >= block { // Too long to be a record.
			l.rest = nil
		}
		n := int(min(l.from, block))
		b := make([]byte, n, n+len(l.rest))
		if _, err := l.r.ReadAt(b, l.from-int64(n)); err != nil && !errors.Is(err, io.EOF) {
			return nil, err
		}
		l.rest, l.from = append(b, l.rest...), l.from-int64(n)
	}
}

// end returns the offset at which the unread part of the file ends.
func (l *backward) end() int64 { return l.from + int64(len(l.rest)) }

// lastWhole returns the end offset and the time of the last complete record in a file.
func lastWhole(f *os.File) (end int64, at string, err error) {
	info, err := f.Stat()
	if err != nil {
		return 0, "", err
	}
	for rows := (backward{r: f, from: info.Size()}); ; {
		b, err := rows.next()
		if errors.Is(err, io.EOF) {
			return 0, "", nil
		}
		if err != nil {
			return 0, "", err
		}
		if _, err := parse(b); err == nil && timeIn(b) != "" && b[len(b)-1] == '\n' {
			return rows.end() + int64(len(b)), timeIn(b), nil
		}
	}
}

// endBefore uses binary search to find an offset that lies after all lines older than before, but not far after them.
func endBefore(r io.ReaderAt, size int64, before string) int64 {
	low, high := int64(0), size
	for b := make([]byte, block); high-low > 4*block; {
		mid := (low + high) / 2
		n, err := r.ReadAt(b, mid)
		if err != nil && !errors.Is(err, io.EOF) {
			return high
		}
		begin := bytes.IndexByte(b[:n], '\n') + 1
		switch at := timeIn(b[begin:n]); {
		case at == "": // not a record
			return high
		case at >= before:
			high = mid + int64(begin)
		default:
			low = mid
		}
	}
	return high
}
