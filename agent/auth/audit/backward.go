package audit

import (
	"bytes"
	"errors"
	"io"
	"os"
)

// block is how much is read at a time. Lines are shorter by far.
const block = 64 << 10

// backward reads the lines of a file from the last to the first.
type backward struct {
	r    io.ReaderAt
	from int64  // where rest begins
	rest []byte // what was read and not given yet
}

// next is the line before, with its end; io.EOF before the first.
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
		if len(l.rest) >= block { // no line of ours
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

// end is where the lines that next has not given yet end.
func (l *backward) end() int64 { return l.from + int64(len(l.rest)) }

// lastWhole finds the last record in a file: where its line ends, and its time.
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

// endBefore is the end of a part of a file that has all lines before a time, and few others.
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
		case at == "": // no line of ours
			return high
		case at >= before:
			high = mid + int64(begin)
		default:
			low = mid
		}
	}
	return high
}
