package clientaddr

import (
	"errors"
	"net/netip"
	"sync"
)

// Counter counts connections in total and per address, so that neither one user nor all users together can exhaust the process's
// resources. The zero value is ready to use.
type Counter struct {
	mu      sync.Mutex
	all     int
	perAddr map[netip.Addr]int
}

// Limits are the limits that a Counter enforces. 0 means no limit.
type Limits struct{ All, PerAddr int }

// Reasons for refusing a connection.
var (
	ErrTooMany          = errors.New("too many connections")
	ErrTooManyOfAddress = errors.New("too many connections from one address")
)

// Enter counts a new connection, or returns an error if it would exceed a limit. The zero Addr is exempt from the per-address
// limit.
func (c *Counter) Enter(addr netip.Addr, l Limits) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case l.All > 0 && c.all >= l.All:
		return ErrTooMany
	case addr.IsValid() && l.PerAddr > 0 && c.perAddr[addr] >= l.PerAddr:
		return ErrTooManyOfAddress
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

// Leave undoes a successful Enter.
func (c *Counter) Leave(addr netip.Addr) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.all--
	if addr.IsValid() {
		if c.perAddr[addr]--; c.perAddr[addr] == 0 {
			delete(c.perAddr, addr)
		}
	}
}

// Count returns the number of connections.
func (c *Counter) Count() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.all
}

// CountOf returns the number of connections from one address.
func (c *Counter) CountOf(addr netip.Addr) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.perAddr[addr]
}
