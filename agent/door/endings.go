package door

import (
	"errors"
	"os"
	"syscall"
	"time"

	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/tunnel"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// The door that ends something reports it: the user's door if access ends or the owner is lost, and the owner if the session ends.

// reportEnding counts an ending, and records it unless it is quiet or repeats one of the last minute. A page with several connections
// thus gets one record. It may be called under the lock of a session, so it must not call the owner.
func (d *Door) reportEnding(e session.Ending) {
	if e.Why == ending.NodeLost && d.wasStopped(e.Engine.Node()) {
		e.Why = ending.AgentStopped
	}

	why := e.Why.String()
	d.metrics.endings.WithLabelValues(why, string(e.What)).Inc()
	if e.Quiet || d.cfg.Record == nil {
		return
	}
	if isNew, _ := d.recorded.See(e.Session.Short()+why, d.cfg.Now()); !isNew {
		return
	}
	a := audit.Record{
		Kind: audit.Ended, User: e.User, Document: e.Document, Application: d.applicationOf(e),
		Session: e.Session.Short(), Reason: why,
	}
	if e.Client.IsValid() {
		a.Client = e.Client.String()
	}
	d.cfg.Record(a)
}

// applicationOf returns the name of the application in which something has ended.
func (d *Door) applicationOf(e session.Ending) string {
	former, isKnown := d.applicationNames.Load(e.Engine.Name())
	if isKnown && e.Why == ending.EngineRemoved { // The settings no longer have the application if that was removed too.
		return former.(string)
	}
	return d.settings().OfEngine(e.Engine.Name()).Application.Name
}

// noteApplications updates d.applicationNames.
func (d *Door) noteApplications() {
	for engine := range d.owner.Engines() {
		if name := d.settings().OfEngine(engine).Application.Name; name != "" {
			d.applicationNames.Store(engine, name)
		}
	}
}

// wasStopped reports whether a node is down because its agent has announced that it stops, as in a planned restart.
func (d *Door) wasStopped(node peer.ID) bool {
	dir := d.cfg.Directory()
	hasLeft := dir != nil && dir.Nodes[node].Status == peer.StatusLeft
	return hasLeft || d.peers.Stopping(node)
}

// endingOf returns the reason if err means that this door has given up a WebSocket or a stream. It returns 0 if an end has disconnected.
func endingOf(err error) ending.Reason {
	_, badFrame := errors.AsType[*tunnel.FrameError](err)
	_, silentEngine := errors.AsType[*upstream.TimeoutError](err)
	switch {
	case errors.Is(err, tunnel.ErrIdle):
		return ending.WebSocketIdle
	case errors.Is(err, tunnel.ErrClosed):
		return ending.AgentStopped
	case badFrame:
		return ending.BadFrame
	case silentEngine:
		return ending.StreamIdle
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, syscall.ETIMEDOUT):
		return ending.Stalled
	case errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH): // A timeout is reported so after an ICMP error.
		return ending.Stalled
	}
	return 0
}

// openStream registers a user's request whose response is an event stream. abort must end it without blocking. The caller must call
// closeStream.
func (d *Door) openStream(r *request, of *session.Party, abort func()) *admission {
	a := r.admit(of)
	a.end = func(why ending.Reason) {
		d.reportEnding(session.Ending{Party: *of, What: session.EndedStream, Why: why})
		abort()
	}
	d.admissions.add(a)
	return a
}

// closeStream unregisters an event stream that has ended with err, and reports the ending if it was this door's. a may be nil.
func (d *Door) closeStream(a *admission, err error) {
	if wasOpen := d.admissions.remove(a); !wasOpen || err == nil {
		return
	}

	e := session.Ending{Party: *a.Party, What: session.EndedStream, Why: endingOf(err)}
	node, dir := a.Engine.Node(), d.cfg.Directory()
	switch {
	case isClientError(err), node == d.cfg.Self, dir == nil: // The owner reports what it ends.
	case d.sockets.isClosing():
		e.Why = ending.AgentStopped
	case d.peers.IsLost(dir, node):
		e.Why = ending.NodeLost
	case e.Why == 0:
		d.reportIfLost(e)
	}

	if e.Why != 0 {
		d.reportEnding(e)
	}
}

// reportIfLost handles a connection that has broken without a known reason. If it went through another node, and a check finds that
// node lost, it reports the ending, because an agent that has crashed cannot.
func (d *Door) reportIfLost(e session.Ending) {
	node := e.Engine.Node()
	if node == d.cfg.Self {
		return
	}

	checked := d.peers.Check(node)
	d.spawn(func() {
		<-checked
		if dir := d.cfg.Directory(); dir != nil && d.peers.IsLost(dir, node) && !d.announcesStop(node) {
			e.Why = ending.NodeLost
			d.reportEnding(e)
		}
	})
}

// announcesStop waits for a sign that a node has stopped as planned, and so has recorded its endings itself. Such an agent cuts its
// streams before it leaves gossip.
func (d *Door) announcesStop(node peer.ID) bool {
	const every, polls = 100 * time.Millisecond, 50

	if d.cfg.Directory().Nodes[node].DoorDown { // Its last load report may have said that it is stopping.
		return true
	}
	for range polls {
		if d.wasStopped(node) || cadence.Sleep(d.life.ctx, every) != nil {
			return true
		}
	}
	return false
}

// party returns whose request this is.
func (x *exchange) party() *session.Party {
	return &session.Party{Session: x.session, Engine: x.engine, User: x.user, Document: x.document, Client: x.req.client.addr.IP}
}

// party returns whose request this is. It may be called only on the entry door.
func (x *fastPath) party() *session.Party {
	r, b := x.r, &x.binding
	return &session.Party{Session: b.Session, Engine: b.Engine, User: string(r.user), Document: string(r.document), Client: r.client.addr.IP}
}
