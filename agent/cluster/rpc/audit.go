package rpc

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"strconv"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// AuditSum is what a server's audit rows of some revisions come to.
type AuditSum struct {
	api.Meta
	fsm.AuditDigest
	Level uint32 // rows of another feature level may have other fields
}

// SumAudit asks a server for the sum of its audit rows between two revisions.
func (c *Client) SumAudit(ctx context.Context, node peer.ID, from, to uint64) (AuditSum, error) {
	q := url.Values{"from": {strconv.FormatUint(from, 10)}, "to": {strconv.FormatUint(to, 10)}}
	var out AuditSum
	err := c.Call(ctx, node, http.MethodGet, "/v1/internal/audit?"+q.Encode(), nil, &out)
	if not := (*consensus.NotSentError)(nil); errors.As(err, &not) {
		err = not.Err // nothing depends on whether it was
	}
	return out, err
}
