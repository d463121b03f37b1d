package output

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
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
