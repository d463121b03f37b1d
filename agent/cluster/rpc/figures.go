package rpc

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// FiguresQuery selects statistics. The zero value selects all cluster-wide statistics that the node has.
type FiguresQuery struct {
	Own   bool // return the node's own statistics instead of the cluster's
	Since time.Time
	Step  time.Duration
	Nodes bool // include each node's session counts
}

// Figures returns a node's statistics for the last day.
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
