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
	known   knownNames
	allowed atomic.Pointer[[]netip.Prefix]
	proxy   atomic.Pointer[Proxy]
}

// New returns a Guard that has no exceptions and no proxy yet.
func New(nw Network) *Guard {
	g := &Guard{nw: nw, known: knownNames{servers: nw}}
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
	return g.dial(ctx, network, addr, nil)
}

// DialKnown is like DialContext, but uses a name's last addresses while the name servers fail. It is meant for the few names that the
// configuration contains. It also prefers the same address for every connection, because a server keeps its users' work.
func (g *Guard) DialKnown(ctx context.Context, network, addr string) (net.Conn, error) {
	return g.dial(ctx, network, addr, &g.known)
}

// dial uses known, unless that is nil, to resolve a name and to order its addresses.
func (g *Guard) dial(ctx context.Context, network, addr string, known *knownNames) (net.Conn, error) {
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

	var names resolver = g.nw
	if known != nil {
		names = known
	}
	good, err := g.lookUp(ctx, host, names)
	if err != nil {
		return nil, err
	}
	known.sort(good, host, port)

	var first error
	for i, a := range good {
		c, err := g.try(ctx, net.JoinHostPort(a, port), len(good)-i)
		known.note(host, a, port, err)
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
func (g *Guard) lookUp(ctx context.Context, host string, names resolver) ([]string, error) {
	found, err := names.LookupHost(ctx, host)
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

// forbiddenNetwork is a network that must not be dialed, with a description for error messages.
type forbiddenNetwork struct {
	network netip.Prefix
	why     string
}

// forbiddenNetworks lists the forbidden networks. They do not overlap, so their order does not matter.
var forbiddenNetworks = []forbiddenNetwork{
	{netip.MustParsePrefix("0.0.0.0/32"), "the unspecified address, which refers to this machine"}, // RFC 1122 3.2.1.3
	{netip.MustParsePrefix("::/128"), "the unspecified address, which refers to this machine"},     // RFC 4291 2.5.2
	{netip.MustParsePrefix("224.0.0.0/4"), "multicast"},                                            // RFC 5771
	{netip.MustParsePrefix("ff00::/8"), "multicast"},                                               // RFC 4291 2.7

	// RFC 3927. Nearly every cloud's metadata service is 169.254.169.254.
	{netip.MustParsePrefix("169.254.0.0/16"), "link-local, where cloud metadata services expose a machine's credentials"},
	{netip.MustParsePrefix("fe80::/10"), "link-local"}, // RFC 4291 2.5.6

	// Amazon's services for an instance: metadata at ::254 (EC2 user guide, "Access instance
	// metadata"), credentials of pods at ::23 (EKS user guide, "Set up the Pod Identity Agent").
	{netip.MustParsePrefix("fd00:ec2::/32"), "Amazon's metadata service"},
	// Compute Engine, "View and query VM metadata", for instances with IPv6 alone.
	{netip.MustParsePrefix("fd20:ce::254/128"), "Google's metadata service"},
	// Alibaba Cloud ECS user guide, "Instance metadata".
	{netip.MustParsePrefix("100.100.100.200/32"), "Alibaba's metadata service"},
	{netip.MustParsePrefix("fd00:100::100:200/128"), "Alibaba's metadata service"},
	// Azure Virtual Network, "What is IP address 168.63.129.16?": its wire server gives
	// machines their certificates and settings.
	{netip.MustParsePrefix("168.63.129.16/32"), "Azure's metadata service"},
	// Oracle Cloud Infrastructure Classic, instance metadata.
	{netip.MustParsePrefix("192.0.0.192/32"), "Oracle's metadata service"},
	// Oracle Cloud Infrastructure, "Getting Instance Metadata", by IPv6.
	{netip.MustParsePrefix("fd00:c1::a9fe:a9fe/128"), "Oracle's metadata service"},
	// Scaleway's own client, scaleway-sdk-go, api/instance/v1.
	{netip.MustParsePrefix("fd00:42::42/128"), "Scaleway's metadata service"},
	// Akamai Cloud (Linode), "Overview of the Metadata service".
	{netip.MustParsePrefix("fd00:a9fe:a9fe::1/128"), "Akamai's metadata service"},
}

// embedding is an IPv6 network whose addresses are routed to an embedded IPv4 address.
type embedding struct {
	network netip.Prefix
	at      int // first byte of the IPv4 address
}

var embeddings = []embedding{
	{netip.MustParsePrefix("::/96"), 12},          // IPv4-compatible, RFC 4291 2.5.5.1
	{netip.MustParsePrefix("64:ff9b::/96"), 12},   // NAT64, RFC 6052 2.1
	{netip.MustParsePrefix("64:ff9b:1::/96"), 12}, // local-use NAT64 in its usual configuration, RFC 8215
	{netip.MustParsePrefix("2002::/16"), 2},       // 6to4, RFC 3056 2
}

// Forbidden describes why an address must not be dialed, for example "link-local", or returns "" if it is allowed. It also
// recognizes IPv4 addresses in their IPv6 forms: mapped, compatible, NAT64 and 6to4. Zones are ignored. The zero Addr is forbidden.
func Forbidden(a netip.Addr) (why string) {
	if !a.IsValid() {
		return "not a valid address"
	}
	a = plain(a)
	for i := range forbiddenNetworks {
		if forbiddenNetworks[i].network.Contains(a) {
			return forbiddenNetworks[i].why
		}
	}
	if a.Is4() {
		return ""
	}
	for _, c := range embeddings {
		if c.network.Contains(a) {
			b := a.As16()
			return Forbidden(netip.AddrFrom4([4]byte(b[c.at : c.at+4])))
		}
	}
	return ""
}

// plain normalizes an address for prefix matching by unmapping IPv4 and removing the zone.
func plain(a netip.Addr) netip.Addr { return a.Unmap().WithZone("") }
