package door

import (
	"errors"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/door/internal/leaky"
	"github.com/ushercluster/usher/agent/door/page"
)

// Limits on concurrent HTTP/2 requests beyond the first of each connection, which the connection limits cover. The others also use
// memory and engine connections: a client that requests a lot and reads nothing (CVE-2019-9517) can hold a hundred of them with one
// connection.
const (
	maxExtraStreams        = 4096
	maxExtraStreamsPerAddr = maxExtraStreams / 4 // so that one address cannot starve the others
)

// The burst and rate at which a connection may reset requests (CVE-2023-44487). Browsers reset requests when the user navigates
// away. Each reset costs a connection to the engine.
const (
	resetsAtOnce    = 200
	resetsPerSecond = 20
)

// A connection with more than resetsFree recent resets is slowed down before it is closed. Its requests are delayed by waitPerReset
// for each further reset, so those that are reset in the meantime cost nothing. Resets are also counted per address, because a
// closed connection is soon replaced. Many users may share an address, so its limit is higher, and its delay ends a few seconds
// after the resets stop. Trusted proxies are not counted by address.
const (
	resetsFree          = 20
	waitPerReset        = 10 * time.Millisecond
	resetsFreeOfAddr    = 100
	resetsPerSecondAddr = 100
	resetsKept          = resetsFreeOfAddr + int(longestWait/waitPerReset)
	longestWait         = 2 * time.Second
)

// streams is the state of an HTTP/2 connection for the stream limits.
type streams struct {
	addr   netip.Addr   // the key for per-address limits
	work   atomic.Int32 // requests in progress
	resets leaky.Bucket
}

// streamLimits returns the current limits: at most a quarter of the descriptors, because each stream may need an engine connection,
// and a quarter of that per address. If all connections that connectionLimits allows are active too, the descriptors run out and
// dials to engines fail briefly.
func (d *Door) streamLimits() limits {
	l := limits{maxExtraStreams, maxExtraStreamsPerAddr}
	if n := d.cfg.Descriptors; n > 0 {
		l.all = min(l.all, max((n-otherDescriptors)/4, 1))
		l.perAddr = max(l.all/4, 1)
	}
	return l
}

// admitStream counts an HTTP/2 request, or returns the error page if a limit is reached. The caller must call leave when the
// request ends.
func (d *Door) admitStream(c *clientConn) (leave func(), pr *page.Problem) {
	s := &c.streams
	if s.work.Add(1) == 1 {
		return func() { s.work.Add(-1) }, nil
	}
	if err := d.streams.enter(s.addr, d.streamLimits()); err != nil {
		s.work.Add(-1)
		if errors.Is(err, errTooManyOfAddress) {
			return nil, page.TooManyFromAddress
		}
		return nil, page.TooManyRequests
	}
	return func() { s.work.Add(-1); d.streams.leave(s.addr) }, nil
}

// delayAfterResets returns how long to delay the next request because of recent resets by its connection or address.
func (d *Door) delayAfterResets(c *clientConn) time.Duration {
	now := d.cfg.Now()
	return max(
		resetWait(c.streams.resets.Add(now, 0, resetsPerSecond), resetsFree),
		resetWait(d.resets.Add(c.streams.addr, now, 0, resetsPerSecondAddr, float64(resetsKept)), resetsFreeOfAddr),
	)
}

// resetWait returns the delay for the given number of recent resets.
func resetWait(resets, free float64) time.Duration {
	return min(time.Duration(max(0, resets-free)*float64(waitPerReset)), longestWait)
}

// countReset counts an HTTP/2 request that ended before its response did, and closes a connection with too many. That includes
// requests that the door ended because the client did not read the response.
func (d *Door) countReset(c *clientConn) {
	now := d.cfg.Now()
	d.resets.Add(c.streams.addr, now, 1, resetsPerSecondAddr, float64(resetsKept))
	if c.streams.resets.Add(now, 1, resetsPerSecond) <= resetsAtOnce {
		return
	}
	d.metrics.refuse("too_many_resets")
	d.log.Debug().Bytes(fieldLogClient, c.addr().Text).Msg("connection closed: too many requests were reset")
	_ = c.Close()
}
