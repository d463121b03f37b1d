package egress

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"time"
)

// Setting is the cluster's setting that lists the exceptions. Errors name it.
const Setting = "egress.allow_networks"

// tryTime limits the dial to one of several addresses, so that an unresponsive one leaves time for the next.
const tryTime = 2 * time.Second

// Network is what a Guard needs of transport.Network.
type Network interface {
	// DialContext is net.Dialer.DialContext.
	DialContext(ctx context.Context, network, addr string) (net.Conn, error)
	// LookupHost is net.Resolver.LookupHost.
	LookupHost(ctx context.Context, host string) ([]string, error)
}

// Guard is a dialer that refuses forbidden addresses. It is safe for concurrent use.
type Guard struct {
	nw      Network
	allowed atomic.Pointer[[]netip.Prefix]
	proxy   atomic.Pointer[Proxy]
}

// New returns a Guard that has no exceptions and no proxy yet.
func New(nw Network) *Guard {
	g := &Guard{nw: nw}
	g.Allow(nil)
	g.UseProxy(Proxy{})
	return g
}

// ForbiddenError means that a connection was not attempted because its address is forbidden.
type ForbiddenError struct {
	Host string     // as given by the caller
	Addr netip.Addr // what Host resolves to
	Why  string     // result of Forbidden
}

func (e *ForbiddenError) Error() string {
	at := e.Host
	if at != e.Addr.String() {
		at += " resolves to " + e.Addr.String() + ", which"
	}
	return fmt.Sprintf("%s is %s, so the connection is blocked; to allow it, add its network to the setting %s", at, e.Why, Setting)
}

// Allow replaces the list of networks that may be dialed despite being forbidden. Open connections are unaffected. An IPv6 address
// with an embedded IPv4 address must be allowed by an IPv6 network.
func (g *Guard) Allow(networks []netip.Prefix) { g.allowed.Store(&networks) }

// Check returns a *ForbiddenError if host is an IP address that must not be dialed. Names are checked only when they are dialed.
func (g *Guard) Check(host string) error {
	if a, err := netip.ParseAddr(host); err == nil {
		return g.check(host, a)
	}
	return nil
}

func (g *Guard) check(host string, a netip.Addr) error {
	why := Forbidden(a)
	if why == "" {
		return nil
	}
	for _, p := range *g.allowed.Load() {
		if p.Contains(plain(a)) {
			return nil
		}
	}
	return &ForbiddenError{Host: host, Addr: a, Why: why}
}

// DialContext is like net.Dialer.DialContext for TCP. It resolves a name once and tries the allowed addresses in order. It returns
// the error for the first address tried, or a *ForbiddenError if none is allowed.
func (g *Guard) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if network != "tcp" {
		return nil, net.UnknownNetworkError(network)
	}
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	if a, err := netip.ParseAddr(host); err == nil {
		if err := g.check(host, a); err != nil {
			return nil, err
		}
		return g.nw.DialContext(ctx, network, addr)
	}
	good, err := g.lookUp(ctx, host)
	if err != nil {
		return nil, err
	}
	var first error
	for i, a := range good {
		c, err := g.try(ctx, net.JoinHostPort(a, port), len(good)-i)
		if err == nil {
			return c, nil
		}
		if first == nil {
			first = err
		}
		if ctx.Err() != nil {
			break
		}
	}
	return nil, first
}

// lookUp returns the allowed addresses of a name, or an error if there are none.
func (g *Guard) lookUp(ctx context.Context, host string) ([]string, error) {
	found, err := g.nw.LookupHost(ctx, host)
	if err != nil {
		return nil, err
	}
	err = &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	var good []string
	for _, text := range found {
		a, bad := netip.ParseAddr(text)
		if bad == nil {
			bad = g.check(host, a)
		}
		if bad != nil {
			err = bad
			continue
		}
		good = append(good, text)
	}
	if len(good) == 0 {
		return nil, err
	}
	return good, nil
}

// try dials one address. left is the number of remaining addresses, including this one.
func (g *Guard) try(ctx context.Context, addr string, left int) (net.Conn, error) {
	if left > 1 {
		limit := tryTime
		if end, ok := ctx.Deadline(); ok {
			limit = min(limit, time.Until(end)/time.Duration(left))
		}
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, limit)
		defer cancel()
	}
	return g.nw.DialContext(ctx, "tcp", addr)
}
