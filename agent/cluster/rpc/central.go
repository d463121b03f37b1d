package rpc

import (
	"context"
	"net/http"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// MoveCentral asks the leader to hand its role to the voter to, or to any.
func (c *Client) MoveCentral(ctx context.Context, leader, to peer.ID) error {
	return c.Call(ctx, leader, http.MethodPost, "/v1/internal/move", MoveRequest{To: to, Token: credential(ctx)}, new(api.Nothing))
}

// MoveRequest asks the leader to hand its role over.
type MoveRequest struct {
	To    peer.ID `json:"to"`
	Token string  `json:"token,omitempty"` // of whoever asked; absent: the sender vouches
}

// ForgetRequest names whom to take out of Raft; For is set by a node that passes
// the request on to the leader.
type ForgetRequest struct {
	For peer.ID `json:"for,omitempty"`
}

// RemoveFromRaft asks a node, which passes it on to the leader, to remove a server from Raft's configuration; ""
// is this node itself. The server stays a member of the cluster, and the autopilot adds it again without a vote.
func (c *Client) RemoveFromRaft(ctx context.Context, node, id peer.ID) error {
	return c.Call(ctx, node, http.MethodPost, "/v1/internal/forget", ForgetRequest{For: id}, new(api.Nothing))
}
