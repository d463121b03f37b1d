package cluster

import (
	"cmp"
	"encoding/json"
	"net"
	"net/http"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// targetGroup is an element of a response to Prometheus's HTTP service discovery.
type targetGroup struct {
	Targets []string          `json:"targets"`
	Labels  map[string]string `json:"labels"`
}

// prometheusTargets lists the admin API of every node from the local state, because monitoring matters most without a quorum. Nodes that are
// down stay listed, so that their scrapes fail. Edges are omitted, because they have no admin API on the network.
func (h *handlers) prometheusTargets(c *rest.Call) {
	s := h.Overview.State(c.Backend().View())
	groups := []targetGroup{}
	for _, n := range s.View.Nodes() {
		// Gossip does not know the address of a node that has been down for long. Most clusters use one port.
		_, ownPort, _ := net.SplitHostPort(s.Local.API)
		target := apiTarget(n.Addr, cmp.Or(s.Peers.Of(n.ID).API, ":"+ownPort))
		if target != "" && n.Class == peer.ClassServer {
			groups = append(groups, targetGroup{[]string{target}, map[string]string{"__meta_usher_node": n.Name, "__meta_usher_site": n.Site()}})
		}
	}

	// An empty list would make Prometheus forget the nodes, whereas it keeps them after an error.
	if len(groups) == 0 {
		c.Fail(fsm.ErrNoState)
		return
	}
	body, _ := json.Marshal(groups) // These types always encode.
	c.Send(http.StatusOK, "application/json", body)
}

// apiTarget returns the address at which other machines find an admin API that listens at an address, or "" if that has no port. If the API
// listens only on loopback, the scrape fails at the node's own address instead of reaching the wrong machine.
func apiTarget(clusterAddr, listen string) string {
	host, port, _ := net.SplitHostPort(listen)
	if port == "" {
		return ""
	}

	if ip := net.ParseIP(host); ip == nil || ip.IsUnspecified() || ip.IsLoopback() {
		host, _, _ = net.SplitHostPort(clusterAddr)
	}
	return net.JoinHostPort(host, port)
}
