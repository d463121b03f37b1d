package admin

import (
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func drainEngine(c *call, in api.StateChange) (api.Engine, error) {
	if in.Deadline != 0 || in.Then != "" {
		return api.Engine{}, invalid("the fields deadline and then apply only to nodes; an engine drains until it is activated", "leave them out")
	}
	return c.setEngine(&fsm.SetEngine{State: peer.StateDraining, Reason: in.Reason})
}

func activateEngine(c *call, in api.StateChange) (api.Engine, error) {
	return c.setEngine(&fsm.SetEngine{State: peer.StateActive, Reason: in.Reason})
}

func updateEngine(c *call, in api.EngineUpdate) (api.Engine, error) {
	if in.Weight == nil {
		return api.Engine{}, invalid("there is nothing to change", "specify weight")
	}
	if *in.Weight < 1 { // The command treats 0 as "unchanged".
		return api.Engine{}, invalid("the weight of an engine must be from 1 to 1000", "")
	}
	return c.setEngine(&fsm.SetEngine{Weight: *in.Weight})
}

// setEngine proposes a change to the engine in the request path.
func (c *call) setEngine(cmd *fsm.SetEngine) (api.Engine, error) {
	v := c.s.cfg.Backend.View()
	n, err := findNode(v, c.r.PathValue("node"))
	if c.caller.scope != nil && (err != nil || !c.caller.scope.includesNode(n.Tags)) {
		err = unknownNode(c.r.PathValue("node"))
	}
	if err != nil {
		return api.Engine{}, err
	}
	cmd.ID, cmd.If = peer.MakeEngineID(n.ID, c.r.PathValue("engine")), c.condition.match
	if old := v.EngineWish(cmd.ID); cmd.Reason == "" && cmd.State == peer.StateDraining && old.State == cmd.State {
		cmd.Reason = old.Reason
	}
	if _, err := c.propose(cmd); err != nil {
		return api.Engine{}, err
	}
	shown := c.caller.scope.filterNode(c.view, api.Node{Engines: c.clusterState(c.view).node(n).Engines})
	for _, e := range shown.Engines {
		if e.ID == cmd.ID {
			return e, nil
		}
	}
	return api.Engine{}, notFound("node %s no longer has the engine", n.Name)
}
