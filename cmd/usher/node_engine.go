package main

import (
	"context"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// engineID returns the ID of the engine that NODE and --engine select.
func (c *call) engineID() (peer.EngineID, error) {
	node, err := c.nodeOrSelf()
	return peer.MakeEngineID(peer.ID(node), c.cli.String("engine")), err
}

func (c *call) engineState(set func(context.Context, peer.EngineID, api.StateChange, ...api.Option) (api.Engine, error)) error {
	id, err := c.engineID()
	if err != nil {
		return err
	}
	e, err := callAPI(c, func(ctx context.Context) (api.Engine, error) {
		return set(ctx, id, api.StateChange{Reason: c.cli.String("reason")})
	})
	if err != nil {
		return err
	}
	return c.printResult(e, func(o *printer) { o.line("%s on %s is %s", e.Name, nodeName(e.Node), string(e.State)) })
}

// engineDrain drains one engine, and waits until its sessions and reloads have ended.
func (c *call) engineDrain() error {
	if c.cli.IsSet("deadline") || c.cli.Bool("then-standby") {
		return usage("omit either --engine or these flags", "--deadline and --then-standby apply only to whole nodes")
	}
	if c.cli.Bool("detach") {
		return c.engineState(c.api.DrainEngine)
	}
	id, err := c.engineID()
	if err != nil {
		return err
	}
	e, err := callAPI(c, func(ctx context.Context) (api.Engine, error) {
		return c.api.DrainEngine(ctx, id, api.StateChange{Reason: c.cli.String("reason")})
	})
	if err != nil {
		return err
	}
	polls, began, what := 0, c.now(), e.Name+" on "+nodeName(e.Node)
	err = c.pollUntil(func(g *progress) (bool, error) {
		if e, err = invokeWith(c, c.api.Engine, e.ID, api.Stale()); err != nil {
			return false, err
		}
		if e.State != peer.StateDraining && e.Modified == 0 {
			return false, failed("see usher node show "+nodeName(e.Node), "%s is active: someone else has changed its state", what)
		}
		g.show("%s is draining: %s, %s", what, leftText(e.Sessions, e.Runs), formatDuration(c.now().Sub(began)))
		polls++
		return e.Sessions == 0 && len(e.Runs) == 0 && polls >= settledPolls, nil
	})
	if err != nil {
		return explainInterrupt(err, what+" is still draining", "usher node activate "+nodeName(e.Node)+" --engine "+e.Name+" cancels it")
	}
	return c.printResult(e, func(o *printer) {
		o.line("%s is drained after %s: no session is left", what, formatDuration(c.now().Sub(began).Round(time.Second)))
	})
}

// settledPolls is the minimum number of polls before an engine without sessions is considered drained. Doors and load reports take
// a second or two to reflect the drain.
const settledPolls = 4

func (c *call) engineSet() error {
	if !c.cli.IsSet("weight") {
		return usage("add --weight", "only the weight can be set for an engine")
	}
	weight := c.cli.Int("weight")
	e, err := callAPI(c, func(ctx context.Context) (api.Engine, error) {
		return c.api.UpdateEngine(ctx, peer.MakeEngineID(peer.ID(c.arg(0)), c.cli.String("engine")), api.EngineUpdate{Weight: &weight})
	})
	if err != nil {
		return err
	}
	return c.printResult(e, func(o *printer) { o.line("%s on %s has the weight %d", e.Name, nodeName(e.Node), e.Weight) })
}
