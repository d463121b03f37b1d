package disk

import (
	"errors"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// LimitedSnapshots is a snapshot store that limits disk and network usage. All snapshot writes (taken locally or received) and
// reads (sent to others) share one token bucket. Restores are not limited, because the node is unusable until they finish; see
// Unlimit.
type LimitedSnapshots struct {
	raft.SnapshotStore
	bucket *tokenBucket
}

// LimitSnapshots limits store to rate() bytes per second. rate is called for each chunk and every rateEvery while waiting, so
// changes take effect immediately. Once done is closed, reads and writes fail.
func LimitSnapshots(store raft.SnapshotStore, done <-chan struct{}, rate func() int64) *LimitedSnapshots {
	return &LimitedSnapshots{store, &tokenBucket{rate: rate, done: done, at: time.Now()}}
}

// Create implements raft.SnapshotStore.
func (l *LimitedSnapshots) Create(
	version raft.SnapshotVersion, index, term uint64, c raft.Configuration, ci uint64, t raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := l.SnapshotStore.Create(version, index, term, c, ci, t)
	if err != nil {
		return nil, err
	}
	return &limitedSink{SnapshotSink: sink, bucket: l.bucket, store: l.SnapshotStore, index: index}, nil
}

// Open implements raft.SnapshotStore.
func (l *LimitedSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, r, err := l.SnapshotStore.Open(id)
	if err != nil {
		return nil, nil, err
	}
	return meta, &limitedReader{r, l.bucket}, nil
}

// Rate returns the current limit in bytes per second.
func (l *LimitedSnapshots) Rate() int64 { return l.bucket.rate() }

// Unlimit removes the rate limit from the reader that Raft passes to FSM.Restore. It cannot be done in Open, because Raft opens
// snapshots in the same way for restoring and for sending. Raft wraps the reader to count bytes, so Unlimit unwraps it first.
func Unlimit(r io.ReadCloser) {
	for {
		if slow, ok := r.(*limitedReader); ok {
			slow.bucket = nil
			return
		}
		w, ok := r.(raft.ReadCloserWrapper)
		if !ok {
			return
		}
		r = w.WrappedReadCloser()
	}
}

const (
	maxPiece  = 64 << 10               // the largest chunk that is read or written at once
	rateEvery = 100 * time.Millisecond // how often a waiting chunk checks whether the rate has changed
)

// ErrClosed is returned by snapshot reads and writes when the store is closing.
var ErrClosed = errors.New("the store is closing")

// ErrOvertaken means that a snapshot is no longer needed, because a newer one exists.
var ErrOvertaken = errors.New("a newer snapshot was stored in the meantime")

type limitedSink struct {
	raft.SnapshotSink
	bucket *tokenBucket
	store  raft.SnapshotStore
	index  uint64
}

// Close implements raft.SnapshotSink. It discards the snapshot if a newer one from the leader was installed while it was being
// written. Raft would otherwise treat the older index as the end of its data, and vote accordingly.
func (s *limitedSink) Close() error {
	list, err := s.store.List()
	if err == nil && len(list) > 0 && list[0].Index > s.index {
		err = ErrOvertaken
	}
	if err != nil {
		return errors.Join(err, s.SnapshotSink.Cancel())
	}
	return s.SnapshotSink.Close()
}

func (s *limitedSink) Write(b []byte) (int, error) {
	n := 0
	for len(b) > n {
		piece := b[n:min(len(b), n+maxPiece)]
		if err := s.bucket.spend(len(piece)); err != nil {
			return n, err
		}
		m, err := s.SnapshotSink.Write(piece)
		if n += m; err != nil {
			return n, err
		}
	}
	return n, nil
}

type limitedReader struct {
	io.ReadCloser
	bucket *tokenBucket // nil if unlimited
}

func (r *limitedReader) Read(b []byte) (int, error) {
	if r.bucket == nil {
		return r.ReadCloser.Read(b)
	}
	n, err := r.ReadCloser.Read(b[:min(len(b), maxPiece)])
	if n > 0 {
		if full := r.bucket.spend(n); full != nil {
			return 0, full
		}
	}
	return n, err
}

// tokenBucket limits a byte rate by tracking the bytes taken in advance as debt. While idle, it builds up credit for at most a
// tenth of a second. It is safe for concurrent use.
type tokenBucket struct {
	rate func() int64 // bytes per second
	done <-chan struct{}

	mu   sync.Mutex
	debt int64
	at   time.Time // when debt was last reduced
}

// spend blocks until n more bytes may pass. It fails if the store closes.
func (b *tokenBucket) spend(n int) error {
	for wait := b.addDebt(n); wait > 0; wait = b.addDebt(0) {
		t := time.NewTimer(min(wait, rateEvery))
		select {
		case <-t.C:
		case <-b.done:
			t.Stop()
			return ErrClosed
		}
	}
	return nil
}

// addDebt adds n bytes to the debt and returns how long it will take to pay the debt off.
func (b *tokenBucket) addDebt(n int) time.Duration {
	rate := float64(max(b.rate(), 1))
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	paid := now.Sub(b.at).Seconds() * rate
	b.at = now
	b.debt = int64(max(float64(b.debt)-paid, -rate/10)) + int64(n)
	return time.Duration(float64(b.debt) / rate * float64(time.Second))
}
