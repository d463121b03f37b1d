package rpc

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// FiguresQuery says which figures a node is asked for; its zero value is all that it has of the cluster.
type FiguresQuery struct {
	Own   bool // the node's own, not the cluster's
	Since time.Time
	Step  time.Duration
	Nodes bool // with the sessions of each node
}

// Figures are what a node has of the last day.
func (c *Client) Figures(ctx context.Context, node peer.ID, q FiguresQuery) (api.Figures, error) {
	values := url.Values{}
	if q.Own {
		values.Set("own", "true")
	}
	if q.Nodes {
		values.Set("nodes", "true")
	}
	if !q.Since.IsZero() {
		values.Set("since", q.Since.Format(time.RFC3339))
	}
	if q.Step > 0 {
		values.Set("step", q.Step.String())
	}
	var out api.Figures
	err := c.Call(ctx, node, http.MethodGet, "/v1/internal/figures?"+values.Encode(), nil, &out)
	return out, err
}
