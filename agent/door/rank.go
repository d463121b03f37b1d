package door

import (
	"context"
	"errors"
	"fmt"

	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Rank orders nodes for a session that another load balancer is about to open in an application. r.Document has no application prefix.
func (d *Door) Rank(ctx context.Context, application string, r balancer.FilterRequest, nodes []peer.ID) (balancer.Ranking, error) {
	set := d.settings()
	switch {
	case d.cfg.Directory() == nil || set.areUnusable():
		return balancer.Ranking{}, errors.New("the door is not ready")
	case application == fsm.DefaultApplication:
		if set.applications != nil {
			set = set.applications.fallback
		}
	case set.applications == nil || set.applications.named[application] == nil:
		return balancer.Ranking{}, fmt.Errorf("there is no application %.64q", application)
	default:
		set = set.applications.named[application]
	}
	if r.Document != "" {
		r.Document = set.Application.prefix + set.Session.Names.Key(r.Document)
	}
	return d.balancer.Rank(ctx, set.forBalancer(), r, nodes), nil
}
