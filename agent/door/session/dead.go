package session

import (
	"slices"

	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/transport"
)

// A failure to connect to an engine says where new work goes. A connection that is in use ends only if it is lost itself.

// Remote is an Engine that may run on another machine.
type Remote interface {
	// Silent reports whether the engine's machine has shown no sign of life for long.
	Silent() bool
	// Responds reports whether the engine's machine has accepted or refused the last connection.
	Responds() bool
	// CheckConnections takes the open connections as evidence of the engine's health, and returns those that have long gone unacknowledged.
	// The result is not nil.
	CheckConnections(open []transport.Socket) (lost upstream.Sockets)
}

// Responds reports whether the engine's machine has accepted or refused the last connection.
func (e *LocalEngine) Responds() bool {
	remote, canTell := e.Engine.(Remote)
	return !canTell || remote.Responds()
}

// isSilent reports whether the engine's machine has been unreachable for so long that it counts as gone.
func (e *LocalEngine) isSilent() bool {
	remote, canTell := e.Engine.(Remote)
	return canTell && remote.Silent()
}

// DropDead handles the engines to which no connection opens. It must be called about once a second. hasAlternative reports whether the
// users of a dead engine can continue elsewhere.
func (o *Owner) DropDead(hasAlternative func(*LocalEngine) bool) {
	for _, e := range o.Engines() {
		open, lost := o.checkConnections(e)
		f := o.dead(e)
		if f == nil {
			continue
		}

		// A server that has stopped listening may wait for its idle connections before it exits and restarts, as Node.js does.
		if e.Responds() {
			e.Pool.CloseIdle()
		}

		// Without an alternative, even lost connections stay, because the network may return (ADR 0107).
		cutsLost := lost != nil && e.isSilent() && hasAlternative(e)
		if cutsLost {
			e.Pool.CutSilent(upstream.Outage{Only: lost})
		}

		// The engine may be restarting.
		if f.DeadFor < o.cfg.Limits(e.Name()).FailAfter {
			continue
		}
		if cutsLost {
			o.disconnectLost(open, lost)
		}

		// The sessions have not ended, so they stay listed here until they take the other route.
		if o.routes().WorksElsewhere(e.Name(), o.cfg.Self) {
			continue
		}

		// Sessions that have something open stay. The engine may only have stopped listening to let its users finish, or have lost its name.
		o.table.drop(e, ending.EngineDead, true)

		// Silence does not prove that the server has lost its sessions. If they stopped counting, a drain would finish without them.
		if !e.isSilent() || cutsLost {
			o.expireDropped(e)
		}
	}
}

// checkConnections shows an engine that does not respond all connections to it. It returns what the sessions have open there, and the
// connections that are lost. Both are nil if the engine responds.
func (o *Owner) checkConnections(e *LocalEngine) (open []cut, lost upstream.Sockets) {
	remote, canTell := e.Engine.(Remote)
	if !canTell || remote.Responds() {
		return nil, nil
	}

	// A session that continues elsewhere may have left something open on e.
	o.table.each(func(r *Session) {
		open = append(open, slices.DeleteFunc(r.cuts(ending.EngineDead), func(c cut) bool { return c.row.Engine != e })...)
	})

	all := e.Pool.Sockets()
	for _, c := range open {
		for _, w := range c.sockets {
			all = append(all, w.Upstream())
		}
	}
	return open, remote.CheckConnections(all)
}

// disconnectLost ends those WebSockets and event streams of the cuts whose connections are lost.
func (o *Owner) disconnectLost(open []cut, lost upstream.Sockets) {
	for i := range open {
		open[i].sockets = slices.DeleteFunc(open[i].sockets, func(w Socket) bool { return !lost[w.Upstream()] })
	}
	o.disconnectAmong(lost, open)
}
