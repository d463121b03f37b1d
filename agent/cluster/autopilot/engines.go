package autopilot

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	// startGrace is how long an engine that is starting may take to become healthy.
	startGrace = 5 * time.Minute
)

// engineHistory is what the leader has seen of the health of one application's engines on one node, in its term.
type engineHistory struct {
	boot    uint64
	healthy bool      // at least one engine is
	since   time.Time // when healthy last changed, or the engines were last occupied; zero while the node is down
	dead    bool      // all engines refused connections in the last report
	starts  time.Time // when the engines began to start, if none has been healthy since
}

// next returns the history after a look at the node. occupied means that the node is not to be judged now; see isOccupied.
func (h engineHistory) next(p peer.Peer, occupied bool, now time.Time) engineHistory {
	if !p.Status.Running() || len(p.Load.Engines) == 0 {
		return engineHistory{}
	}
	healthy := slices.ContainsFunc(p.Load.Engines, func(e peer.EngineLoad) bool { return e.Health == peer.Healthy })
	dead := !slices.ContainsFunc(p.Load.Engines, func(e peer.EngineLoad) bool { return e.Health != peer.Dead })
	switch {
	case h.since.IsZero() || h.boot != p.Boot: // after a reboot, the agent is up long before the engines
		h = engineHistory{boot: p.Boot, since: now, starts: p.Since}
	case h.healthy != healthy, occupied && !healthy:
		h.since = now
	}
	switch {
	case healthy:
		h.starts = time.Time{}
	case h.dead && !dead && h.starts.IsZero(): // an engine has opened its port again; only the first time counts, in case it keeps crashing
		h.starts = now
	}
	h.healthy, h.dead = healthy, dead
	return h
}

// ability returns how well the node serves the application. after is the setting node.replace_after.
func (h engineHistory) ability(after time.Duration, now time.Time) placement.Ability {
	lasted, starting := now.Sub(h.since), now.Sub(h.starts) < startGrace
	switch {
	case h.since.IsZero():
		return placement.Unknown
	case h.healthy && lasted >= max(after, returnGrace):
		return placement.Proven
	case h.healthy && lasted >= returnGrace:
		return placement.Stable
	case h.healthy:
		return placement.Able
	case after > 0 && lasted >= after && !starting:
		return placement.Failed
	}
	return placement.Unknown
}

// isOccupied reports whether a node's engines may be failing their probes for a good reason: one is busy with users or a task.
func isOccupied(v fsm.View, id peer.ID, l peer.Load) bool {
	return slices.ContainsFunc(l.Engines, func(e peer.EngineLoad) bool {
		slow := e.Health == peer.Unhealthy && e.Busy
		return slow && (e.Sessions > 0 || e.InFlight > 0 || len(v.RunsOn(id)) > 0)
	})
}

// assess updates the histories of a node's applications, and sets the fields of out that depend on them.
func (a *Autopilot) assess(v fsm.View, n *fsm.Node, p peer.Peer, out *placement.EngineNode, now time.Time) {
	applications := v.Applications()
	reports := map[string][]peer.EngineLoad{} // by application
	for _, name := range n.Engines {
		application := cmp.Or(fsm.OwnerOf(applications, name), &fsm.Application{}).Name
		engines := reports[application]
		e, reported := p.Load.Engine(name)
		drained := v.EngineWish(peer.MakeEngineID(n.ID, name)).State == peer.StateDraining
		if reported && !drained {
			engines = append(engines, e)
		}
		reports[application] = engines
	}
	histories, best := map[string]engineHistory{}, placement.Unable
	out.Duties = map[placement.Duty]placement.Ability{}
	for application, engines := range reports {
		p.Load.Engines = engines
		histories[application] = a.engines[n.ID][application].next(p, isOccupied(v, n.ID, p.Load), now)
		ability := histories[application].ability(fsm.NodeReplaceAfter.In(v), now)
		if p.Status != peer.StatusAlive && ability >= placement.Able {
			ability = placement.Unknown
		}
		out.Duties[placement.Duty{Application: application}] = ability
		best = max(best, ability)
	}
	a.engines[n.ID] = histories
	out.Stable = out.Stable && best >= placement.Stable
}

// taskDuties returns what the tasks need of a node, except for what a node without engines provides, which is never replaced.
func (a *Autopilot) taskDuties(v fsm.View) map[placement.Duty]bool {
	duties, nodes := map[placement.Duty]bool{}, v.Nodes()
	if !slices.ContainsFunc(nodes, func(n *fsm.Node) bool { return n.State != peer.StateActive }) {
		return nil // Without a standby, it is not worth reading all tasks.
	}
	for _, t := range v.Tasks() {
		if !t.Paused && (t.Tag != "" || t.Program != "") {
			duties[placement.Duty{Tag: t.Tag, Program: t.Program}] = true
		}
	}
	for _, n := range nodes {
		if len(n.Engines) == 0 && n.State == peer.StateActive && a.nodes.Peer(n.ID).Status != peer.StatusFailed {
			maps.DeleteFunc(duties, func(d placement.Duty, _ bool) bool { return canRun(n, d) })
		}
	}
	return duties
}

func canRun(n *fsm.Node, d placement.Duty) bool {
	hasTag := d.Tag == "" || slices.Contains(n.Tags, d.Tag)
	hasProgram := d.Program == "" || slices.Contains(n.Programs, d.Program)
	return hasTag && hasProgram
}

// taskAbility returns how well a node can run the tasks whose tag and program it has.
func taskAbility(p peer.Peer, now time.Time) placement.Ability {
	switch {
	case p.Status != peer.StatusAlive:
		return placement.Unknown
	case now.Sub(p.Since) < returnGrace:
		return placement.Able
	}
	return placement.Proven
}

// awayFor returns how long ago a node with a planned restart stopped, or 0 if it is still draining.
func (a *Autopilot) awayFor(n *fsm.Node, r *fsm.Restart, p peer.Peer, now time.Time) time.Duration {
	if n.Boot == r.Boot && p.Status == peer.StatusAlive {
		delete(a.restartedAt, n.ID)
		return 0
	}
	if _, ok := a.restartedAt[n.ID]; !ok {
		a.restartedAt[n.ID] = now
	}
	return now.Sub(a.restartedAt[n.ID])
}

// duringRestart returns n as placement should see it during a planned restart. It keeps its place, unless it stays away for too long.
func duringRestart(n placement.EngineNode, r *fsm.Restart, away time.Duration) placement.EngineNode {
	if r.Then == peer.StateStandby { // it has no place to keep, and cannot take one now
		return placement.EngineNode{ID: n.ID, Name: n.Name, Priority: n.Priority, State: peer.StateStandby}
	}
	n.Lost, n.Restarting, n.Drained = away >= placement.RestartGrace, false, false
	return n
}
