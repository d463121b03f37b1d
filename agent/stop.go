package agent

import (
	"context"
	"time"

	"github.com/ushercluster/usher/agent/door"
)

// Time limits for a graceful shutdown.
const (
	stopTimeout    = 30 * time.Second // default limit for the door's shutdown
	leaveTimeout   = 2 * time.Second
	runStopTimeout = 8 * time.Second // for task runs to end; a program gets 5 s before it is killed
)

// stopGracefully lets requests and task runs finish, transfers leadership and leaves gossip.
func (a *Agent) stopGracefully(r *running, work *group) {
	log := a.node.Log
	limit := a.cfg.Stop.Timeout
	if limit <= 0 {
		limit = stopTimeout
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	if err := r.door.Shutdown(ctx); err != nil {
		log.Warn().Err(err).Msg("some requests were aborted")
	}
	if r.store.Status().IsLeader {
		ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
		if err := r.central.Move(ctx, ""); err != nil {
			log.Info().Err(err).Msg("the central role was not handed over")
		}
		cancel()
	}
	if err := work.stop(); err != nil {
		log.Warn().Err(err).Msg("work ended with an error")
	}
	ctx, cancel = context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	if err := r.gossip.Leave(ctx); err != nil {
		log.Debug().Err(err).Msg("cannot notify the other nodes that this node is stopping")
	}
}

// stopImmediately stops a node that can no longer write, or must not. It closes the cluster port and the door first, so that other
// nodes notice immediately and users go elsewhere. Closing the rest may block for as long as the disk hangs.
func (a *Agent) stopImmediately(front *door.Door, work *group) {
	if err := a.port.Close(); err != nil {
		a.node.Log.Warn().Err(err).Msg("the cluster port was not closed")
	}
	front.Close()
	if err := work.stop(); err != nil {
		a.node.Log.Warn().Err(err).Msg("work ended with an error")
	}
}
