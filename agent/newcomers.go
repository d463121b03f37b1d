package agent

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
)

// newcomers knows whether somebody without a session would get one at this node's door.
type newcomers struct {
	*node.Node
	door  *door.Door
	certs *certs.Store // nil: there are none
}

func (n newcomers) gauge() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "usher_agent_new_users_refused", Help: "1 while this node's door would let in nobody who has no session, be it to one application: usher status says why.",
	}, func() float64 {
		if n.refused() != "" {
			return 1
		}
		return 0
	})
}

// refused says why nobody would; "" when somebody may.
func (n newcomers) refused() string {
	if n.certs != nil {
		if ended := n.certs.Ended(); !ended.IsZero() {
			return "the door's certificate ended " + ended.UTC().Format("2006-01-02 15:04Z")
		}
	}
	if why := n.door.Refuses(); why != "" {
		return why
	}
	if why := grant.Refusal(n.View()); why != "" {
		return why
	}
	return n.View().NewcomersRefused(fsm.StampOf(n.Now()))
}
