package upstream

import (
	"bytes"
	"net/http"
	"time"
)

const (
	endGrace     = 10 * time.Second // how long an open-ended response may continue after Pool.End has first picked it
	downloadRate = 8 << 10          // bytes a second; an open-ended response with a higher average is a download
)

// End aborts the exchanges in progress for which pick returns true. They fail with ErrEnded, or their responses are truncated. pick
// receives the exchange's session and whether its response is a stream (see EventStream). It is called with a lock held.
//
// An open-ended response (see OpenEnded) also counts as a stream, but it may be about to finish. It is aborted only once endGrace
// has passed since it was first picked and it is slower than downloadRate, so call End repeatedly.
func (p *Pool) End(pick func(session uint64, stream bool) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.live {
		s, stream := c.session.Load(), c.stream.Load()
		if (s != 0 || stream) && pick(s, stream) || c.downloadUntil.Load() != 0 && pick(s, true) && c.graceIsOver(p.cfg.Now()) {
			c.ended.Store(true)
			if tc := tcpBelow(c.nc); tc != nil {
				_ = tc.Close() // Bypass TLS, whose shutdown can block.
			} else {
				_ = c.nc.Close()
			}
		}
	}
}

// graceIsOver starts the grace period of an open-ended response, and reports whether it has passed. The pool's lock is held.
func (c *conn) graceIsOver(now time.Time) bool {
	if c.endBy.IsZero() {
		c.endBy = now.Add(endGrace)
	}
	return !now.Before(c.endBy) && now.UnixNano() >= c.downloadUntil.Load()
}

// markOpenEnded notes that the response which begins now may never end.
func (c *conn) markOpenEnded() { c.downloadUntil.Store(c.pool.cfg.Now().UnixNano()) }

// received counts bytes of a response's body.
func (c *conn) received(n int) {
	if c.downloadUntil.Load() != 0 {
		c.downloadUntil.Add(int64(n) * int64(time.Second/downloadRate))
	}
}

// unused clears the per-exchange state that Pool.End reads. The caller holds the pool's lock.
func (c *conn) unused() {
	c.session.Store(0)
	c.stream.Store(false)
	c.downloadUntil.Store(0)
	c.endBy = time.Time{}
}

// OpenEnded reports whether a response without a length may never end, like a log that is followed or a gRPC subscription.
// Downloads end by themselves, and so do responses to other methods, such as those of language models.
func OpenEnded(method, contentType []byte, hasDisposition bool) bool {
	return string(method) == http.MethodGet && !hasDisposition || bytes.HasPrefix(contentType, []byte("application/grpc"))
}

// EventStream reports whether a response is an endless stream that browsers reopen automatically: server-sent events, or a
// continuously replaced image. Only GET qualifies, because a stream in response to a POST, such as a language model's output, ends
// on its own.
func EventStream(method, contentType []byte) bool {
	if string(method) != http.MethodGet {
		return false
	}
	for i, c := range contentType {
		if c == ';' || c == ' ' {
			contentType = contentType[:i]
			break
		}
	}
	return bytes.EqualFold(contentType, []byte("text/event-stream")) || bytes.EqualFold(contentType, []byte("multipart/x-mixed-replace"))
}
