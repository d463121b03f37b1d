package agent

import (
	"fmt"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/fsm"
)

// placedOf explains why a session was placed on its engine.
func placedOf(s door.SessionInfo) *api.Placed {
	c := s.Choice
	out := &api.Placed{Engines: c.Engines}
	among := fmt.Sprintf("of the %d engines that accepted new sessions at the time", c.Engines)
	switch {
	case s.Moved != nil && s.Moved.Why == door.MovedOnRequest:
		out.Code, out.Reason = api.PlacedRequested, "an operator moved it here"
	case s.Moved != nil || c.Moved:
		out.Code, out.Reason = api.PlacedMoved, "its previous engine was unavailable or no longer accepted it"
	case c.Adopted:
		out.Code, out.Reason = api.PlacedReturned, "it was already on this engine when the agent started"
	case c.Keyed:
		out.Code, out.Reason = api.PlacedKey, "the key that the client sends maps to this engine"
	case c.Engines <= 1:
		out.Code, out.Reason = api.PlacedOnly, "no other engine accepted new sessions at the time"
	case c.ByDocument:
		out.Code, out.Reason = api.PlacedDocument, fmt.Sprintf("it was the best engine that had the document in memory (%d %s)", c.Holders, among)
	default:
		out.Code, out.Reason = api.PlacedBest, "placement.strategy chose it as the best "+among
	}
	return out
}

// seatOf returns a session's seat, or nil if it needs none.
func seatOf(v fsm.View, id fsm.SessionID) *api.SessionSeat {
	seat := v.Seat(id)
	if seat == nil {
		return nil
	}
	out := &api.SessionSeat{Kind: string(seat.Kind)}
	document := seat.Document
	if seat.Kind == fsm.SeatNamed {
		document = ""
	}
	if a := v.Assignment(seat.Kind, seat.User, document); a != nil {
		out.Since = a.Since.Time()
	}
	return out
}
