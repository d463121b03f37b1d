package door

import (
	"context"
	"time"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/upstream"
)

// roundTrip sends a request to the engine and measures the wait for its response. b is the request's body, or nil.
func roundTrip(ctx context.Context, e *session.LocalEngine, q *upstream.Request, b *body, now func() time.Time) (*upstream.Response, error) {
	if b == nil || !b.unread() {
		e.Work.Begin(now().UnixNano())
		defer func() { e.Work.End(now().UnixNano()) }()
		return e.Pool.RoundTrip(ctx, q)
	}
	resp, err := e.Pool.RoundTrip(ctx, q)
	if sent := b.endedAt.Load(); sent != 0 {
		e.Work.Waited(sent, now().UnixNano())
	}
	return resp, err
}
