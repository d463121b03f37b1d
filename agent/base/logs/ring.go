package logs

import (
	"bytes"
	"sync"
)

// Bounds of a Ring.
const (
	RingLines = 2000
	ringLine  = 4 << 10 // bytes; longer lines are truncated
)

// Ring keeps the most recent log lines in memory, for diagnosing an agent whose log was not saved. It is safe for concurrent use,
// and the zero value is ready to use.
type Ring struct {
	mu    sync.Mutex
	lines [][]byte
	next  int    // index of the oldest line once the ring is full
	lost  uint64 // lines that were overwritten
}

// Write implements io.Writer. Each call must be one line, as zerolog writes them. It stores a copy and never fails.
func (r *Ring) Write(p []byte) (int, error) {
	line := bytes.TrimRight(p, "\n")
	line = line[:min(len(line), ringLine)]
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.lines) < RingLines {
		r.lines = append(r.lines, bytes.Clone(line))
		return len(p), nil
	}
	old := r.lines[r.next]
	if cap(old) > 2*len(line)+256 {
		old = nil // Release the memory of an unusually long line.
	}
	r.lines[r.next] = append(old[:0], line...)
	r.next = (r.next + 1) % RingLines
	r.lost++
	return len(p), nil
}

// Lines returns copies of the stored lines, oldest first and without line breaks, and the number of earlier lines that were
// overwritten.
func (r *Ring) Lines() (lines [][]byte, before uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := make([][]byte, 0, len(r.lines))
	for i := range r.lines {
		out = append(out, bytes.Clone(r.lines[(r.next+i)%len(r.lines)]))
	}
	return out, r.lost
}
