// Package dns is an authoritative name server that resolves the cluster's names to its healthy doors.
//
//	browser --> the company's resolver --(delegation)--> any node with --dns
//	   |
//	   +------> one of the doors in the response
//
// A response depends only on the node's own copies of the state and of gossip, so it needs no quorum.
package dns

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm/peer"
)

// Zone is the data that a server responds with. It must not be modified once it is in use.
type Zone struct {
	Names []string // each has passed CheckName
	Doors []netip.Addr
}

// maxName leaves room for the SOA record's mailbox, which must be a valid name too.
const maxName = 253 - len(mailbox)

// CheckName returns an error unless name can be delegated to the cluster. Case and a final dot are ignored.
func CheckName(name string) error {
	bare := strings.TrimSuffix(name, ".")
	_, notIP := netip.ParseAddr(bare)
	switch {
	case strings.HasPrefix(name, "*."):
		return fmt.Errorf("%.64q: leave out the wildcard, because a name includes its subdomains", name)
	case len(bare) > maxName:
		return fmt.Errorf("%.64q: use at most %d characters", name, maxName)
	case notIP == nil, slices.ContainsFunc(strings.Split(lowerASCII(bare), "."), func(l string) bool { return !peer.ValidName(l) }):
		return fmt.Errorf("%.64q: use ASCII host names without a scheme or port, separated by commas, such as bi.example.com", name)
	}
	return nil
}

// lowerASCII changes only the letters A to Z, because names in DNS are bytes rather than UTF-8.
func lowerASCII(s string) string {
	b := []byte(s)
	for i, c := range b {
		if 'A' <= c && c <= 'Z' {
			b[i] += 'a' - 'A'
		}
	}
	return string(b)
}

// apexOf returns the longest suffix of a fully qualified name that is one of the zone's names, or "" if there is none.
func (z *Zone) apexOf(name string) (apex string) {
	for _, own := range z.Names {
		own = strings.TrimSuffix(own, ".")
		at := len(name) - len(own) - 1
		if (at == 0 || at > 0 && name[at-1] == '.') && len(own) >= len(apex) && strings.EqualFold(name[at:len(name)-1], own) {
			apex = name[at:]
		}
	}
	return apex
}

// Door describes one node's door.
type Door struct {
	Addr string // IP:port
	Site string
	Open bool // users should be sent there
}

// ip returns the zero value if the door has no IP address.
func (d Door) ip() netip.Addr {
	at, _ := netip.ParseAddrPort(d.Addr)
	return at.Addr().Unmap().WithZone("")
}

// Choose returns the sorted addresses with which the node self responds: the open doors of its own site, or else those of all
// sites. If none is open, it returns its own, because an error page helps users more than an unknown host does.
func Choose(self Door, all []Door) []netip.Addr {
	var near, far []netip.Addr
	for _, d := range all {
		switch ip := d.ip(); {
		case !d.Open, !ip.IsGlobalUnicast(): // a loopback address would send users to their own machines
		case d.Site == self.Site:
			near = append(near, ip)
		default:
			far = append(far, ip)
		}
	}
	if len(near) == 0 {
		near = far
	}
	if len(near) == 0 && self.ip().IsValid() {
		return []netip.Addr{self.ip()}
	}
	slices.SortFunc(near, netip.Addr.Compare)
	return slices.Compact(near)
}
