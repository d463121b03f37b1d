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
		// The suffix must begin at a label: bi.example.com does not include xbi.example.com.
		if (at == 0 || at > 0 && name[at-1] == '.') && len(own) >= len(apex) && strings.EqualFold(name[at:len(name)-1], own) {
			apex = name[at:]
		}
	}
	return apex
}

// Door describes one node's door.
type Door struct {
	IP          netip.Addr // the zero value if it has none
	Site        string
	Rank        int  // users are sent to the doors with the lowest rank
	NearEngines bool // its site has an engine that takes sessions
}

// Choose returns the sorted addresses with which the node self responds. Among the doors with the lowest rank, it prefers those in
// a site with engines, and among these, those in its own site. Even failing doors are listed if there are no others, because an
// error page helps users more than an unknown host does.
func Choose(self Door, all []Door) []netip.Addr {
	// A loopback address would send users to their own machines.
	all = slices.DeleteFunc(slices.Clone(all), func(d Door) bool { return !d.IP.IsGlobalUnicast() })
	if len(all) == 0 {
		all = []Door{self}
	}
	best := slices.MinFunc(all, func(a, b Door) int { return a.Rank - b.Rank }).Rank
	all = prefer(all, func(d Door) bool { return d.Rank == best })
	all = prefer(all, func(d Door) bool { return d.NearEngines })
	var out []netip.Addr
	for _, d := range prefer(all, func(d Door) bool { return d.Site == self.Site }) {
		if d.IP.IsValid() {
			out = append(out, d.IP)
		}
	}
	slices.SortFunc(out, netip.Addr.Compare)
	return slices.Compact(out)
}

// prefer removes the doors that are not good, unless none is.
func prefer(all []Door, good func(Door) bool) []Door {
	if !slices.ContainsFunc(all, good) {
		return all
	}
	return slices.DeleteFunc(all, func(d Door) bool { return !good(d) })
}
