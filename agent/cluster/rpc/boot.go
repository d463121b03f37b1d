package rpc

import (
	"context"
	"net/http"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// Boot holds the number and nonce of the calling node's last start according to the responding node's table; both are zero if it
// has never reported a start. LastIndex and LastTerm are the end of the responding node's log.
type Boot struct {
	api.Meta
	Number    uint64 `json:"number"`
	Nonce     []byte `json:"nonce"`
	LastIndex uint64 `json:"last_index"`
	LastTerm  uint64 `json:"last_term"`
}

// Boot queries another node for its record of this node's last start.
func (c *Client) Boot(ctx context.Context, node peer.ID) (Boot, error) {
	var out Boot
	err := c.Call(ctx, node, http.MethodGet, "/v1/internal/boot", nil, &out)
	return out, err
}
