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

// AuditSum is a digest of a node's audit rows in a range of revisions.
type AuditSum struct {
	api.Meta
	fsm.AuditDigest
	Level uint32 // the feature level; rows may have different fields at different levels
}

// SumAudit returns the digest of a node's audit rows between two revisions.
func (c *Client) SumAudit(ctx context.Context, node peer.ID, from, to uint64) (AuditSum, error) {
	q := url.Values{"from": {strconv.FormatUint(from, 10)}, "to": {strconv.FormatUint(to, 10)}}
	var out AuditSum
	err := c.Call(ctx, node, http.MethodGet, "/v1/internal/audit?"+q.Encode(), nil, &out)
	if not := (*consensus.NotSentError)(nil); errors.As(err, &not) {
		err = not.Err // for a read, it does not matter whether the call was sent
	}
	return out, err
}
