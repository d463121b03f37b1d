package door

import (
	"errors"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/base/clientaddr"
	"github.com/ushercluster/usher/agent/door/internal/leaky"
	"github.com/ushercluster/usher/agent/door/page"
)

// otherDescriptors is the number of file descriptors reserved for cluster connections, files and listeners.
const otherDescriptors = 256

// connectionLimits returns the current limits. Users get at most half of the descriptors, because each of their connections may
// need another one to an engine or an agent.
func (d *Door) connectionLimits() clientaddr.Limits {
	t := &d.settings().Traffic
	l := clientaddr.Limits{All: t.MaxConnections, PerAddr: t.MaxConnectionsPerAddress}
	if n := d.cfg.Descriptors; n > 0 {
		if most := max((n-otherDescriptors)/2, 1); l.All == 0 || most < l.All {
			l.All = most
		}
	}
	return l
}

// admit counts a user's connection, or refuses and closes it. Trusted proxies are exempt from the per-address limit, because they
// carry many users.
func (d *Door) admit(c *clientConn) bool {
	addr := c.addr().IP
	if c.trusts(d.settings()) {
		addr = netip.Addr{}
	}
	err := d.conns.Enter(addr, d.connectionLimits())
	if err == nil {
		c.releaseSlot = func() { d.conns.Leave(addr) }
		c.streams.addr = addr
		return true
	}
	status, code, wait := http.StatusServiceUnavailable, "too_many_connections", 5*time.Second
	if errors.Is(err, clientaddr.ErrTooManyOfAddress) {
		status, code = http.StatusTooManyRequests, "too_many_connections_of_address"
	}
	d.metrics.refuse(code)
	if !c.secure { // Send an error page only in cleartext, because a TLS handshake would cost more than serving the request.
		refuseConn(c.Conn, status, code, wait)
	}
	_ = c.Close()
	return false
}

// refuseConn sends an error response on a refused connection without parsing the request. It waits for the first byte, because
// clients with connection pools treat an unsolicited response as a protocol error.
func refuseConn(nc net.Conn, status int, code string, wait time.Duration) {
	text := http.StatusText(status) + "\n"
	b := "HTTP/1.1 " + strconv.Itoa(status) + " " + http.StatusText(status) + "\r\n" +
		"Content-Type: text/plain; charset=utf-8\r\nContent-Length: " + strconv.Itoa(len(text)) + "\r\n" +
		"Retry-After: " + strconv.Itoa(int(wait/time.Second)) + "\r\nCache-Control: no-store\r\n" +
		page.HeaderError + ": " + code + "\r\nConnection: close\r\n\r\n" + text
	_ = nc.SetDeadline(time.Now().Add(time.Second))
	var rest [4 << 10]byte
	if _, err := nc.Read(rest[:]); err != nil {
		return
	}
	if _, err := nc.Write([]byte(b)); err != nil {
		return
	}
	// Drain the connection. Unread data would cause a reset, and the client would lose the response.
	if w, ok := nc.(interface{ CloseWrite() error }); ok && w.CloseWrite() == nil {
		for {
			if _, err := nc.Read(rest[:]); err != nil {
				return
			}
		}
	}
}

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
func (d *Door) streamLimits() clientaddr.Limits {
	l := clientaddr.Limits{All: maxExtraStreams, PerAddr: maxExtraStreamsPerAddr}
	if n := d.cfg.Descriptors; n > 0 {
		l.All = min(l.All, max((n-otherDescriptors)/4, 1))
		l.PerAddr = max(l.All/4, 1)
	}
	return l
}

// admitStream counts an HTTP/2 request, or returns the error page if a limit is reached. The caller must call leave when the
// request ends.
func (d *Door) admitStream(c *clientConn) (leave func(), pr *page.Problem) {
	s := &c.streams
	if s.work.Add(1) == 1 { // the connection limits already cover the first request
		return func() { s.work.Add(-1) }, nil
	}
	if err := d.streams.Enter(s.addr, d.streamLimits()); err != nil {
		s.work.Add(-1)
		if errors.Is(err, clientaddr.ErrTooManyOfAddress) {
			return nil, page.TooManyFromAddress
		}
		return nil, page.TooManyRequests
	}
	return func() { s.work.Add(-1); d.streams.Leave(s.addr) }, nil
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
