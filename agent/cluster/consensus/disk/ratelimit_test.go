package disk

import (
	"bytes"
	"errors"
	"io"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/testkit"
)

const mib = 1 << 20

// slowStore is an in-memory snapshot store with an adjustable rate limit.
type slowStore struct {
	*LimitedSnapshots
	rate atomic.Int64
	done chan struct{}
}

func newSlowStore(rate int64) *slowStore {
	s := &slowStore{done: make(chan struct{})}
	s.rate.Store(rate)
	s.LimitedSnapshots = LimitSnapshots(raft.NewInmemSnapshotStore(), s.done, s.rate.Load)
	return s
}

// write makes a snapshot of n bytes and returns how long that took.
func (s *slowStore) write(t *testing.T, n int) time.Duration {
	t.Helper()
	began := time.Now()
	sink, err := s.Create(1, 1, 1, raft.Configuration{}, 1, nil)
	testkit.OK(t, err)
	if m, err := sink.Write(bytes.Repeat([]byte("x"), n)); m != n || err != nil {
		t.Fatalf("Write wrote %d of %d bytes with error %v, want all", m, n, err)
	}
	testkit.OK(t, sink.Close())
	return time.Since(began)
}

func (s *slowStore) open(t *testing.T) io.ReadCloser {
	t.Helper()
	list, err := s.List()
	if err != nil || len(list) == 0 {
		t.Fatalf("List() = %v, %v, want a snapshot", list, err)
	}
	_, r, err := s.Open(list[0].ID)
	testkit.OK(t, err)
	return r
}

func read(t *testing.T, r io.Reader, want int) time.Duration {
	t.Helper()
	began := time.Now()
	if n, err := io.Copy(io.Discard, r); n != int64(want) || err != nil {
		t.Fatalf("read %d of %d bytes with error %v, want all", n, want, err)
	}
	return time.Since(began)
}

// about compares two durations, allowing for the tenth of a second of credit that the bucket may hold.
func about(got, want time.Duration) bool {
	return got >= want-150*time.Millisecond && got <= want+50*time.Millisecond
}

func TestSnapshotReadsAndWritesShareRateLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSlowStore(2 * mib)
		if took := s.write(t, 8*mib); !about(took, 4*time.Second) {
			t.Errorf("8 MiB at 2 MiB/s written in %v, want 4s", took)
		}
		if took := read(t, s.open(t), 8*mib); !about(took, 4*time.Second) {
			t.Errorf("8 MiB at 2 MiB/s sent in %v, want 4s", took)
		}
		time.Sleep(time.Hour) // a long idle time earns no extra credit
		began := time.Now()
		var both sync.WaitGroup
		both.Go(func() { read(t, s.open(t), 8*mib) })
		both.Go(func() { read(t, s.open(t), 8*mib) })
		both.Wait()
		if took := time.Since(began); !about(took, 8*time.Second) {
			t.Errorf("two concurrent reads of 8 MiB at 2 MiB/s took %v, want 8s", took)
		}
	})
}

// TestChangedSnapshotRateLimitAppliesAtOnce changes the rate while a 64 KiB chunk is waiting.
func TestChangedSnapshotRateLimitAppliesAtOnce(t *testing.T) {
	for _, c := range []struct {
		name   string
		before int64
		change time.Duration
		after  int64
		bytes  int
		want   time.Duration
	}{
		{"faster", 64 << 10, 10*time.Second + 500*time.Millisecond, 8 * mib, 16*mib + 672<<10, 12500 * time.Millisecond},
		{"slower", 8 * mib, 2*time.Second + 4*time.Millisecond, 64 << 10, 16*mib + 640<<10, 12 * time.Second},
		{"nearly none to fast", 1 << 10, 10 * time.Second, mib, 10<<10 + mib, 11 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSlowStore(c.before)
				time.AfterFunc(c.change, func() { s.rate.Store(c.after) })
				if took := s.write(t, c.bytes); !about(took, c.want) {
					t.Errorf("the write took %v, want %v", took, c.want)
				}
			})
		})
	}
}

func TestClosingStoreAbortsRateLimitedSnapshots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSlowStore(mib)
		s.write(t, mib)
		r := s.open(t)
		sink, err := s.Create(1, 2, 1, raft.Configuration{}, 1, nil)
		testkit.OK(t, err)
		s.rate.Store(1)
		began := time.Now()
		time.AfterFunc(time.Second, func() { close(s.done) })
		if _, err := sink.Write(make([]byte, mib)); !errors.Is(err, ErrClosed) {
			t.Errorf("Write = %v, want ErrClosed", err)
		}
		if _, err := io.Copy(io.Discard, r); !errors.Is(err, ErrClosed) {
			t.Errorf("Read = %v, want ErrClosed", err)
		}
		if took := time.Since(began); took != time.Second {
			t.Errorf("Write and Read ended after %v, want 1s", took)
		}
	})
}

// restored is an FSM whose Restore optionally calls Unlimit, as the real one does.
type restored struct {
	raft.MockFSM
	unlimit bool
	read    int64
}

func (f *restored) Restore(r io.ReadCloser) (err error) {
	defer r.Close()
	if f.unlimit {
		Unlimit(r)
	}
	f.read, err = io.Copy(io.Discard, r)
	return err
}

// TestSnapshotRestoreIsNotRateLimited starts Raft from a snapshot, as after a restart, and checks that Unlimit can unwrap the reader
// that Raft passes to Restore.
func TestSnapshotRestoreIsNotRateLimited(t *testing.T) {
	for _, free := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			s := newSlowStore(100 * mib)
			s.write(t, 8*mib)
			s.rate.Store(mib)
			_, trans := raft.NewInmemTransport("")
			rc := raft.DefaultConfig()
			rc.LocalID, rc.LogOutput = "a", io.Discard
			logs := raft.NewInmemStore()
			testkit.OK(t, logs.SetUint64([]byte("CurrentTerm"), 1))
			f := &restored{unlimit: free}
			began := time.Now()
			r, err := raft.NewRaft(rc, f, logs, logs, s, trans)
			testkit.OK(t, err)
			took := time.Since(began)
			if f.read != 8*mib || free && took > 0 || !free && took < 7*time.Second {
				t.Errorf("unlimited = %v: Restore read %d bytes in %v, want 8 MiB, at once if unlimited and in at least 7s if not",
					free, f.read, took)
			}
			if err := r.Shutdown().Error(); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestSnapshotOvertakenByNewerOneIsDiscarded finishes a newer snapshot before an older one, as happens when a follower receives the
// leader's snapshot while writing its own.
func TestSnapshotOvertakenByNewerOneIsDiscarded(t *testing.T) {
	files, err := raft.NewFileSnapshotStoreWithLogger(t.TempDir(), 2, nil)
	testkit.OK(t, err)
	s := LimitSnapshots(files, nil, func() int64 { return 1 << 30 })
	_, mem := raft.NewInmemTransport("")
	create := func(index uint64) raft.SnapshotSink {
		t.Helper()
		sink, err := s.Create(1, index, 1, raft.Configuration{}, 1, mem)
		testkit.OK(t, err)
		_, err = io.WriteString(sink, "state")
		testkit.OK(t, err)
		return sink
	}
	own, installed := create(10), create(20)
	testkit.OK(t, installed.Close())
	if err := own.Close(); !errors.Is(err, ErrOvertaken) {
		t.Errorf("Close of the older snapshot = %v, want ErrOvertaken", err)
	}
	list, err := s.List()
	if err != nil || len(list) != 1 || list[0].Index != 20 {
		t.Errorf("List() = %v, %v, want only the snapshot of entry 20", list, err)
	}
	for made := time.Now().UnixMilli(); time.Now().UnixMilli() == made; { // snapshot names contain the time in milliseconds
		runtime.Gosched()
	}
	if err := create(20).Close(); err != nil {
		t.Errorf("Close of a second snapshot of entry 20 = %v, want success", err)
	}
}
