package logs

import (
	"bytes"
	"io"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// queueBytes bounds the lines that wait for a slow reader.
	queueBytes = 4 << 20
	// atomicWrite is how many bytes Linux writes to a pipe in one piece. If two queues share a pipe, writes up to this size are not
	// interleaved.
	atomicWrite = 4096
	// writePause is the least time between two batches. Without it, an access log would cost a system call for each request.
	writePause = 2 * time.Millisecond
)

// Drops counts the lines that queues have dropped. The zero value is ready; it is safe for concurrent use.
type Drops struct {
	count  atomic.Uint64
	notify atomic.Pointer[func()]
}

// Count returns the number of dropped lines.
func (d *Drops) Count() uint64 { return d.count.Load() }

// Notify registers f to be called whenever lines are dropped. f must not block or log.
func (d *Drops) Notify(f func()) { d.notify.Store(&f) }

// Queue is a writer that never blocks and never fails, so that a program does not depend on the reader of its log. It passes
// lines on in order, and drops those that do not fit or cannot be written. It is safe for concurrent use.
type Queue struct {
	// Resumed, if it is set before the first Write, is called with the number of dropped lines once writing works again.
	Resumed func(dropped uint64)

	to      io.Writer
	drops   *Drops
	missing atomic.Uint64 // lines dropped since Resumed was called
	wake    chan struct{} // tells run that lines are pending; it has capacity 1, and Close closes it
	done    chan struct{}

	mu      sync.Mutex
	pending []byte
	closed  bool
}

// NewQueue starts a queue that writes to w. The caller must close it.
func NewQueue(w io.Writer, drops *Drops) *Queue {
	q := &Queue{to: w, drops: drops, wake: make(chan struct{}, 1), done: make(chan struct{})}
	go q.run()
	return q
}

// Write implements io.Writer. p should hold whole lines.
func (q *Queue) Write(p []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed || len(q.pending)+len(p) > queueBytes {
		q.drop(p)
		return len(p), nil
	}
	q.pending = append(q.pending, p...)
	select {
	case q.wake <- struct{}{}:
	default:
	}
	return len(p), nil
}

func (q *Queue) drop(lines []byte) {
	n := uint64(bytes.Count(lines, []byte{'\n'})) //nolint:gosec // not negative
	q.missing.Add(n)
	q.drops.count.Add(n)
	if f := q.drops.notify.Load(); f != nil {
		(*f)()
	}
}

func (q *Queue) run() {
	defer close(q.done)
	var batch []byte
	for range q.wake {
		q.mu.Lock()
		batch, q.pending = q.pending, batch[:0]
		q.mu.Unlock()
		// Call Resumed only after a successful write. Otherwise its report would be one more line that cannot be written.
		if q.writeLines(batch) && q.Resumed != nil && q.missing.Load() > 0 {
			q.Resumed(q.missing.Swap(0))
		}
		if cap(batch) > queueBytes/16 {
			batch = nil // a burst must not hold its memory forever
		}
		time.Sleep(writePause)
	}
}

// writeLines writes whole lines in small pieces, and reports whether the last write succeeded.
func (q *Queue) writeLines(lines []byte) (ok bool) {
	for len(lines) > 0 {
		end := bytes.LastIndexByte(lines[:min(len(lines), atomicWrite)], '\n') + 1
		if end == 0 { // The first line is longer than atomicWrite, so write it alone.
			line, _, _ := bytes.Cut(lines, []byte{'\n'})
			end = min(len(line)+1, len(lines))
		}
		n, err := q.to.Write(lines[:end])
		if ok = err == nil; !ok {
			q.drop(lines[n:end])
		}
		lines = lines[end:]
	}
	return ok
}

// Close waits until the queued lines are written, but no longer than patience. A blocked write cannot be canceled, so the
// queue's goroutine may outlive it. Close must be called only once.
func (q *Queue) Close(patience time.Duration) {
	q.mu.Lock()
	q.closed = true
	close(q.wake)
	q.mu.Unlock()
	select {
	case <-q.done:
	case <-time.After(patience):
	}
}
