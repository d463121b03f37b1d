package files

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// meter displays the progress of a transfer in files and bytes, once it has taken more than a second. It is safe for concurrent
// use.
type meter struct {
	*command.Program
	mu              sync.Mutex
	line            *command.Progress
	what            string
	began, shown    time.Time
	files, allFiles int
	bytes, allBytes int64 // allBytes is 0 if the total is unknown
}

// The delay before the first progress line, and the intervals between updates.
const (
	meterAfter    = time.Second
	meterTerminal = 200 * time.Millisecond
	meterLog      = 10 * time.Second // longer, because without a terminal each update adds a line
)

func newMeter(p *command.Program, what string, files int, bytes int64) *meter {
	return &meter{Program: p, line: p.NewProgress(), what: what, began: p.Now(), allFiles: files, allBytes: bytes}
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
	now, every := m.Now(), meterLog
	if m.Terminal.Err {
		every = meterTerminal
	}
	if now.Sub(m.began) >= meterAfter && now.Sub(m.shown) >= every {
		m.shown = now
		m.line.Show("%s", m.text(now.Sub(m.began)))
	}
}

// warn prints a warning on a line of its own.
func (m *meter) warn(text string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.line.Done()
	fmt.Fprintln(m.Stderr, "warning: "+text)
}

// done ends the status line.
func (m *meter) done() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.line.Done()
}

func (m *meter) text(took time.Duration) string {
	rate := float64(m.bytes) / took.Seconds()
	parts := []string{m.what + " " + output.Bytes(uint64(m.bytes))}
	if m.allBytes > 0 {
		parts[0] += " of " + output.Bytes(uint64(m.allBytes))
	}
	if m.allFiles > 1 {
		parts = append(parts, fmt.Sprintf("%d of %d files", m.files, m.allFiles))
	}
	parts = append(parts, output.Bytes(uint64(rate))+"/s")
	if left := m.allBytes - m.bytes; left > 0 && rate > 0 {
		parts = append(parts, output.Duration(time.Duration(float64(left)/rate)*time.Second)+" left")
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

// hashFile returns the content hash of a local file.
func hashFile(c *command.Call, name string, m *meter) (string, error) {
	f, err := os.Open(name)
	if err != nil {
		return "", Unreadable(err)
	}
	defer f.Close()
	id, _, err := content.Sum(&contextReader{c.Ctx, metered{f, m}})
	return id.String(), err
}

// contextReader is a reader that fails once its context is canceled.
type contextReader struct {
	ctx context.Context
	io.Reader
}

// Read implements io.Reader.
func (r *contextReader) Read(b []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.Reader.Read(b)
}

// uploadAll uploads files in parallel, largest first.
func uploadAll(c *command.Call, p uploadPlan, files []*localFile) error {
	var all []*localFile
	var bytes int64
	for _, f := range files {
		if !f.same {
			all = append(all, f)
			bytes += f.info.Size()
		}
	}
	slices.SortStableFunc(all, func(a, b *localFile) int { return cmp.Compare(b.info.Size(), a.info.Size()) })
	m := newMeter(c.Program, "sent", len(all), bytes)
	defer m.done()
	return inParallel(c.Ctx, api.MaxTransfers, all, func(ctx context.Context, at **localFile) error {
		defer m.add(1, 0)
		f := *at
		err := sendFile(ctx, c, p, f, m)
		if err == nil || ctx.Err() != nil {
			return err
		}
		if f.busy = p.skipReason(err); f.busy != "" {
			return nil
		}
		return err
	})
}

func sendFile(ctx context.Context, c *command.Call, p uploadPlan, f *localFile, m *meter) error {
	file, err := os.Open(f.name)
	if err != nil {
		return Unreadable(err)
	}
	defer file.Close()
	if f.info, err = file.Stat(); err != nil { // the file may have changed since the directory was scanned
		return Unreadable(err)
	}
	// The check of the modification time below misses a writer that pauses, and on Windows any that has not closed the file.
	switch {
	case folder.IsLog(f.path) || folder.WritersOf(file) != folder.SomeWriters:
	case runtime.GOOS != "windows" && folder.IsDatabase(f.name): // Its journal shows whether it is complete.
	case runtime.GOOS == "windows" || p.skipsOpen:
		return command.Failed("try again when the file is closed; nothing was changed in the library", "%s: %w", f.name, errFileWritten)
	default: // Scripts often upload a temporary file before they close it.
		m.warn(output.Printable(f.name) + " is open for writing, so its copy may be incomplete")
	}
	body := &meteredFile{File: file, m: m}
	f.sent, err = c.API.Upload(ctx, p.existing.library, body, f.info.Size())
	if ctx.Err() != nil {
		return ctx.Err()
	}
	// Check the journal before the modification time. A transaction that ends after this check changes the file, which the next check
	// detects.
	if err := checkJournal(f.name); err != nil {
		return err
	}
	if now, statErr := file.Stat(); statErr == nil && !unchanged(f.info, now) {
		return command.Failed("try again when the file is no longer being written; nothing was changed in the library", "%s: %w", f.name,
			errFileChanged)
	}
	if unread := body.failed.Load(); unread != nil {
		return Unreadable(*unread)
	}
	return err
}

// meteredFile reports the bytes read from a file to a meter. It can be rewound and read again.
type meteredFile struct {
	*os.File
	m      *meter
	n      int64
	failed atomic.Pointer[error] // the read error, if any
}

// Read implements io.Reader.
func (f *meteredFile) Read(b []byte) (int, error) {
	n, err := f.File.Read(b)
	if err != nil && !errors.Is(err, io.EOF) {
		f.failed.Store(&err)
	}
	f.n += int64(n)
	f.m.add(0, int64(n))
	return n, err
}

// WriteTo overrides os.File.WriteTo, which would bypass the meter.
func (f *meteredFile) WriteTo(w io.Writer) (int64, error) { return io.Copy(w, struct{ io.Reader }{f}) }

// Seek implements io.Seeker.
func (f *meteredFile) Seek(offset int64, whence int) (int64, error) {
	f.m.add(0, -f.n)
	f.n = 0
	return f.File.Seek(offset, whence)
}
