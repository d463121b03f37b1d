package disk

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"
)

func TestDiskErrorEndsTheProcess(t *testing.T) {
	bad := errors.New("bad disk")
	var fatal error
	w := &Log{stores: &Stores{}, LogStore: failing{bad}, log: zerolog.Nop(), fatal: func(err error) { fatal = err }}
	if err := w.StoreLogs(nil); !errors.Is(err, bad) || !errors.Is(fatal, bad) {
		t.Fatalf("StoreLogs = %v, fatal error = %v, want the disk's error for both", err, fatal)
	}
	if !w.IsMonotonic() {
		t.Fatal("IsMonotonic() = false, want true like the wrapped store")
	}
}

func TestHangingDiskEndsTheProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var fatal atomic.Bool
		w := &Log{stores: &Stores{}, LogStore: hanging{diskHung + time.Minute}, log: zerolog.Nop(), fatal: func(error) { fatal.Store(true) }}
		go func() { _ = w.StoreLogs(nil) }()
		time.Sleep(diskHung - time.Second)
		if fatal.Load() {
			t.Fatal("fatal was called before diskHung had passed, want no call yet")
		}
		time.Sleep(2 * time.Second)
		if !fatal.Load() {
			t.Fatal("fatal was not called after diskHung, want a call")
		}
		time.Sleep(time.Minute)
	})
}

func TestFailedTermOrVoteWriteIsFatal(t *testing.T) {
	bad := errors.New("bad disk")
	for _, c := range []struct {
		name  string
		write func(*stable) error
	}{
		{"the vote", func(s *stable) error { return s.Set(keyVoteCand, []byte("n")) }},
		{"the term", func(s *stable) error { return s.SetUint64(keyTerm, 2) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			var fatal error
			s := &stable{StableStore: failingStable{bad}, fatal: func(err error) { fatal = err }}
			if err := c.write(s); !errors.Is(err, bad) || !errors.Is(fatal, bad) {
				t.Errorf("the write = %v, fatal error = %v, want the disk's error for both", err, fatal)
			}
		})
	}
}

type failingStable struct{ err error }

func (f failingStable) Set(_, _ []byte) error            { return f.err }
func (f failingStable) Get([]byte) ([]byte, error)       { return nil, f.err }
func (f failingStable) SetUint64([]byte, uint64) error   { return f.err }
func (f failingStable) GetUint64([]byte) (uint64, error) { return 0, f.err }

type failing struct{ err error }

func (f failing) FirstIndex() (uint64, error)      { return 0, nil }
func (f failing) LastIndex() (uint64, error)       { return 0, nil }
func (f failing) GetLog(uint64, *raft.Log) error   { return f.err }
func (f failing) StoreLog(*raft.Log) error         { return f.err }
func (f failing) StoreLogs([]*raft.Log) error      { return f.err }
func (f failing) DeleteRange(uint64, uint64) error { return f.err }
func (f failing) IsMonotonic() bool                { return true }

type hanging struct{ d time.Duration }

func (h hanging) FirstIndex() (uint64, error)      { return 0, nil }
func (h hanging) LastIndex() (uint64, error)       { return 0, nil }
func (h hanging) GetLog(uint64, *raft.Log) error   { return nil }
func (h hanging) StoreLog(*raft.Log) error         { return nil }
func (h hanging) StoreLogs([]*raft.Log) error      { time.Sleep(h.d); return nil }
func (h hanging) DeleteRange(uint64, uint64) error { return nil }
