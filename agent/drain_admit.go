package agent

import (
	"slices"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// This file decides whom a drain waits for, and whom it still admits.

// keepsEngine reports whether an engine's sessions can outlast this node's drain. They can if the engine is shared, or if only the agent
// restarts.
func (d *drainer) keepsEngine(v fsm.View, name string) bool {
	if v.IsShared(name) {
		return true
	}
	if planned := v.Restart(d.Self); planned == nil || !planned.Exit {
		return false
	}
	restartsToo := d.runsApps(name) && !v.KeepsApps(d.Self)
	return !restartsToo && d.directory().KeepsWork(peer.MakeEngineID(d.Self, name))
}

func (d *drainer) runsApps(name string) bool {
	return slices.ContainsFunc(d.restart.Engines(), func(e *engine.Engine) bool { return e.Name() == name && e.RunsApps() })
}

// keeps reports whether a session outlasts this node's drain. One that holds a document's home here must end, so that the home can move.
func (d *drainer) keeps(v fsm.View, s session.Info) bool {
	return d.keepsEngine(v, s.Engine.Name()) && !d.blocksHome(s)
}

// blocksHome reports whether a session uses a document whose home must leave this node.
func (d *drainer) blocksHome(s session.Info) bool {
	return slices.ContainsFunc(s.Documents, func(document string) bool {
		home := d.homes.Route(document)
		return home != nil && home.Node == d.Self && !d.homes.Stays(document)
	})
}

// awaited returns the number of sessions that a drain of this node waits for.
func (d *drainer) awaited(v fsm.View) (n int) {
	for _, l := range d.door.Loads() {
		switch {
		case !d.keepsEngine(v, l.Name):
			n += l.Sessions
		case d.homes.MustMove(v) > 0:
			n += len(d.sessions(func(s session.Info) bool { return s.Engine.Name() == l.Name && !d.keeps(v, s) }))
		}
	}
	return n
}

// sessions is like Door.Sessions, but calls chosen without the door's locks.
func (d *drainer) sessions(chosen func(session.Info) bool) []session.Info {
	return slices.DeleteFunc(d.door.Sessions(nil), func(s session.Info) bool { return !chosen(s) })
}

// admits implements door.Config.DrainAdmits.
func (d *drainer) admits(id peer.EngineID) bool {
	v := d.View()
	n, planned := v.Node(d.Self), v.Restart(d.Self)
	inUse := slices.ContainsFunc(d.door.Loads(), func(l peer.EngineLoad) bool { return l.Name == id.Name() && l.Sessions > 0 })
	switch {
	case v.IsShared(id.Name()): // Only the engine's own drain matters, and that also waits for the sessions at other nodes.
		return inUse || d.directory().SharedRoutes().AddOthers(d.Self, peer.EngineLoad{Name: id.Name()}).Sessions > 0
	case n == nil, v.EngineWish(id).State == peer.StateDraining && !inUse:
		return false
	case n.State == peer.StateActive: // Only the engine drains.
		return true
	case planned == nil:
		return d.stillWaits(v)
	case planned.Then == peer.StateStandby: // A standby took nobody back before its restart either.
		return false
	}
	isBack := planned.Boot < d.restart.Boot && planned.Then == peer.StateActive
	return isBack || d.keepsEngine(v, id.Name()) || d.stillWaits(v)
}

// stillWaits reports whether an operator's drain of this node waits for anything. Once it has not, it does not again until the node has
// been active, because the operator may then stop the machine. The cluster's own drains do not count, because the license may need their
// node's place.
func (d *drainer) stillWaits(v fsm.View) bool {
	n := v.Node(d.Self)
	if n == nil || v.Cached() {
		return false
	}
	if n.State != peer.StateDraining || !n.DrainedByOperator() {
		d.admitting.Store(n.State == peer.StateActive)
		return false
	}
	complete := d.drained(v, n.Modified) && len(v.RunsOn(d.Self)) == 0
	if complete || d.isOverdue(n) && !d.exitAwaitsRun(v) {
		d.admitting.Store(false)
	}
	return d.admitting.Load()
}

// isOverdue reports whether the deadline of the node's drain has passed.
func (d *drainer) isOverdue(n *fsm.Node) bool {
	return n.State == peer.StateDraining && n.StateUntil != 0 && !d.Now().Before(n.StateUntil.Time())
}

// exitAwaitsRun reports whether a planned restart has to wait for a run, so that turning users away would gain nothing. The reload of
// an app does not count, because it may itself be waiting for those users.
func (d *drainer) exitAwaitsRun(v fsm.View) bool {
	if planned := v.Restart(d.Self); planned == nil || !planned.Exit {
		return false
	}
	return slices.ContainsFunc(v.RunsOn(d.Self), func(o *fsm.Occurrence) bool { return !d.runsApps(o.Engine) })
}
