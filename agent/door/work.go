package door

import (
	"context"
	"time"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/wire/upstream"
)

// workMeter measures the work of one engine, in Unix nanoseconds. A request is work from when it has been sent until its response
// begins: the time that uploads, downloads and streams take depends on the user, not on the engine.
type workMeter struct{ placement.Meter }

// Replied implements tunnel.Observer. A late message from the engine is not taken for a reply, because some messages, such as
// heartbeats, get no reply at all.
func (w *workMeter) Replied(previous, asked, now int64) {
	w.Resumed(time.Duration(asked - previous))
	if now-asked <= int64(placement.LongestWait) {
		w.Waited(asked, now)
	}
}

// roundTrip sends a request to the engine and measures the wait for its response. b is the request's body, or nil.
func (e *ownedEngine) roundTrip(ctx context.Context, q *upstream.Request, b *body, now func() time.Time) (*upstream.Response, error) {
	if b == nil || !b.unread() {
		e.work.Begin(now().UnixNano())
		defer func() { e.work.End(now().UnixNano()) }()
		return e.pool.RoundTrip(ctx, q)
	}
	resp, err := e.pool.RoundTrip(ctx, q)
	if sent := b.endedAt.Load(); sent != 0 {
		e.work.Waited(sent, now().UnixNano())
	}
	return resp, err
}
