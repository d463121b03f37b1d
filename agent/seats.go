package agent

import (
	"context"
	"errors"
	"time"

	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/license/seats"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// admitSession requests a seat for a session that the door is opening, if its application uses seats.
func admitSession(ctx context.Context, v fsm.View, allocator *seats.Allocator, o door.Opening) error {
	if !v.TakesSeats(o.Engine.Name()) {
		return nil
	}
	session := seats.Session{ID: fsm.SessionID(o.Session), Engine: o.Engine.Name(), User: o.User, Document: o.Document, Machine: o.Client}
	for _, id := range o.Siblings {
		session.Siblings = append(session.Siblings, fsm.SessionID(id))
	}
	var err error
	switch {
	case o.AskOnly && o.Known && v.Seat(session.ID) != nil:
	case o.AskOnly:
		err = allocator.Check(ctx, session)
	default:
		err = allocator.Admit(ctx, session, o.Known)
	}
	var none *seats.Refusal
	if errors.As(err, &none) {
		return &door.NoSeat{Text: none.Text, Free: none.Free, Away: none.Unreachable}
	}
	return err
}

// seatMember assigns or revokes a user's group-based seat if the user's group membership requires a change.
func seatMember(ctx context.Context, n *node.Node, m door.Membership) error {
	v := n.View()
	c := v.SeatChange(m.User, m.In)
	if m.Opens {
		c = v.SeatOnOpening(m.User, m.In, fsm.StampOf(n.Now()))
	}
	if c == nil {
		return nil
	}
	c.Node = n.Self
	_, err := n.Propose(ctx, c)
	return err
}

// seatedSessions returns the door's sessions that use seats.
func seatedSessions(d *door.Door, v fsm.View) []seats.Session {
	var out []seats.Session
	names := document.NamesIn(v)
	for _, s := range d.Sessions(func(s door.SessionInfo) bool { return v.TakesSeats(s.Engine.Name()) }) {
		one := seats.Session{ID: fsm.SessionID(s.ID), Engine: s.Engine.Name(), User: s.User, Document: names.Key(s.First), Machine: s.Client, Seen: s.LastSeen}
		one.Busy = s.InFlight+s.WebSockets > 0
		out = append(out, one)
	}
	return out
}

// lostSince reports whether a node is down, and since when. The time is never earlier than this agent's start or the time when the
// node joined.
func lostSince(v fsm.View, p peer.Peer, started time.Time) (time.Time, bool) {
	if p.Status == peer.StatusAlive || p.Status == peer.StatusSuspect {
		return time.Time{}, false
	}
	since := p.Since
	if since.Before(started) {
		since = started
	}
	if n := v.Node(p.ID); n != nil && since.Before(n.Joined.Time()) {
		since = n.Joined.Time()
	}
	return since, true
}
