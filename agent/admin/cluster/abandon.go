package cluster

import (
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// abandonWork puts a node on standby, and lets the direct programs and apps that wait for it go on elsewhere.
func (h *handlers) abandonWork(c *rest.Call, n *fsm.Node, reason string) (api.Node, error) {
	// The refusals and the question name tasks, which a caller with a scope must not see.
	order := &fsm.AbandonWork{ID: n.ID, If: c.Condition.Match, Reason: reason}
	if _, err := c.Proposal(order); err != nil {
		return api.Node{}, err
	}

	v := c.Backend().View()
	interruptions := v.InterruptionsOn(n.ID)

	isStopped := func(library uint64) bool {
		replica := v.Carrier(library, n.ID)
		return replica != nil && replica.Stopped() != ""
	}
	cannotPublish := slices.ContainsFunc(interruptions, func(i *fsm.Interruption) bool { return slices.ContainsFunc(i.Libraries, isStopped) })
	if h.Overview.State(v).Alive(n.ID) && !cannotPublish {
		return api.Node{}, rest.NewProblem(http.StatusConflict, api.CodeConflict,
			"cannot abandon the work of node "+n.Name+", because it is running, and publishes that work itself",
			"if that does not end, see usher library status on that node, or stop its agent first")
	}

	// Without an interruption, the order would cover none of the runs that are about to be declared lost.
	for _, o := range v.RunsOn(n.ID) {
		t := v.Task(o.Task)
		isDirect := t != nil && v.HasGroup(t)
		if len(interruptions) == 0 && o.State == fsm.OccurrenceStarted && isDirect {
			return api.Node{}, rest.NewProblem(http.StatusConflict, api.CodeConflict,
				fmt.Sprintf("cannot abandon the work of node %s yet, because task %s may still be running there", n.Name, o.Task),
				"try again after "+o.LostAt(true).Time().UTC().Format(time.RFC3339))
		}
	}

	c.Caution(safeguard.AbandonedWork(c.Locale(), v, n)...)
	return h.changeNode(c, n.ID, order)
}
