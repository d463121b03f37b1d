package upstream

import (
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
)

// Pin is an upstream connection reserved for one client connection. NTLM and Negotiate authenticate connections rather than
// requests, so sharing it would give the next user this client's identity. The caller that gets a Pin from Response.Pinned must
// close it when the client connection ends.
//
// If the engine closes the connection, the next request with the Pin opens an unauthenticated one, and the client authenticates
// again.
type Pin struct {
	pool *Pool

	mu     sync.Mutex
	c      *conn // nil when the engine has closed it
	busy   bool
	closed bool
}

// newPin pins the connection of an exchange in progress.
func newPin(c *conn) *Pin {
	p := &Pin{pool: c.pool, c: c, busy: true}
	c.pin = p
	return p
}

// take marks the Pin as busy and returns its connection. It fails if the Pin is already busy or closed. If the Pin has no usable
// connection, take returns nil, nil, and the caller must dial one and then call settle.
func (p *Pin) take() (*conn, error) {
	p.mu.Lock()
	if p.busy {
		p.mu.Unlock()
		return nil, ErrPinBusy
	}
	if p.closed {
		p.mu.Unlock()
		return nil, net.ErrClosed
	}
	p.busy = true
	c := p.c
	p.mu.Unlock()
	if c == nil {
		return nil, nil
	}
	if c.leaveIdle() {
		c.reused = true
		return c, nil
	}
	p.mu.Lock()
	p.c = nil // Otherwise closing c would call Pin.lost, which would clear p.busy.
	p.mu.Unlock()
	c.close()
	return nil, nil
}

// settle makes the newly dialed c the Pin's connection. If the dial failed with err, it frees the Pin for the next request instead.
func (p *Pin) settle(c *conn, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		p.busy = false
		return
	}
	p.c, c.pin = c, p
	if p.closed { // The Pin was closed during the dial, so make the exchange fail.
		c.nc.Close()
	}
}

// give takes the connection back after a complete exchange.
func (p *Pin) give(c *conn) {
	p.mu.Lock()
	closed := p.closed || p.pool.isClosed()
	if !closed {
		// The pool does not wait for the watching goroutine, because the connection belongs to the Pin and may outlive the pool.
		c.becomeIdle(func(f func()) { go f() }, nil)
		p.busy = false
	}
	p.mu.Unlock()
	if closed {
		c.close()
	}
}

// lost makes the Pin forget c, which has been closed or has become a tunnel. The next request with the Pin dials a new connection.
func (p *Pin) lost(c *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.c == c {
		p.c, p.busy = nil, false
	}
}

// Close closes the connection, even during an exchange. It may be called more than once, and on a nil Pin.
func (p *Pin) Close() {
	if p == nil {
		return
	}
	p.mu.Lock()
	p.closed = true
	c, busy := p.c, p.busy
	if !busy {
		p.c = nil
	}
	p.mu.Unlock()
	switch {
	case c == nil:
	case busy:
		c.nc.Close() // Close only the socket. The exchange then fails and releases the rest.
	default:
		c.close()
	}
}

// authenticates reports whether an exchange involves connection-based authentication: the request has NTLM or Negotiate
// credentials, or the response asks for them.
func authenticates(request http.Header, response responseHead) bool {
	if slices.ContainsFunc(request["Authorization"], connectionScheme) {
		return true
	}
	switch response.status {
	case http.StatusUnauthorized:
		return offersConnectionAuth(response.header["Www-Authenticate"])
	case http.StatusProxyAuthRequired:
		return offersConnectionAuth(response.header["Proxy-Authenticate"])
	}
	return false
}

// offersConnectionAuth reports whether any challenge is NTLM or Negotiate. It also splits at commas inside quoted strings, which
// can pin a connection needlessly but never misses a challenge.
func offersConnectionAuth(challenges []string) bool {
	found := false
	eachElement(challenges, func(e string) bool {
		found = connectionScheme(e)
		return !found
	})
	return found
}

func connectionScheme(s string) bool {
	scheme := trimOWS(s)
	if i := strings.IndexAny(scheme, " \t,;"); i >= 0 {
		scheme = scheme[:i]
	}
	return strings.EqualFold(scheme, "NTLM") || strings.EqualFold(scheme, "Negotiate")
}
