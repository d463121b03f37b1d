// Package output stores the end of each run's output on the node that executed the run. Each run has one file, named after its
// fencing token:
//
//	header   total number of bytes written, as a line of text   21 bytes
//	data     the most recent bytes, in a ring buffer            at most 80 KiB
//
// Byte n of the output is at offset n modulo 80 KiB in the ring. A write adds at most 16 KiB before it updates the header, so it
// never overwrites the last 64 KiB that the previous header covers. Those bytes therefore stay readable if the process is killed at
// any point. Files are not synced, so the end may be missing after a power failure.
package output

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	// KeptBytes is the number of bytes at the end of each run's output that can be read.
	KeptBytes = 64 << 10
	// DefaultKeep is the default number of runs whose output is retained.
	DefaultKeep = 1000

	chunkBytes = 16 << 10
	ringBytes  = KeptBytes + chunkBytes
)

// Store is a directory of run outputs. Only one process may use it at a time. It is safe for concurrent use and needs no closing.
type Store struct {
	dir  string
	keep int

	mu    sync.Mutex // lock order: Tail.mu, then Store.mu
	files []uint64   // fencing tokens of the runs that have a file, oldest first
	live  map[uint64]*Tail
}

// Open opens the directory, creating it with mode 0700 if necessary. The store retains the output of the latest keep runs, or
// DefaultKeep if keep is not positive. Older files are removed when a new one is created.
func Open(dir string, keep int) (*Store, error) {
	if keep <= 0 {
		keep = DefaultKeep
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("open outputs: %w", err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("open outputs: %w", err)
	}
	made := map[uint64]time.Time{}
	s := &Store{dir: dir, keep: keep, live: map[uint64]*Tail{}}
	for _, e := range entries {
		fence, err := strconv.ParseUint(e.Name(), 10, 64)
		if err != nil || s.path(fence) != filepath.Join(dir, e.Name()) {
			continue // not an output file
		}
		if info, err := e.Info(); err == nil {
			made[fence] = info.ModTime()
			s.files = append(s.files, fence)
		}
	}
	// Sort by time first, because fencing tokens go backward when a cluster is restored from a snapshot.
	slices.SortFunc(s.files, func(a, b uint64) int { return cmp.Or(made[a].Compare(made[b]), cmp.Compare(a, b)) })
	return s, nil
}

func (s *Store) path(fence uint64) string { return filepath.Join(s.dir, fmt.Sprintf("%020d", fence)) }

// Create returns the writer for a run's output. The caller must close it when the run ends. Create removes any earlier output with
// the same fencing token, and fails if that output is still open.
func (s *Store) Create(fence uint64) (*Tail, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.live[fence] != nil {
		return nil, fmt.Errorf("store output of run %d: it is already being written", fence)
	}
	if i := slices.Index(s.files, fence); i >= 0 {
		if err := s.remove(fence); err != nil {
			return nil, fmt.Errorf("store output of run %d: %w", fence, err)
		}
		s.files = slices.Delete(s.files, i, i+1)
	}
	t := &Tail{store: s, fence: fence}
	s.live[fence] = t
	return t, nil
}

// Append adds text to the output of a run whose Tail is closed. The text begins on a new line.
func (s *Store) Append(fence uint64, text string) error {
	t := &Tail{store: s, fence: fence}
	switch p, err := s.Read(fence, 0); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	default:
		if len(p.Text) > 0 && p.Text[len(p.Text)-1] != '\n' {
			text = "\n" + text
		}
		t.printed = p.Next
		if t.file, err = os.OpenFile(s.path(fence), os.O_RDWR, 0); err != nil {
			return fmt.Errorf("store output of run %d: %w", fence, err)
		}
	}
	_, _ = io.WriteString(t, text) // Close reports the error.
	return t.Close()
}

// make creates a run's file, and removes the oldest ones beyond the limit.
func (s *Store) make(fence uint64) (*os.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	over := len(s.files) + 1 - s.keep
	s.files = slices.DeleteFunc(s.files, func(old uint64) bool {
		if over <= 0 || s.live[old] != nil || s.remove(old) != nil { // a failed removal is retried on the next call
			return false
		}
		over--
		return true
	})
	f, err := os.OpenFile(s.path(fence), os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err == nil {
		s.files = append(s.files, fence)
	}
	return f, err
}

func (s *Store) remove(fence uint64) error {
	if err := os.Remove(s.path(fence)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// done records that a run has ended.
func (s *Store) done(fence uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.live, fence)
}

// Tail is an io.WriteCloser that stores the end of what is written to it. It is safe for concurrent use.
//
// Disk problems do not affect the run: Write accepts all data and reports no disk errors. It writes to the page cache, so it blocks
// only if the kernel throttles all writers. After the first error nothing more is stored, and Close returns that error.
type Tail struct {
	store *Store
	fence uint64

	mu      sync.Mutex
	file    *os.File // nil until something is printed
	printed int64    // total bytes written
	err     error    // the first disk error
	closed  bool
}

// Write stores p. It returns fs.ErrClosed after Close, and no other errors.
func (t *Tail) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return 0, fs.ErrClosed
	}
	if t.err == nil && len(p) > 0 {
		t.err = t.put(p)
	}
	return len(p), nil
}

// put appends p to the ring, and creates the file on the first call.
func (t *Tail) put(p []byte) error {
	if t.file == nil {
		f, err := t.store.make(t.fence)
		if err != nil {
			return err
		}
		t.file = f
		if err := writeHead(f, 0); err != nil {
			return err
		}
	}
	for len(p) > 0 {
		at := t.printed % ringBytes
		part := p[:min(int64(len(p)), chunkBytes, ringBytes-at)]
		if _, err := t.file.WriteAt(part, headBytes+at); err != nil {
			return err
		}
		if err := writeHead(t.file, t.printed+int64(len(part))); err != nil {
			return err
		}
		t.printed += int64(len(part))
		p = p[len(part):]
	}
	return nil
}

// Close marks the run as ended and returns the first disk error, if any. Output stored before that error remains readable. Further
// calls do nothing.
func (t *Tail) Close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return nil
	}
	t.closed = true
	if t.file != nil {
		t.err = errors.Join(t.err, t.file.Close())
	}
	t.store.done(t.fence)
	if t.err != nil {
		return fmt.Errorf("store output of run %d: %w", t.fence, t.err)
	}
	return nil
}

// page reads the output of a run in progress. ok is false if the run has ended.
func (t *Tail) page(from int64) (p Page, ok bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return Page{}, false, nil
	}
	p, err = readPage(t.file, t.printed, from)
	return p, true, err
}

// Page is a part of a run's output. Offsets start at 0 and count every byte written, including bytes that are no longer stored.
type Page struct {
	Text []byte // at most KeptBytes; may begin and end within a line or a character
	From int64  // offset of Text; greater than requested if earlier bytes were discarded
	Next int64  // offset for the next read; never less than From
	Done bool   // the run is over, and nothing comes after Text
}

// Read returns a run's output from the given offset to its current end. It can be called during the run: a caller that continues
// from Next misses nothing unless it falls more than KeptBytes behind. After a restart, all earlier runs are reported as done.
//
// The error is fs.ErrNotExist if this node has no output for the run: it ran elsewhere, its file was removed for newer ones, or it
// ended without output.
func (s *Store) Read(fence uint64, from int64) (Page, error) {
	s.mu.Lock()
	t := s.live[fence]
	s.mu.Unlock()
	if t != nil {
		if p, ok, err := t.page(from); ok {
			return p, wrapRead(fence, err)
		}
	}
	f, err := os.Open(s.path(fence))
	if err != nil {
		return Page{}, wrapRead(fence, err)
	}
	defer f.Close()
	printed, err := readHead(f)
	if err != nil {
		return Page{}, wrapRead(fence, err)
	}
	p, err := readPage(f, printed, from)
	p.Done = err == nil
	return p, wrapRead(fence, err)
}

func wrapRead(fence uint64, err error) error {
	if err != nil {
		return fmt.Errorf("read output of run %d: %w", fence, err)
	}
	return nil
}

// readPage reads the stored output starting at offset from. printed is the total number of bytes written; if it is 0, f may be nil.
func readPage(f io.ReaderAt, printed, from int64) (Page, error) {
	from = min(max(from, printed-KeptBytes, 0), printed)
	text := make([]byte, printed-from)
	for done := int64(0); done < int64(len(text)); {
		at := (from + done) % ringBytes
		part := text[done:min(int64(len(text)), done+ringBytes-at)]
		if _, err := f.ReadAt(part, headBytes+at); err != nil {
			return Page{}, fmt.Errorf("its file is damaged: %w", err)
		}
		done += int64(len(part))
	}
	return Page{Text: text, From: from, Next: printed}, nil
}

// headBytes is the length of the first line: 20 digits and a line break.
const headBytes = 21

func writeHead(f io.WriterAt, printed int64) error {
	_, err := f.WriteAt(fmt.Appendf(nil, "%020d\n", printed), 0)
	return err
}

// readHead returns the total number of bytes written. It returns 0 for an incomplete header, which means that the process was
// killed while creating the file.
func readHead(f io.ReaderAt) (int64, error) {
	b := make([]byte, headBytes)
	if _, err := f.ReadAt(b, 0); errors.Is(err, io.EOF) {
		return 0, nil
	} else if err != nil {
		return 0, fmt.Errorf("its file is damaged: %w", err)
	}
	printed, err := strconv.ParseUint(strings.TrimSuffix(string(b), "\n"), 10, 63)
	if err != nil {
		return 0, fmt.Errorf("its file is damaged: %w", err)
	}
	return int64(printed), nil
}
