package agent

import (
	"context"
	"time"

	"github.com/ushercluster/usher/agent/door"
)

// Bounds of stopping in order.
const (
	stopTimeout = 30 * time.Second // of the door, unless the configuration says otherwise
	leaveBound  = 2 * time.Second
	runsEnd     = 8 * time.Second // for runs to end: a program gets 5 s before it is killed
)

// leaveInOrder lets users and runs finish and gives the central role away.
func (a *Agent) leaveInOrder(r *running, work *group) {
	log := a.node.Log
	limit := a.cfg.Stop.Timeout
	if limit <= 0 {
		limit = stopTimeout
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	if err := r.door.Shutdown(ctx); err != nil {
		log.Warn().Err(err).Msg("some requests were cut")
	}
	if r.store.Status().IsLeader {
		ctx, cancel := context.WithTimeout(context.Background(), leaveBound)
		if err := r.central.Move(ctx, ""); err != nil {
			log.Info().Err(err).Msg("the central role was not handed over")
		}
		cancel()
	}
	if err := work.stop(); err != nil {
		log.Warn().Err(err).Msg("work ended with an error")
	}
	ctx, cancel = context.WithTimeout(context.Background(), leaveBound)
	defer cancel()
	if err := r.gossip.Leave(ctx); err != nil {
		log.Debug().Err(err).Msg("the others were not told that this node stops")
	}
}

// leaveAtOnce is for a node that cannot write any more, or must not: the others shall
// notice at once, and its users go elsewhere. What is to be closed may hang with the disk,
// for as long as that does.
func (a *Agent) leaveAtOnce(front *door.Door, work *group) {
	if err := a.port.Close(); err != nil {
		a.node.Log.Warn().Err(err).Msg("the cluster port was not closed")
	}
	front.Close()
	if err := work.stop(); err != nil {
		a.node.Log.Warn().Err(err).Msg("work ended with an error")
	}
}
