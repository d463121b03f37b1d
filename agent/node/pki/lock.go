package pki

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/node/datadir"
)

// LockedError means that another agent uses the data directory.
type LockedError struct {
	Path string
	PID  int // the process that holds the lock; 0 if unknown
}

func (e *LockedError) Error() string {
	who := "another process"
	if e.PID > 0 {
		who = fmt.Sprintf("process %d", e.PID)
	}
	return fmt.Sprintf("%s is held by %s: only one agent can use a data directory: stop that one, or choose another directory", e.Path, who)
}

// errLockHeld is what tryLock returns when another process holds the lock.
var errLockHeld = errors.New("held by another process")

// Lock is an exclusive lock on a data directory. The operating system releases it when the process
// ends, however it ends.
type Lock struct{ f *os.File }

// Lock takes the directory's lock, or returns a LockedError at once. The LOCK file remains: if it were
// removed, two processes could lock two files of the same name.
func (d *Dir) Lock() (*Lock, error) {
	path := d.file(datadir.Lock)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("lock data directory: %w", err)
	}
	if err := tryLock(f); err != nil {
		pid := readPID(f)
		_ = f.Close()
		if errors.Is(err, errLockHeld) {
			return nil, fmt.Errorf("lock data directory: %w", &LockedError{path, pid})
		}
		return nil, fmt.Errorf("lock data directory: %s: %w", path, err)
	}
	l := &Lock{f}
	if err := l.writePID(os.Getpid()); err != nil {
		_ = l.Close()
		return nil, fmt.Errorf("lock data directory: %w", err)
	}
	return l, nil
}

// Close releases the lock.
func (l *Lock) Close() error {
	// Closing the file releases the lock; first remove our PID.
	if err := errors.Join(l.f.Truncate(0), l.f.Close()); err != nil {
		return fmt.Errorf("unlock data directory: %w", err)
	}
	return nil
}

func (l *Lock) writePID(pid int) error {
	if err := l.f.Truncate(0); err != nil {
		return err
	}
	_, err := l.f.WriteAt([]byte(strconv.Itoa(pid)+"\n"), 0)
	return err
}

func readPID(f *os.File) int {
	b, err := io.ReadAll(io.NewSectionReader(f, 0, 32))
	if err != nil {
		return 0
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		return 0
	}
	return pid
}
