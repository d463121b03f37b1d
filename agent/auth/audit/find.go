package audit

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// maxScan limits the number of bytes that one search reads.
const maxScan = 32 << 20

// Query selects records. An empty field matches all records.
type Query struct {
	Since    time.Time // inclusive
	Before   time.Time // exclusive
	Kind     Kind
	User     string
	Document string // a trailing * makes it a prefix
	Most     int    // maximum number of records; required
}

// Found is the result of a Query.
type Found struct {
	Records []Record // the newest first
	// Reached is how far back the search went: Records holds every match from that time on. It is zero if the search is complete.
	Reached time.Time
}

// Find returns matching records, newest first. It stops after q.Most records or maxScan bytes.
func (l *Log) Find(q Query) (Found, error) {
	all, err := l.files()
	if err != nil {
		return Found{}, err
	}
	s := newSearch(q)
	for _, f := range all {
		if s.before != "" && f.day > s.before[:len(f.day)] {
			continue
		}
		if s.since != "" && f.day < s.since[:len(f.day)] {
			break
		}
		over, err := s.in(filepath.Join(l.cfg.Dir, f.day+ending))
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // A missing file is not an error, because it may just have expired.
			return Found{}, err
		}
		if over {
			break
		}
	}
	return s.found, nil
}

// FindIn is like Find for a copy of a part of the log. Reached is zero if it searched all of text.
func FindIn(text []byte, q Query) (Found, error) {
	s := newSearch(q)
	_, err := s.scan(bytes.NewReader(text), int64(len(text)))
	return s.found, err
}

// Paths returns the names of the log's files.
func (l *Log) Paths() (out []string, err error) {
	all, err := l.files()
	for _, f := range all {
		out = append(out, filepath.Join(l.cfg.Dir, f.day+ending))
	}
	return out, err
}

func newSearch(q Query) search {
	s := search{Query: q, left: maxScan, parts: q.parts()}
	if !q.Since.IsZero() {
		s.since = q.Since.UTC().Format(timeForm)
	}
	if !q.Before.IsZero() {
		s.before = q.Before.UTC().Format(timeForm)
	}
	return s
}

type search struct {
	Query
	since, before string // formatted with timeForm; "" means no limit
	parts         [][]byte
	left          int // bytes that may still be read
	found         Found
}

// parts returns substrings that every matching line contains, so that most other lines need not be parsed.
func (q *Query) parts() (out [][]byte) {
	add := func(name, value string) {
		if value == "" {
			return
		}
		var b bytes.Buffer
		enc := json.NewEncoder(&b)
		enc.SetEscapeHTML(false)
		_ = enc.Encode(strings.TrimSuffix(value, "*")) // Encoding a string into a buffer cannot fail.
		text := strings.TrimSuffix(strings.TrimSpace(b.String()), `"`)
		out = append(out, []byte(`"`+name+`":`+text))
	}
	add("kind", string(q.Kind))
	add("user", q.User)
	add("document", q.Document)
	return out
}

func (q *Query) wants(r *Record) bool {
	begin, any := strings.CutSuffix(q.Document, "*")
	return (q.Kind == "" || r.Kind == q.Kind) && (q.User == "" || r.User == q.User) &&
		(q.Document == "" || r.Document == q.Document || any && strings.HasPrefix(r.Document, begin))
}

// in searches one file. over reports that no further files need to be searched.
func (s *search) in(path string) (over bool, err error) {
	f, err := os.Open(path)
	if err != nil {
		return false, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return false, err
	}
	return s.scan(f, info.Size())
}

func (s *search) scan(f io.ReaderAt, size int64) (over bool, err error) {
	rows := backward{r: f, from: size}
	if s.before != "" {
		rows.from = endBefore(f, rows.from, s.before)
	}
	for {
		b, err := rows.next()
		if errors.Is(err, io.EOF) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		at := timeIn(b)
		if at == "" || s.before != "" && at >= s.before {
			continue
		}
		if at < s.since {
			return true, nil
		}
		s.left -= len(b)
		if r, ok := s.parse(b); ok {
			s.found.Records = append(s.found.Records, r)
		}
		if s.left <= 0 || len(s.found.Records) >= s.Most {
			s.found.Reached, err = time.Parse(timeForm, at)
			return err == nil, nil //nolint:nilerr // a line with an invalid time is not a record
		}
	}
}

// parse decodes a line and reports whether it matches the query.
func (s *search) parse(b []byte) (Record, bool) {
	for _, part := range s.parts {
		if !bytes.Contains(b, part) {
			return Record{}, false
		}
	}
	r, err := parse(b)
	return r, err == nil && s.wants(&r)
}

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
		if len(l.rest) >= block { // The line is too long to be a record, so discard it.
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
		case at == "": // The line is not a record and has no time to compare, so stop at the last safe offset.
			return high
		case at >= before:
			high = mid + int64(begin)
		default:
			low = mid
		}
	}
	return high
}
