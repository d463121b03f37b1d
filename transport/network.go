package transport

import (
	"context"
	"errors"
	"net"
)

// Network is where all sockets of an agent come from: the cluster port, the
// door, the admin API, connections to engines, and name resolution. Production
// uses System; tests use memnet, so that a whole cluster fits into fake time.
type Network interface {
	// Listen is net.ListenConfig.Listen: network is "tcp" or "unix".
	Listen(ctx context.Context, network, addr string) (net.Listener, error)
	// ListenPacket is net.ListenConfig.ListenPacket for UDP.
	ListenPacket(ctx context.Context, addr string) (net.PacketConn, error)
	// DialContext is net.Dialer.DialContext.
	DialContext(ctx context.Context, network, addr string) (net.Conn, error)
	// LookupHost is net.Resolver.LookupHost; an IP address resolves to itself.
	LookupHost(ctx context.Context, host string) ([]string, error)
}

// System is the operating system's network.
type System struct{}

// Listen implements Network.
func (System) Listen(ctx context.Context, network, addr string) (net.Listener, error) {
	lc := listenConfig()
	return lc.Listen(ctx, network, addr)
}

// ListenPacket implements Network.
func (System) ListenPacket(ctx context.Context, addr string) (net.PacketConn, error) {
	var lc net.ListenConfig
	return lc.ListenPacket(ctx, "udp", addr)
}

// DialContext implements Network.
func (System) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	var d net.Dialer
	return d.DialContext(ctx, network, addr)
}

// LookupHost implements Network. It reports that a name does not exist only if the name servers say so for every search domain.
func (System) LookupHost(ctx context.Context, host string) ([]string, error) {
	return lookUp(ctx, net.DefaultResolver, host)
}

func lookUp(ctx context.Context, r *net.Resolver, host string) ([]string, error) {
	found, err := r.LookupHost(ctx, host)
	failure, _ := errors.AsType[*net.DNSError](err)
	if failure == nil || !failure.IsNotFound {
		return found, err
	}

	// That error is about the bare name, even if the zone of a search domain has failed. A strict lookup tells, but cannot come first,
	// because it also fails if only the query for IPv6 addresses does.
	strict := net.Resolver{PreferGo: r.PreferGo, Dial: r.Dial, StrictErrors: true}
	return strict.LookupHost(ctx, host)
}
