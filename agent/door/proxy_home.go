package door

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// Homes ties documents to the nodes that may write their files. Package home describes the methods.
type Homes interface {
	Enabled() bool
	Route(document string) *placement.Home
	Enter(ctx context.Context, document string, open bool) (leave func(), err error)
	HandOver(ctx context.Context, document string, to peer.ID) error
}

func (d *Door) hasHomes() bool { return d.cfg.Homes != nil && d.cfg.Homes.Enabled() }

// mayNeedHome reports whether a request must take the slow path, because only that calls enterHome.
func (d *Door) mayNeedHome(document []byte) bool { return len(document) > 0 && d.hasHomes() }

// hashHidesHome reports whether the document needs a home, but has so long a name that owners get only its hash. Every node would
// then write to its files.
func (x *exchange) hashHidesHome() bool {
	if !x.d.mayNeedHome(x.req.document) {
		return false
	}
	for i := range x.set.Session.Documents {
		if name := x.set.Session.Documents[i].appendName(nil, x.req.Request); len(name) > 0 {
			return len(name) > maxDocumentKey && x.d.homeOf(x.set.Application.DocumentKey(string(name))) != nil
		}
	}
	return false
}

// homeOf returns where a document's sessions belong, or nil if they can be anywhere.
func (d *Door) homeOf(document string) *placement.Home {
	if document == "" || !d.hasHomes() {
		return nil
	}
	return d.cfg.Homes.Route(document)
}

// enterHome refuses a request unless this node may serve its document. Otherwise the caller must call leave after the request.
func (d *Door) enterHome(ctx context.Context, c *session.Claim) (leave func(), f *session.Failure) {
	if !d.hasHomes() {
		return func() {}, nil
	}
	s, open := d.owner.Lookup(c.Session)
	// Check for an ended or moved session first. Otherwise the door would send an ended session to the home, which would reopen it.
	if f := d.owner.Departed(*c); f != nil && !open {
		return nil, f
	}
	switch leave, err := d.cfg.Homes.Enter(ctx, cmp.Or(c.Document, s.First), open); {
	case errors.Is(err, placement.ErrNoHomeHere):
		return nil, session.Refuse(session.RefusedNoHome)
	case err != nil:
		return nil, session.Refuse(session.RefusedNotHome)
	case leave != nil:
		c.AtHome = !d.life.shuttingDown.Load()
		return leave, nil
	}
	return func() {}, nil
}

// disputes reports whether a node has refused a request on the grounds that it is not the document's home, or that the document has none,
// although this door's copy of the cluster state says that the node may serve the document.
func (x *exchange) disputes(r session.Refusal, node peer.ID) bool {
	if r == session.RefusedNoHome {
		home := x.d.homeOf(x.document)
		return home != nil && home.Node == node
	}
	return r == session.RefusedNotHome && x.d.homeOf(x.document).Allows(node)
}

// Documents returns the documents that have sessions or unfinished requests on this node.
func (d *Door) Documents() []string { return d.owner.Documents() }

// Displace ends the local sessions of a document. If move is true, it tries to move them first.
func (d *Door) Displace(ctx context.Context, document string, move bool) {
	for _, s := range d.Sessions(func(s session.Info) bool { return slices.Contains(s.Documents, document) }) {
		// Keep a session that has just moved here, because this node may not know yet that it is the document's next home.
		if s.Moved != nil && d.wall().Sub(s.Moved.At) < takeTimeout {
			continue
		}
		// A session that moved here but has had no request was waiting for this node to become the document's home. That will no longer
		// happen, so move the session on even if move is false.
		if move || s.Moved != nil && s.Requests == 0 {
			if to, err := d.ChooseMove(ctx, s.ID, nil); err == nil {
				_, _ = d.MoveSession(ctx, s.ID, to, ending.HomeMoved) // if the move fails, the session is closed below
			}
		}
		if _, moving := d.moving.Load(s.ID); !moving && d.owner.Has(s.ID) {
			d.CloseSession(s.ID, ending.HomeMoved)
		}
	}
}
