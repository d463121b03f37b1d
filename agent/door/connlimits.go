package door

import (
	"errors"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
)

// connCounter counts connections in total and per address, so that neither one user nor all users together can exhaust the agent's
// resources. The zero value is ready to use.
type connCounter struct {
	mu      sync.Mutex
	all     int
	perAddr map[netip.Addr]int
}

// limits are the limits that a connCounter enforces. 0 means no limit.
type limits struct{ all, perAddr int }

// Reasons for refusing a connection.
var (
	errTooMany          = errors.New("too many connections")
	errTooManyOfAddress = errors.New("too many connections from one address")
)

// enter counts a new connection, or returns an error if it would exceed a limit. The zero Addr is exempt from the per-address
// limit.
func (c *connCounter) enter(addr netip.Addr, l limits) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case l.all > 0 && c.all >= l.all:
		return errTooMany
	case addr.IsValid() && l.perAddr > 0 && c.perAddr[addr] >= l.perAddr:
		return errTooManyOfAddress
	}
	c.all++
	if addr.IsValid() {
		if c.perAddr == nil {
			c.perAddr = map[netip.Addr]int{}
		}
		c.perAddr[addr]++
	}
	return nil
}

func (c *connCounter) leave(addr netip.Addr) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.all--
	if addr.IsValid() {
		if c.perAddr[addr]--; c.perAddr[addr] == 0 {
			delete(c.perAddr, addr)
		}
	}
}

func (c *connCounter) count() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.all
}

// otherDescriptors is the number of file descriptors reserved for cluster connections, files and listeners.
const otherDescriptors = 256

// connectionLimits returns the current limits. Users get at most half of the descriptors, because each of their connections may
// need another one to an engine or an agent.
func (d *Door) connectionLimits() limits {
	t := &d.settings().Traffic
	l := limits{t.MaxConnections, t.MaxConnectionsPerAddress}
	if n := d.cfg.Descriptors; n > 0 {
		if most := max((n-otherDescriptors)/2, 1); l.all == 0 || most < l.all {
			l.all = most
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
	err := d.conns.enter(addr, d.connectionLimits())
	if err == nil {
		c.countOut = func() { d.conns.leave(addr) }
		c.streams.addr = addr
		return true
	}
	status, code, wait := http.StatusServiceUnavailable, "too_many_connections", 5*time.Second
	if errors.Is(err, errTooManyOfAddress) {
		status, code = http.StatusTooManyRequests, "too_many_connections_of_address"
	}
	d.metrics.refuse(code)
	if !c.secure { // a handshake would cost more than the request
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
