package projection

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/door/dns"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// ZoneOf returns the data for the DNS server of the node self, or nil if dir is nil.
func ZoneOf(v fsm.View, dir *peers.Directory, self peer.ID, stopping bool) *dns.Zone {
	if dir == nil {
		return nil
	}
	alive, serving := 0, map[string]bool{} // serving holds the sites that have a working engine.
	for _, n := range dir.Nodes {
		if n.Status == peer.StatusAlive {
			alive++
		}
	}
	for i := range dir.Engines {
		if e := &dir.Engines[i]; e.Status == peer.StatusAlive && e.State == peer.StateActive && (e.Health == peer.Healthy || e.Busy) {
			serving[dir.Nodes[e.Engine.Node()].Site] = true
		}
	}
	var own dns.Door
	var all []dns.Door
	for _, n := range v.Nodes() {
		info := dir.Nodes[n.ID]
		info.DoorDown = info.DoorDown || n.ID == self && stopping
		d := dns.Door{IP: listedIP(n), Site: n.Site(), Rank: doorRank(n, info, 2*alive <= len(dir.Nodes)), NearEngines: serving[n.Site()]}
		if n.ID == self {
			own = d
		}
		all = append(all, d)
	}
	names := slices.DeleteFunc(fsm.DNSNames.In(v), func(name string) bool { return dns.CheckName(name) != nil })
	return &dns.Zone{Names: names, Doors: dns.Choose(own, all)}
}

// listedIP returns the address that DNS lists for a node: its public name if that is an IP address, and otherwise its door's.
func listedIP(n *fsm.Node) netip.Addr {
	ip, err := netip.ParseAddr(n.PublicName)
	if err != nil {
		at, _ := netip.ParseAddrPort(n.Door)
		ip = at.Addr()
	}
	return ip.Unmap().WithZone("")
}

func checkDNSSetting(key, value string) error {
	if key != string(fsm.DNSNames) || value == "" {
		return nil
	}
	for name := range strings.SplitSeq(value, ",") {
		if err := dns.CheckName(name); err != nil {
			return err
		}
	}
	return nil
}
