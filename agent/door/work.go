package door

import (
	"context"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/door/upstream"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// longestReply is how soon after a user's WebSocket message a message from the engine counts as the reply. A WebSocket has no
// requests, and some messages, such as heartbeats, get no reply at all.
const longestReply = 5 * time.Second

// workMeter measures the work of one engine. A request is work from when it has been sent until its response begins: the time
// that uploads, downloads and streams take depends on the user, not on the engine.
//
// Times are Unix nanoseconds. The zero value is ready to use, and it is safe for concurrent use.
type workMeter struct {
	mu    sync.Mutex
	meter placement.Meter
}

func (w *workMeter) begin(now int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.meter.Begin(now)
}

func (w *workMeter) end(now int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.meter.End(now)
}

func (w *workMeter) waited(since, now int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.meter.Waited(since, now)
}

func (w *workMeter) resumed(pause time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.meter.Resumed(pause)
}

func (w *workMeter) opened() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.meter.Opened()
}

func (w *workMeter) read(now int64) peer.Work {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.meter.Read(now)
}

// Replied implements tunnel.Observer.
func (w *workMeter) Replied(previous, asked, now int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.meter.Resumed(time.Duration(asked - previous))
	if now-asked <= int64(longestReply) {
		w.meter.Waited(asked, now)
	}
}

// roundTrip sends a request to the engine and measures the wait for its response. b is the request's body, or nil.
func (e *ownedEngine) roundTrip(ctx context.Context, q *upstream.Request, b *body, now func() time.Time) (*upstream.Response, error) {
	if b == nil || !b.unread() {
		e.work.begin(now().UnixNano())
		defer func() { e.work.end(now().UnixNano()) }()
		return e.pool.RoundTrip(ctx, q)
	}
	resp, err := e.pool.RoundTrip(ctx, q)
	if sent := b.endedAt.Load(); sent != 0 {
		e.work.waited(sent, now().UnixNano())
	}
	return resp, err
}
