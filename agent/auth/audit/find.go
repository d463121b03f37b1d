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

// maxScan bounds what one search reads.
const maxScan = 32 << 20

// Query says which records are wanted. Empty fields match all.
type Query struct {
	Since    time.Time // from this time on
	Before   time.Time // older than that
	Kind     Kind
	User     string
	Document string // with a * at its end, all that begin so
	Most     int    // records; needed
}

// Found is an answer to a Query.
type Found struct {
	Records []Record // the newest first
	// Reached says how far it came: all that is wanted from then on is here. The zero time: all is.
	Reached time.Time
}

// Find looks for records, the newest first, until it has enough of them or has read enough.
func (l *Log) Find(q Query) (Found, error) {
	all, err := l.files()
	if err != nil {
		return Found{}, err
	}
	s := search{Query: q, left: maxScan, parts: q.parts()}
	if !q.Since.IsZero() {
		s.since = q.Since.UTC().Format(timeForm)
	}
	if !q.Before.IsZero() {
		s.before = q.Before.UTC().Format(timeForm)
	}
	for _, f := range all {
		if s.before != "" && f.day > s.before[:len(f.day)] {
			continue
		}
		if s.since != "" && f.day < s.since[:len(f.day)] {
			break
		}
		over, err := s.in(filepath.Join(l.cfg.Dir, f.day+ending))
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // it was too old
			return Found{}, err
		}
		if over {
			break
		}
	}
	return s.found, nil
}

type search struct {
	Query
	since, before string // as lines have them; "": no limit
	parts         [][]byte
	left          int // bytes that may still be read
	found         Found
}

// parts are texts that a line holds if it is wanted: most others need not be parsed.
func (q *Query) parts() (out [][]byte) {
	add := func(name, value string) {
		if value == "" {
			return
		}
		var b bytes.Buffer
		enc := json.NewEncoder(&b)
		enc.SetEscapeHTML(false)
		_ = enc.Encode(strings.TrimSuffix(value, "*")) // a string, to memory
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

// in searches a file; over says that the search has come to its end.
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
	rows := backward{r: f, from: info.Size()}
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
			return err == nil, nil //nolint:nilerr // a line that is none of ours
		}
	}
}

// parse reads a line if it is wanted.
func (s *search) parse(b []byte) (Record, bool) {
	for _, part := range s.parts {
		if !bytes.Contains(b, part) {
			return Record{}, false
		}
	}
	r, err := parse(b)
	return r, err == nil && s.wants(&r)
}
