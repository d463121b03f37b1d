package rpc

import (
	"context"
	"net/http"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// Log is the end of a node's log; query is that of GET /v1/nodes/{id}/log.
func (c *Client) Log(ctx context.Context, node peer.ID, query string) (api.NodeLog, error) {
	var out api.NodeLog
	err := c.Call(ctx, node, http.MethodGet, "/v1/internal/log?"+query, nil, &out)
	return out, err
}

// Doctor has a node examine itself.
func (c *Client) Doctor(ctx context.Context, node peer.ID) (api.Doctor, error) {
	var out api.Doctor
	err := c.Call(ctx, node, http.MethodPost, "/v1/internal/doctor", nil, &out)
	return out, err
}

// SavedSnapshots are those that a node has saved by itself.
func (c *Client) SavedSnapshots(ctx context.Context, node peer.ID) (api.List[api.SavedSnapshot], error) {
	var out api.List[api.SavedSnapshot]
	err := c.Call(ctx, node, http.MethodGet, "/v1/internal/snapshots", nil, &out)
	return out, err
}

// TurnedAway are those who got no session at a node's door.
func (c *Client) TurnedAway(ctx context.Context, node peer.ID) (api.List[api.TurnedAway], error) {
	var out api.List[api.TurnedAway]
	err := c.Call(ctx, node, http.MethodGet, "/v1/internal/turned-away", nil, &out)
	return out, err
}
