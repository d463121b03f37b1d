// Package clientaddr decides which addresses count as one client in limits.
package clientaddr

import "net/netip"

// nat64 holds the well-known prefix (RFC 6052) and the one for local use (RFC 8215).
var nat64 = netip.MustParsePrefix("64:ff9b::/47")

// Key returns the same value for all addresses of one client. An IPv6 host can use any address of its /64 (RFC 8981), but behind
// NAT64 each address stands for an IPv4 client.
func Key(a netip.Addr) netip.Addr {
	if a = a.Unmap().WithZone(""); a.Is6() && !nat64.Contains(a) {
		return netip.PrefixFrom(a, 64).Masked().Addr()
	}
	return a
}
