package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// meter displays the progress of a transfer in files and bytes, once it has taken more than a second. It is safe for concurrent
// use.
type meter struct {
	*program
	mu              sync.Mutex
	line            *progress
	what            string
	began, shown    time.Time
	files, allFiles int
	bytes, allBytes int64 // allBytes is 0 if the total is unknown
}

// The delay before the first progress line, and the intervals between updates.
const (
	meterAfter    = time.Second
	meterTerminal = 200 * time.Millisecond
	meterLog      = 10 * time.Second // without a terminal, each update adds a line
)

func (p *program) newMeter(what string, files int, bytes int64) *meter {
	return &meter{program: p, line: p.newProgress(), what: what, began: p.now(), allFiles: files, allBytes: bytes}
}

// add records additional completed files and bytes.
func (m *meter) add(files int, bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.files, m.bytes = m.files+files, m.bytes+bytes
	m.show()
}

// set replaces the counters with those in p.
func (m *meter) set(p api.FileProgress) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.files, m.allFiles, m.bytes, m.allBytes = p.Files, p.AllFiles, p.Bytes, p.AllBytes
	m.show()
}

func (m *meter) show() {
	now, every := m.now(), meterLog
	if m.terminal.err {
		every = meterTerminal
	}
	if now.Sub(m.began) >= meterAfter && now.Sub(m.shown) >= every {
		m.shown = now
		m.line.show("%s", m.text(now.Sub(m.began)))
	}
}

// done ends the status line.
func (m *meter) done() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.line.done()
}

func (m *meter) text(took time.Duration) string {
	rate := float64(m.bytes) / took.Seconds()
	parts := []string{m.what + " " + bytesText(uint64(m.bytes))}
	if m.allBytes > 0 {
		parts[0] += " of " + bytesText(uint64(m.allBytes))
	}
	if m.allFiles > 1 {
		parts = append(parts, fmt.Sprintf("%d of %d files", m.files, m.allFiles))
	}
	parts = append(parts, bytesText(uint64(rate))+"/s")
	if left := m.allBytes - m.bytes; left > 0 && rate > 0 {
		parts = append(parts, formatDuration(time.Duration(float64(left)/rate)*time.Second)+" left")
	}
	return strings.Join(parts, ", ")
}

// metered is a reader that reports the bytes read to a meter.
type metered struct {
	io.Reader
	m *meter
}

// Read implements io.Reader.
func (r metered) Read(b []byte) (int, error) {
	n, err := r.Reader.Read(b)
	r.m.add(0, int64(n))
	return n, err
}

// inParallel calls do for each item, using up to workers goroutines, and stops at the first error. It waits for calls in progress
// before it returns.
func inParallel[T any](ctx context.Context, workers int, items []T, do func(context.Context, *T) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	next := make(chan *T)
	var working sync.WaitGroup
	for range min(workers, len(items)) {
		working.Go(func() {
			for item := range next {
				if err := do(ctx, item); err != nil {
					cancel(err)
				}
			}
		})
	}
	for i := range items {
		select {
		case next <- &items[i]:
			continue
		case <-ctx.Done():
		}
		break
	}
	close(next)
	working.Wait()
	return context.Cause(ctx)
}
