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

// tryTime bounds one address of several, so that a black hole leaves time for the next.
const tryTime = 2 * time.Second

// Network is what a Guard needs of transport.Network.
type Network interface {
	// DialContext is net.Dialer.DialContext.
	DialContext(ctx context.Context, network, addr string) (net.Conn, error)
	// LookupHost is net.Resolver.LookupHost.
	LookupHost(ctx context.Context, host string) ([]string, error)
}

// Guard dials where it is allowed to. It is safe for concurrent use.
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

// ForbiddenError is a connection that was not tried.
type ForbiddenError struct {
	Host string     // as it was asked for
	Addr netip.Addr // that it leads to
	Why  string     // what Forbidden says
}

func (e *ForbiddenError) Error() string {
	at := e.Host
	if at != e.Addr.String() {
		at += " leads to " + e.Addr.String() + ", which"
	}
	return fmt.Sprintf("%s is %s: not dialled; if it is meant, add its network to the setting %s", at, e.Why, Setting)
}

// Allow replaces the networks that may be dialled although they are forbidden. Connections
// that are open stay. An IPv4 address in an IPv6 one is allowed by a network of IPv6.
func (g *Guard) Allow(networks []netip.Prefix) { g.allowed.Store(&networks) }

// Check returns a *ForbiddenError for a host that is an address, forbidden and not allowed.
// Names are good until they are dialled.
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

// DialContext is net.Dialer.DialContext for TCP. A name is looked up once; its addresses are
// tried in their order, the forbidden ones left out. The error is that of the first address,
// or a *ForbiddenError where nothing was left to try.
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

// lookUp returns the addresses of a name that may be dialled, at least one.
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

// try dials one address; left is how many there are with it.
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
