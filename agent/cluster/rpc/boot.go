package rpc

import (
	"context"
	"net/http"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// Boot is the last start of a node that the node table knows: its number and the
// nonce drawn at it, zero when the node has never reported itself; and where the log of
// whoever answers ends.
type Boot struct {
	api.Meta
	Number    uint64 `json:"number"`
	Nonce     []byte `json:"nonce"`
	LastIndex uint64 `json:"last_index"`
	LastTerm  uint64 `json:"last_term"`
}

// Boot asks a node what start of ours it knows.
func (c *Client) Boot(ctx context.Context, node peer.ID) (Boot, error) {
	var out Boot
	err := c.Call(ctx, node, http.MethodGet, "/v1/internal/boot", nil, &out)
	return out, err
}
