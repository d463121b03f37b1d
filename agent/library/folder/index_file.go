package folder

import (
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// indexFile is the bbolt database behind an index. It lies in a folder that other programs write to, so it may be damaged at any time.
type indexFile struct {
	db     *bbolt.DB
	file   *os.File    // opened for db
	broken atomic.Bool // the index must be rebuilt

	// mu allows one transaction at a time. bbolt can panic while it holds its locks, and a concurrent transaction would then wait forever.
	mu        sync.Mutex
	committed int  // ID of the last transaction that this process committed, or 0
	wedged    bool // a panic may have left bbolt's locks held
}

var errIndexDamaged = errors.New(indexDB + " is damaged and will be rebuilt")

func (x *indexFile) open(root *os.Root) error {
	err := x.guard(func() (err error) {
		// NoFreelistSync stays off. With it, bbolt would rebuild the free list in a goroutine of its own, where a panic on a
		// damaged page cannot be recovered.
		x.db, err = bbolt.Open(indexDB, 0o600, &bbolt.Options{
			Timeout: time.Second, FreelistType: bbolt.FreelistMapType,
			OpenFile: func(_ string, flag int, mode os.FileMode) (_ *os.File, err error) {
				x.file, err = root.OpenFile(indexDB, flag, mode)
				return x.file, err
			},
		})
		return err
	})
	if errors.Is(err, bolterrors.ErrTimeout) {
		return ErrInUse
	}
	if err != nil {
		return fmt.Errorf("open %s: %w", indexDB, err)
	}
	return nil
}

// transact passes do to run, which is db.View or db.Update. do must not start another transaction.
func (x *indexFile) transact(run func(func(*bbolt.Tx) error) error, do func(*bbolt.Tx) error) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.broken.Load() {
		return errIndexDamaged
	}
	var begun *bbolt.Tx
	err := x.guard(func() error {
		return run(func(t *bbolt.Tx) error {
			begun = t
			id, want := t.ID(), x.committed
			if t.Writable() {
				want++
				t.OnCommit(func() { x.committed = id })
			}
			if x.committed != 0 && id != want { // Another program has overwritten the file, so bbolt's free list no longer fits it.
				return errIndexDamaged
			}
			return do(t)
		})
	})
	// After a panic, bbolt still holds its locks unless the transaction has ended, in which case it has no DB.
	x.wedged = x.broken.Load() && (begun == nil || begun.DB() != nil)
	return err
}

// guard runs do and turns bbolt's panics into errors. bbolt panics on damaged pages and on disk errors in the mapped file, and
// neither should take down the whole agent. After a panic or errIndexDamaged, the index is broken.
func (x *indexFile) guard(do func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %v", errIndexDamaged, p)
		}
		if errors.Is(err, errIndexDamaged) {
			x.broken.Store(true)
		}
	}()
	return do()
}

// Close closes the database. If bbolt's locks are stuck, the file stays mapped until the process ends.
func (x *indexFile) Close() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.wedged {
		return x.file.Close()
	}
	return x.guard(x.db.Close)
}
