package projection

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/door/dns"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// ZoneOf returns the data for the DNS server of the node self, or nil if dir is nil. A node that is stopping omits its own door.
func ZoneOf(v fsm.View, dir *peers.Directory, self peer.ID, stopping bool) *dns.Zone {
	if dir == nil {
		return nil
	}
	var own dns.Door
	var all []dns.Door
	for _, n := range v.Nodes() {
		d := dns.Door{Addr: n.Door, Site: n.Site(), Open: n.State == peer.StateActive && dir.Nodes[n.ID].Status == peer.StatusAlive}
		if n.ID == self {
			d.Open = d.Open && !stopping
			own = d
		}
		all = append(all, d)
	}
	names := slices.DeleteFunc(fsm.DNSNames.In(v), func(name string) bool { return dns.CheckName(name) != nil })
	return &dns.Zone{Names: names, Doors: dns.Choose(own, all)}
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
