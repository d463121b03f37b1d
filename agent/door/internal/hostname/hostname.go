// Package hostname parses and matches host names for the door and its sign-in flow.
package hostname

import (
	"net"
	"net/netip"
	"strings"
)

// StripPort removes the port from a Host value.
func StripPort(host string) string {
	if h, _, err := net.SplitHostPort(host); err == nil {
		if strings.Contains(h, ":") { // an IPv6 address, whose brackets SplitHostPort has removed
			return "[" + h + "]"
		}
		return h
	}
	return host
}

// Normalize normalizes a Host value as cookies see it: in lowercase and without the port.
func Normalize(host string) string {
	return strings.ToLower(strings.TrimSuffix(StripPort(host), "."))
}

// OfOrigin returns the normalized host of an origin, such as https://bi.example:8443.
func OfOrigin(address string) string {
	_, host, _ := strings.Cut(address, "://")
	return Normalize(host)
}

// Split returns the lowercase host and the port, which defaults to that of the scheme.
func Split(authority string, secure bool) (host, port string) {
	if _, port, _ = net.SplitHostPort(authority); port != "" {
		return Normalize(authority), port
	}
	if secure {
		return Normalize(authority), "443"
	}
	return Normalize(authority), "80"
}

// Matches reports whether host matches pattern, which may be a wildcard such as *.example.com.
func Matches(pattern, host string) bool {
	below, all := strings.CutPrefix(pattern, "*")
	return pattern == host || all && len(host) > len(below) && strings.HasSuffix(host, below)
}

// IsLoopback reports whether host is a loopback address or a localhost name (RFC 6761 6.3).
func IsLoopback(host string) bool {
	a, err := netip.ParseAddr(strings.Trim(host, "[]"))
	return host == "localhost" || strings.HasSuffix(host, ".localhost") || err == nil && a.IsLoopback()
}
