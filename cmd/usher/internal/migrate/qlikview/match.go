package qlikview

import (
	"net"
	"net/netip"
	"slices"
	"strings"
)

// nodesOf returns the nodes that correspond to a machine. It matches by name, then by address, and finally by name without the
// domain, which administrators often include in one place and omit in the other.
func nodesOf(s Server, all []Node) []Node {
	byName := func(n Node, machine string) bool { return strings.EqualFold(n.Name, machine) }
	byHost := func(n Node, machine string) bool {
		return slices.ContainsFunc(n.Addresses, func(a string) bool { return strings.EqualFold(hostOf(a), machine) })
	}
	byLabel := func(n Node, machine string) bool { return sameLabel(n.Name, machine) }
	for _, is := range []func(Node, string) bool{byName, byHost, byLabel} {
		for _, machine := range []string{s.Machine.Text, s.LinkMachineName.Text} {
			var fit []Node
			for _, n := range all {
				if machine != "" && is(n, machine) {
					fit = append(fit, n)
				}
			}
			if len(fit) > 0 {
				return fit
			}
		}
	}
	return nil
}

// sameLabel reports whether one name is the other with a domain appended.
func sameLabel(a, b string) bool {
	if _, err := netip.ParseAddr(b); err == nil {
		return false
	}
	first, _, inDomain := strings.Cut(a, ".")
	second, _, alsoInDomain := strings.Cut(b, ".")
	return inDomain != alsoInDomain && strings.EqualFold(first, second)
}

func hostOf(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return address
}

func isLoopback(machine string) bool {
	ip, err := netip.ParseAddr(machine)
	return strings.EqualFold(machine, "localhost") || err == nil && ip.IsLoopback()
}
