package agent

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/autopilot"
	"github.com/ushercluster/usher/agent/cluster/member"
	"github.com/ushercluster/usher/agent/cluster/membership"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// This file adapts components to the services that run.go starts.

// service is a goroutine of the agent. It runs until ctx ends or its job is done, and an error stops the agent.
type service = func(ctx context.Context) error

// bind turns a function that needs the components into a service.
func (r *running) bind(f func(context.Context, *running) error) service {
	return func(ctx context.Context) error { return f(ctx, r) }
}

func (r *running) runGossip(ctx context.Context) error {
	err := r.gossip.Run(ctx)
	if errors.Is(err, membership.ErrClosed) { // The agent stopped before gossip started.
		return nil
	}
	return err
}

func (a *Agent) serveJoins(ctx context.Context, r *running, removals *member.Removals) error {
	err := pki.ServeJoins(ctx, a.port.Listen(transport.ProtoJoin), pki.JoinHandler{
		Admit: r.joins.Admit, Removed: removals.HandleQuery, License: r.licenses.OwnLicense, OnCompared: r.licenses.RecordResult,
		SecretFile: a.cfg.Cluster.SecretFile, Enroll: r.joins.Enroll,
	}, logs.For(a.node.Log, "join"))

	// A disk failure closes the cluster port before this service stops, so a closed listener is no error.
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

// nodeReport describes this node for the node table.
func (a *Agent) nodeReport(r *running) *fsm.ReportNode {
	n := a.node
	return &fsm.ReportNode{
		ID: n.Self, Addr: a.advertise, Door: config.DoorAddr(a.advertise, r.backend.addrs.Door), Version: a.opts.Version,
		FeatureLevel: fsm.FeatureLevel, Boot: a.guard.Boot.Number, Nonce: a.guard.Boot.Nonce, Engines: a.engines.Names(),
		PublicName: a.cfg.Door.PublicName,
	}
}

// reportStart records this start in the node table, and marks the agent as ready once the door has its state.
func (a *Agent) reportStart(ctx context.Context, r *running) error {
	return a.guard.ReportStart(ctx, r.store, a.nodeReport(r), func() {
		select {
		case <-r.projection.Opened():
			a.warnIfRenamed()
			close(a.ready)
		case <-ctx.Done():
		}
	})
}

func (a *Agent) runHomes(ctx context.Context, r *running) error {
	serving := func(app string) map[peer.EngineID]bool { return r.inventory.Current().Serving(app) }
	return r.homes.Run(ctx, r.door, a.homeEngines, serving)
}

func (a *Agent) runAutopilot(ctx context.Context, r *running) error {
	changed, unsubscribe := r.gossip.SubscribeStatus()
	defer unsubscribe()

	return autopilot.Run(ctx, autopilot.Config{
		Node: a.node, Store: r.store, Vault: a.vault, Nodes: a.nodes, Started: r.started, LongestSession: projection.LongestSession,
		SavedAtLevel: r.saver.SavedAtLevel, Reach: a.calls.Reach, StatusChanged: changed,
	})
}

func (a *Agent) reclaimSeats(ctx context.Context, r *running) error {
	return r.seats.Reclaim(ctx, func(id peer.ID) (time.Time, bool) { return lostSince(a.node.View(), a.nodes.Peer(id), r.started) })
}

func (a *Agent) reclaimHomes(ctx context.Context, r *running) error {
	return r.homes.Lead(ctx, func(id peer.ID) bool {
		_, lost := lostSince(a.node.View(), a.nodes.Peer(id), r.started)
		return lost
	})
}
