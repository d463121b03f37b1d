package output

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
)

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
