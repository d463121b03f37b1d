package home

import (
	"cmp"
	"context"
	"time"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Some frameworks end a job when its page leaves. So for a pause, a stop of the agent or a drain's deadline, the engine first stops the
// app, and only then do its sessions end. The engine also decides whether the app gets new requests meanwhile. See ADR 0121.

// finish is the progress of that first step. Homes.mu guards it.
type finish struct {
	began        time.Time // zero unless the app must stop
	serves, done bool      // the last result of Engine.Stop
}

// isOverdue reports whether the deadline of a node's drain has passed. n may be nil.
func isOverdue(n *fsm.Node, now time.Time) bool {
	hasDeadline := n != nil && n.State == peer.StateDraining && n.StateUntil != 0
	return hasDeadline && !now.Before(n.StateUntil.Time())
}

// mustStop reports whether an app whose home is this node must stop even if it has users. The caller holds h.mu.
func (h *Homes) mustStop(d document) bool {
	v := h.node.View()
	a, isApp := h.apps[d.key()]
	isDue := h.halts(d) || !a.stays && isOverdue(v.Node(h.node.Self), h.node.Now())
	return isApp && isDue && v.Home(d.library, d.name).IsAt(h.node.Self)
}

// advanceFinish asks the engine to stop an app if that is due. obstacle says why its files could not be published afterward.
func (h *Homes) advanceFinish(ctx context.Context, a app, obstacle string) {
	h.mu.Lock()
	isStuck := !h.leaving && cmp.Or(obstacle, h.obstacleOf(a.document)) != ""
	if !h.mustStop(a.document) || isStuck {
		if o := h.holds[a.key()]; o != nil {
			o.finish = finish{}
		}
		h.mu.Unlock()
		return
	}

	o := h.holdOf(a.document)
	held := !o.finish.began.IsZero() && !o.finish.serves || h.leaving // The first step may meet a request on its way to the engine.
	o.finish.began = cmp.Or(o.finish.began, time.Now())
	was := o.finish
	h.mu.Unlock()

	next := finish{began: was.began, done: true}
	if !was.done && time.Since(was.began) < StopWithin { // The limit is for an engine that hangs.
		next.serves, next.done = a.engine.Stop(ctx, a.listed, held)
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	if o.finish == was { // Otherwise another pause has begun.
		o.finish = next
	}
}

// servesOn reports whether an app that must stop still gets new requests. The caller holds h.mu.
func (h *Homes) servesOn(d document) bool {
	o := h.holds[d.key()]
	return o != nil && o.finish.serves && !h.leaving
}

// holdsRequests reports whether an app's new requests must wait for its stop. The caller holds h.mu.
func (h *Homes) holdsRequests(d document) bool {
	o := h.holds[d.key()]
	isStopping := h.halts(d) || o != nil && !o.finish.began.IsZero()
	return isStopping && !h.servesOn(d)
}

// isFinishing reports whether an app must stop, and has not yet. The caller holds h.mu.
func (h *Homes) isFinishing(d document) bool {
	o := h.holds[d.key()]
	return h.mustStop(d) && (o == nil || !o.finish.done)
}

// KeepsSessions reports whether the sessions of a document outlast a drain's deadline for now, because it is an app that is finishing
// its work, or for which IsStuck is true.
func (h *Homes) KeepsSessions(name string) bool {
	d, _ := locate(h.node.View(), name)
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.isFinishing(d) || h.obstacleOf(d) != ""
}
