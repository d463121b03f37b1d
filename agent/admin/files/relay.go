package files

import (
	"cmp"
	"slices"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// otherReplicas returns the live nodes with a working replica of the requested library, unless this node is one of them. The parts
// of one transfer may go to different nodes, because the node that publishes a change fetches the uploads from the other replicas.
func otherReplicas(c *rest.Call) (out []peer.ID) {
	v := c.Backend().View()
	l := v.Library(cmp.Or(c.Request.PathValue("name"), api.AppsLibrary))
	if l == nil {
		return nil
	}
	for _, p := range c.Backend().Peers() {
		if r := v.Carrier(l.ID(), p.ID); r != nil && r.Stopped() == "" && (p.Status == peer.StatusAlive || p.ID == c.Self()) {
			out = append(out, p.ID)
		}
	}
	if slices.Contains(out, c.Self()) {
		return nil
	}
	return out
}
