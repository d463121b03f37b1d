package rpc

import (
	"context"
	"net/http"
	"net/url"
	"strconv"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// Output reads the output of a task attempt that ran on another node.
func (c *Client) Output(ctx context.Context, node peer.ID, fence uint64, from int64) (api.OutputPage, error) {
	q := url.Values{"fence": {strconv.FormatUint(fence, 10)}, "from": {strconv.FormatInt(from, 10)}}
	var out api.OutputPage
	err := c.Call(ctx, node, http.MethodGet, "/v1/internal/output?"+q.Encode(), nil, &out)
	return out, err
}
