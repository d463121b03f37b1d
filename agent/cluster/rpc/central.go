package rpc

import (
	"context"
	"net/http"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// MoveCentral asks the leader to transfer leadership to the given voter, or to any voter if to is empty.
func (c *Client) MoveCentral(ctx context.Context, leader, to peer.ID) error {
	return c.Call(ctx, leader, http.MethodPost, "/v1/internal/move", MoveRequest{To: to, Token: credential(ctx)}, new(api.Nothing))
}

// MoveRequest asks the leader to transfer leadership.
type MoveRequest struct {
	To    peer.ID `json:"to"`
	Token string  `json:"token,omitempty"` // the caller's token; if empty, the sending node vouches for the request
}

// ForgetRequest asks for the sender to be removed from Raft. A node that forwards the request to the leader sets For to the
// original sender.
type ForgetRequest struct {
	For peer.ID `json:"for,omitempty"`
}

// RemoveFromRaft asks the leader, through node, to remove id from Raft's configuration. An empty id means this node. The removed
// node stays in the node table, and the autopilot adds it again as a non-voter.
func (c *Client) RemoveFromRaft(ctx context.Context, node, id peer.ID) error {
	return c.Call(ctx, node, http.MethodPost, "/v1/internal/forget", ForgetRequest{For: id}, new(api.Nothing))
}
