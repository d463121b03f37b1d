package history

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"
)

const (
	bufferBytes = 256 << 10
	flushEvery  = time.Second
)

// ErrClosed means that an operation came after Close, or after the file failed.
var ErrClosed = errors.New("history closed")

// Recorder writes operations to a file, one JSON object per line, in order of completion. It is safe for concurrent use. It has a
// single buffer, and the call that fills it blocks while it is written. After a crash, only the file's last line can be incomplete.
type Recorder struct {
	began time.Time

	mu      sync.Mutex
	file    *os.File // nil after Close
	buf     []byte
	flushed time.Time
	err     error // the first write error
	dropped int   // operations added after an error or Close
}

// Open creates the file, which must not exist. Times are measured from began.
func Open(path string, began time.Time) (*Recorder, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return nil, fmt.Errorf("make history: %w", err)
	}
	return &Recorder{began: began, file: f, buf: make([]byte, 0, bufferBytes+maxLine), flushed: began}, nil
}

// Now returns the time since the run began.
func (r *Recorder) Now() time.Duration { return time.Since(r.began) }

// Add records an operation. Close reports any error, because a client could not act on it.
func (r *Recorder) Add(op Op) {
	if len(op.Detail) > maxDetail {
		op.Detail = op.Detail[:maxDetail]
	}
	line, err := json.Marshal(op)
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.err != nil || r.file == nil:
		r.dropped++
		return
	case err != nil: // no field of an Op can fail to encode
		r.err = fmt.Errorf("encode operation: %w", err)
		return
	}
	r.buf = append(append(r.buf, line...), '\n')
	if len(r.buf) >= bufferBytes || time.Since(r.flushed) >= flushEvery {
		r.flush()
	}
}

// flush writes the buffer to the file. The caller must hold r.mu.
func (r *Recorder) flush() {
	if _, err := r.file.Write(r.buf); err != nil && r.err == nil {
		r.err = fmt.Errorf("write history: %w", err)
	}
	r.buf, r.flushed = r.buf[:0], time.Now()
}

// Close flushes and closes the file. It fails if any operation was not written. A second call does nothing.
func (r *Recorder) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.file == nil {
		return nil
	}
	r.flush()
	err := r.err
	if e := r.file.Close(); err == nil && e != nil {
		err = fmt.Errorf("close history: %w", e)
	}
	r.file = nil
	if r.dropped > 0 {
		err = errors.Join(err, fmt.Errorf("%w: %d operations are missing", ErrClosed, r.dropped))
	}
	return err
}

const (
	maxDetail = 300
	maxLine   = 16 << 10
	maxOps    = 8 << 20 // this many operations take about two gigabytes of memory
)

// LineError reports an invalid line in a history file.
type LineError struct {
	Line int // from 1
	Why  string
}

func (e *LineError) Error() string { return fmt.Sprintf("history, line %d: %s", e.Line, e.Why) }

// ReadFile reads a history. cut reports that the last line was incomplete, as after a
// crash, and was left out.
func ReadFile(path string) (ops []Op, cut bool, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, false, fmt.Errorf("open history: %w", err)
	}
	defer f.Close()
	return ReadFrom(f)
}

// ReadFrom is like ReadFile, but reads from r.
func ReadFrom(r io.Reader) (ops []Op, cut bool, err error) {
	br := bufio.NewReaderSize(r, maxLine)
	seen := names{}
	for n := 1; ; n++ {
		line, err := br.ReadSlice('\n')
		switch {
		case errors.Is(err, io.EOF):
			return ops, len(line) > 0, nil
		case errors.Is(err, bufio.ErrBufferFull):
			return nil, false, &LineError{n, fmt.Sprintf("longer than %d bytes", maxLine)}
		case err != nil:
			return nil, false, fmt.Errorf("read history: %w", err)
		case len(ops) == maxOps:
			return nil, false, &LineError{n, fmt.Sprintf("more than %d operations", maxOps)}
		}
		op, why := decode(line)
		if why != "" {
			return nil, false, &LineError{n, why}
		}
		seen.intern(&op)
		ops = append(ops, op)
	}
}

// decode parses one line. If it is invalid, why gives the reason.
func decode(line []byte) (op Op, why string) {
	d := json.NewDecoder(bytes.NewReader(line))
	d.DisallowUnknownFields()
	if err := d.Decode(&op); err != nil {
		return op, "no operation: " + err.Error()
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return op, "more than one operation"
	}
	return op, op.fault()
}

// fault returns what is wrong with an operation, or "" if it is valid.
func (o *Op) fault() string {
	mark := o.Kind == Lost || o.Kind == Back
	switch {
	case !known(o.Kind):
		return fmt.Sprintf("there is no kind %q", o.Kind)
	case o.Begin < 0 || !mark && o.End < o.Begin:
		return "it ends before it begins"
	case o.Begin > maxTime || o.End > maxTime:
		return "it is longer than a year"
	case mark && o.Node == "":
		return "a mark needs a node"
	case !mark && o.Outcome != OK && o.Outcome != Refused && o.Outcome != Unknown:
		return fmt.Sprintf("there is no outcome %q", o.Outcome)
	case o.Expected > maxRevision || o.Revision > maxRevision || o.Index > maxRevision:
		return "a revision is out of range"
	}
	return ""
}

const (
	maxTime     = 366 * 24 * time.Hour
	maxRevision = 1 << 62 // leaves room for ranks, which are twice a revision
)

func known(k Kind) bool {
	if k == Lost || k == Back {
		return true
	}
	return slices.Contains(Kinds(), k)
}

// names interns repeated strings, which saves memory in a long history.
type names map[string]string

func (n names) intern(o *Op) {
	for _, s := range []*string{(*string)(&o.Kind), (*string)(&o.Outcome), &o.Node, &o.Key, &o.Owner, &o.Detail} {
		if v, ok := n[*s]; ok {
			*s = v
		} else if len(n) < 1<<16 {
			n[*s] = *s
		}
	}
}
