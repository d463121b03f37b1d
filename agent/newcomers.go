package agent

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
)

// newcomers determines whether this node's door would open a session for a new user.
type newcomers struct {
	*node.Node
	door  *door.Door
	certs *certs.Store // the door's certificate files; nil if there are none
}

func (n newcomers) gauge() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "usher_agent_new_users_refused", Help: "1 while this node's door refuses all new sessions for at least one application; usher status shows why.",
	}, func() float64 {
		if n.refused() != "" {
			return 1
		}
		return 0
	})
}

// refused returns the reason why all new users are refused, or "" if some may be admitted.
func (n newcomers) refused() string {
	if n.certs != nil {
		if ended := n.certs.Ended(); !ended.IsZero() {
			return "the door's certificate expired at " + ended.UTC().Format("2006-01-02 15:04Z")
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
