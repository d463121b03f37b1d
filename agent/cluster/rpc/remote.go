package rpc

import (
	"context"
	"net/http"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// Log returns the latest lines of a node's log. query is the query string of GET /v1/nodes/{id}/log.
func (c *Client) Log(ctx context.Context, node peer.ID, query string) (api.NodeLog, error) {
	var out api.NodeLog
	err := c.Call(ctx, node, http.MethodGet, "/v1/internal/log?"+query, nil, &out)
	return out, err
}

// Doctor runs the diagnostic checks on a node.
func (c *Client) Doctor(ctx context.Context, node peer.ID) (api.Doctor, error) {
	var out api.Doctor
	err := c.Call(ctx, node, http.MethodPost, "/v1/internal/doctor", nil, &out)
	return out, err
}

// SavedSnapshots lists a node's automatic snapshots.
func (c *Client) SavedSnapshots(ctx context.Context, node peer.ID) (api.List[api.SavedSnapshot], error) {
	var out api.List[api.SavedSnapshot]
	err := c.Call(ctx, node, http.MethodGet, "/v1/internal/snapshots", nil, &out)
	return out, err
}

// TurnedAway lists the users to whom a node's door denied a session.
func (c *Client) TurnedAway(ctx context.Context, node peer.ID) (api.List[api.TurnedAway], error) {
	var out api.List[api.TurnedAway]
	err := c.Call(ctx, node, http.MethodGet, "/v1/internal/turned-away", nil, &out)
	return out, err
}
