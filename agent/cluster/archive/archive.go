// Package archive keeps the audit rows and ended task runs that no longer fit in the replicated state. Every node appends them to
// rotating files, one JSON object per line. Eviction is deterministic, so all nodes write the same rows.
package archive

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/fsm"
)

// The archive is a fixed number of files of limited size.
const (
	maxFileBytes   = 16 << 20
	keepFiles      = 8 // number of files, including the current one
	firstTailBytes = 64 << 10
	maxTailBytes   = 4 << 20 // bytes searched at the end of a file; a row is far smaller
)

// Archive writes evicted rows in the background, because the state machine must not wait for the disk.
type Archive struct {
	path string
	last uint64 // revision of the last row that was archived before the agent started

	reading sync.RWMutex // read-locked while the files are being read, which prevents their rotation
	writing sync.Mutex   // held while rows move from the queue to the file
	mu      sync.Mutex
	queue   []fsm.Evicted
	wake    chan struct{}
}

// archivedRow is one line of an archive file.
type archivedRow struct {
	Evicted    uint64          `json:"evicted"` // revision of the command that evicted the row
	Audit      *fsm.Audit      `json:"audit,omitempty"`
	Occurrence *fsm.Occurrence `json:"occurrence,omitempty"`
}

// Open opens or creates the archive in a data directory. It keeps no file open, so there is nothing to close.
func Open(dataDir string) (*Archive, error) {
	dir := filepath.Join(dataDir, datadir.Archive)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("open archive: %w", err)
	}
	a := &Archive{path: filepath.Join(dir, "evicted.jsonl"), wake: make(chan struct{}, 1)}
	var err error
	if a.last, err = repair(a.path); err == nil && a.last == 0 {
		// The current file is empty right after a rotation, so the last row is then in the previous file.
		a.last, err = repair(a.rotated(1))
	}
	if err != nil {
		return nil, fmt.Errorf("open archive: %w", err)
	}
	return a, nil
}

// repair truncates an incomplete last line, so that the next row starts on a line of its own. It returns the revision of the
// last complete row, which prevents duplicates when Raft replays its log after a restart. It reads at most maxTailBytes bytes
// from the end of the file, and returns 0 if they contain no row.
func repair(path string) (uint64, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return 0, err
	}
	last, torn, err := lastArchived(f, st.Size())
	if err == nil && torn >= 0 {
		err = f.Truncate(torn)
	}
	return last, err
}

// lastArchived returns the revision of a file's last row and the offset of its incomplete last line, or -1 if there is no such
// line. It reads increasingly large parts of the file's end until it finds a row.
func lastArchived(f io.ReaderAt, size int64) (last uint64, torn int64, err error) {
	for n := int64(firstTailBytes); ; n *= 4 {
		n = min(n, size, maxTailBytes)
		b := make([]byte, n)
		if _, err := f.ReadAt(b, size-n); err != nil && !errors.Is(err, io.EOF) {
			return 0, -1, err
		}
		last, whole, found := lastRow(b, n == size)
		if !found && n < min(size, maxTailBytes) {
			continue
		}
		torn = size - n + int64(whole)
		if torn == size || whole == 0 && n < size { // A line of over 4 MiB was not written by the archive, so it is not truncated.
			torn = -1
		}
		return last, torn, nil
	}
}

// lastRow returns the revision of the last row in b, the tail of a file, and the offset after b's last newline. Unless fromStart is
// true, the first line of b may be incomplete and is ignored.
func lastRow(b []byte, fromStart bool) (last uint64, whole int, found bool) {
	whole = bytes.LastIndexByte(b, '\n') + 1
	for rest := b[:whole]; len(rest) > 0; {
		at := bytes.LastIndexByte(rest[:len(rest)-1], '\n') + 1
		if at == 0 && !fromStart {
			return 0, whole, false
		}
		var l archivedRow
		if json.Unmarshal(rest[at:], &l) == nil && l.Evicted > 0 {
			return l.Evicted, whole, true
		}
		rest = rest[:at]
	}
	return 0, whole, false
}

// Add queues rows. It does not block.
func (a *Archive) Add(rows []fsm.Evicted) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, r := range rows {
		// Raft replays its log after a restart and evicts the same rows again, so skip the rows that are archived already.
		if r.Revision > a.last {
			a.queue = append(a.queue, r)
		}
	}
	select {
	case a.wake <- struct{}{}:
	default:
	}
}

// Run writes queued rows until ctx ends, and then writes the remaining ones.
func (a *Archive) Run(ctx context.Context) error {
	for {
		var ended bool
		select {
		case <-a.wake:
		case <-ctx.Done():
			ended = true
		}
		if err := a.flush(); err != nil {
			return fmt.Errorf("archive: %w", err)
		}
		if ended {
			return nil
		}
	}
}

func (a *Archive) flush() error {
	a.writing.Lock()
	defer a.writing.Unlock()
	a.mu.Lock()
	rows := a.queue
	a.queue = nil
	a.mu.Unlock()
	if len(rows) == 0 {
		return nil
	}
	return a.write(rows)
}

func (a *Archive) write(rows []fsm.Evicted) error {
	// Rotation waits for a later write while the files are being read, because some systems cannot rename open files.
	if st, err := os.Stat(a.path); err == nil && st.Size() >= maxFileBytes && a.reading.TryLock() {
		err := a.rotate()
		a.reading.Unlock()
		if err != nil {
			return err
		}
	}
	f, err := os.OpenFile(a.path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	w := bufio.NewWriter(f)
	enc := json.NewEncoder(w)
	for _, r := range rows {
		if err := enc.Encode(archivedRow{Evicted: r.Revision, Audit: r.Audit, Occurrence: r.Occurrence}); err != nil {
			return errors.Join(err, f.Close())
		}
	}
	return errors.Join(w.Flush(), f.Close())
}

func (a *Archive) rotate() error {
	for i := keepFiles - 1; i > 1; i-- {
		if err := durable.Move(a.rotated(i-1), a.rotated(i)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return durable.Move(a.path, a.rotated(1))
}

func (a *Archive) rotated(i int) string { return fmt.Sprintf("%s.%d", a.path, i) }

// Audit calls each for the archived audit rows with from <= revision < below, oldest first. It may be called at any time, and
// includes rows that are queued but not yet written.
func (a *Archive) Audit(from, below uint64, each func(*fsm.Audit) error) error {
	a.reading.RLock()
	defer a.reading.RUnlock()
	queued := a.queued()
	emit := func(row *fsm.Audit) error {
		if row == nil || row.Revision < from || row.Revision >= below {
			return nil
		}
		from = row.Revision + 1
		return each(row)
	}
	for i := keepFiles - 1; i >= 0; i-- {
		path := a.path
		if i > 0 {
			path = a.rotated(i)
		}
		if err := auditIn(path, emit); err != nil {
			return err
		}
	}
	// A queued row may have reached the file in the meantime. emit recognizes it by its revision and does not repeat it.
	for _, r := range queued {
		if err := emit(r.Audit); err != nil {
			return err
		}
	}
	return nil
}

// queued returns the rows that have not been written yet.
func (a *Archive) queued() []fsm.Evicted {
	a.writing.Lock()
	defer a.writing.Unlock()
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.queue)
}

// auditIn passes the audit rows of one file to a callback. Like lastRow, it skips malformed lines.
func auditIn(path string, emit func(*fsm.Audit) error) error {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read archive: %w", err)
	}
	defer f.Close()
	lines := bufio.NewScanner(f)
	lines.Buffer(nil, maxTailBytes)
	for lines.Scan() {
		var l struct {
			Audit *fsm.Audit `json:"audit"`
		}
		if json.Unmarshal(lines.Bytes(), &l) != nil {
			continue
		}
		if err := emit(l.Audit); err != nil {
			return err
		}
	}
	if err := lines.Err(); err != nil {
		return fmt.Errorf("read archive: %w", err)
	}
	return nil
}
