package api

import (
	"context"
	"time"
)

// TurnedAway records that a user was denied a session for a document in the last 24 hours.
type TurnedAway struct {
	User     string    `json:"user"`     // "" for an anonymous user
	Document string    `json:"document"` // "" if the request named no document
	Reason   string    `json:"reason"`   // an explanation for the operator
	Count    int       `json:"count"`    // number of denied requests
	First    time.Time `json:"first"`
	Last     time.Time `json:"last"`
	Node     Ref       `json:"node"` // the node whose door denied them

	Application string `json:"application,omitempty"` // absent for a denied sign-in, which concerns all applications
}

// TurnedAway lists the users who were denied a session at any door in the last 24 hours, latest first. List.Missing names the nodes
// that did not respond. Each door keeps the latest thousand entries.
func (c *Client) TurnedAway(ctx context.Context, opts ...Option) (List[TurnedAway], error) {
	return c.get[List[TurnedAway]](ctx, "/v1/turned-away", opts)
}

// SeatDay counts the seats of one kind that were assigned to users on a day (UTC) and are still assigned.
type SeatDay struct {
	Day   string `json:"day"`  // such as 2027-03-16
	Kind  string `json:"kind"` // named or document
	Taken int    `json:"taken"`
}

// SeatDays lists the days on which seats were taken, the latest first.
func (c *Client) SeatDays(ctx context.Context, opts ...Option) (List[SeatDay], error) {
	return c.get[List[SeatDay]](ctx, "/v1/seats/days", opts)
}
