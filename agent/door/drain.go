package door

import (
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/fsm/peer"
)

// probeLag is how long a load balancer or an edge may take to notice that it should avoid a door. HAProxy needs three failed probes,
// which are two seconds apart.
const probeLag = 10 * time.Second

// longTransfer is the size from which a drain waits for an upload or a download. Smaller ones finish while the agent stops, and
// counting them would keep a busy door from ever being drained.
const longTransfer = 1 << 20

// draining holds what a drain of the node needs to know about the door.
type draining struct {
	streams    atomic.Int64  // the number of its users' responses without a length and long transfers
	sockets    atomic.Int64  // the number of WebSockets, whichever door they came through
	resumable  atomic.Int64  // how many of them their pages can replace
	probed     atomic.Bool   // a load balancer has requested the status page with drainParameter
	generation atomic.Uint32 // counts the calls of RetireConnections; older connections are closed after a request
}

func (d *draining) countSocket(resumable bool, change int64) {
	d.sockets.Add(change)
	if resumable {
		d.resumable.Add(change)
	}
}

// ResumableStreams returns how many of Streams would continue after a restart of the agent, if their apps kept running.
func (d *Door) ResumableStreams() int { return int(d.draining.resumable.Load()) }

// Streams counts what would be cut if the agent exited now: the WebSockets, event streams, long transfers and slow requests at this door
// and at the local engines. A request is slow if an earlier call has already found it in progress, so call Streams every second.
func (d *Door) Streams() int {
	slow := 0
	for _, e := range d.owner.Engines() {
		slow += e.Pool.Slow()
	}
	for _, pool := range d.peers.All() {
		slow += pool.Slow()
	}
	return int(d.draining.sockets.Load()) + max(slow, int(d.draining.streams.Load())) // A long download may count as both.
}

// ExpiredSessions counts the expired sessions whose users would still return to the local engines.
func (d *Door) ExpiredSessions() int { return d.traces.Expired(d.routes().Has) }

// stateForReturning is like assignedState, for a user who returns to their work.
func (d *Door) stateForReturning(e peer.EngineID) peer.State {
	state := d.assignedState(e)
	if state != peer.StateDraining || d.cfg.DrainAdmits == nil {
		return state
	}

	_, isOverdue := d.overdueEngines.Load(e.Name())
	if !isOverdue && d.cfg.DrainAdmits(e) {
		return peer.StateActive
	}
	return state
}

// CloseSharedSessions ends all sessions of a shared engine that this node knows, at the deadline of its drain. No user returns to the
// engine until it has been activated, although the counts of other nodes may show sessions for a moment longer.
func (d *Door) CloseSharedSessions(engine string) {
	d.overdueEngines.Store(engine, nil)
	d.owner.EndShared(engine, ending.Drained)
}

// forgetEndedDrains removes the engines that no longer drain from d.overdueEngines.
func (d *Door) forgetEndedDrains() {
	for name := range d.overdueEngines.Range {
		if d.assignedState(peer.MakeEngineID(d.cfg.Self, name.(string))) != peer.StateDraining {
			d.overdueEngines.Delete(name)
		}
	}
}

// DivertLag returns how long load balancers and edges may keep sending new connections to this door after it has asked them to stop (see
// Directory.Avoided).
func (d *Door) DivertLag() time.Duration {
	lag := d.settings().ShutdownDelay
	if dir := d.cfg.Directory(); d.draining.probed.Load() || dir != nil && dir.Nodes[d.cfg.Self].AtEdge {
		return max(lag, probeLag)
	}
	return lag
}

// RetireConnections asks the users who are connected now to use new connections for further requests. It interrupts nothing.
func (d *Door) RetireConnections() {
	d.draining.generation.Add(1)
	if s := d.servers.http2; s != nil {
		s.GoAway()
	}
}

// retired reports whether an HTTP/1.x connection should close after the current request, because RetireConnections was called after
// its first request. Connections that are pinned for NTLM stay open, because NTLM needs several requests on one connection.
func (d *Door) retired(c *clientConn) bool {
	now := d.draining.generation.Load() + 1
	if c.generation == 0 {
		c.generation = now
	}
	return c.generation != now && !c.pinned()
}
