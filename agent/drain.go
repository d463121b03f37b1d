package agent

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const drainEvery = time.Second

// drainer completes drains of this node.
type drainer struct {
	*node.Node
	door      *door.Door
	directory func() *door.Directory
}

// run enforces the deadline of a drain and reports when a drain is complete, until ctx ends.
func (d *drainer) run(ctx context.Context) error {
	for {
		d.enforceDeadline()
		d.reportDrained(ctx)
		select {
		case <-cadence.Next(drainEvery):
		case <-ctx.Done():
			return nil
		}
	}
}

// drainReportTimeout limits the wait for the cluster to commit the end of a drain.
const drainReportTimeout = 5 * time.Second

// reportDrained notifies the cluster that this node's last session and task run have ended, if the drain has a follow-up action.
// Only the node itself knows when that is. A failed report is retried at the next check.
func (d *drainer) reportDrained(ctx context.Context) {
	v := d.View()
	n, drain, dir := v.Node(d.Self), v.Drain(d.Self), d.directory()
	switch {
	case n == nil || drain == nil || n.State != peer.StateDraining:
		return
	case v.Cached(), dir == nil || dir.Revision < drain.Created: // the door may still open sessions
		return
	case slices.ContainsFunc(d.door.Loads(), func(l peer.EngineLoad) bool { return l.Sessions > 0 }):
		return
	case len(v.RunsOn(d.Self)) > 0 && (n.StateUntil == 0 || d.Now().Before(n.StateUntil.Time())):
		return
	}
	ctx, cancel := context.WithTimeout(ctx, drainReportTimeout)
	defer cancel()
	if _, err := d.Propose(ctx, &fsm.EndDrain{ID: d.Self, Drain: drain.Created}); err != nil {
		d.Log.Debug().Err(err).Msg("cannot report yet that the node is drained")
		return
	}
	d.Log.Info().Str("state", string(drain.Then)).Msg("the last session has ended; the drain is complete")
}

// enforceDeadline closes this node's sessions once the drain's deadline has passed. Their users' next requests open sessions on other
// nodes.
func (d *drainer) enforceDeadline() {
	n := d.View().Node(d.Self)
	if n == nil || n.State != peer.StateDraining || n.StateUntil == 0 || d.Now().Before(n.StateUntil.Time()) {
		return
	}
	ended := 0
	for _, s := range d.door.Sessions(nil) {
		if d.door.CloseSession(s.ID) {
			ended++
		}
	}
	if ended > 0 {
		d.Log.Info().Int("sessions", ended).Msg("the drain's deadline has passed; sessions ended")
	}
}
