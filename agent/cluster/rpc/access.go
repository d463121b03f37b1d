package rpc

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/fsm/peer"
)

// Accesses searches a node's access audit log, which records sign-ins, opened documents and denials.
func (c *Client) Accesses(ctx context.Context, node peer.ID, q audit.Query) (api.FoundAccesses, error) {
	values := url.Values{"kind": {string(q.Kind)}, "user": {q.User}, "document": {q.Document}, "limit": {strconv.Itoa(q.Most)}}
	for name, at := range map[string]time.Time{"since": q.Since, "before": q.Before} {
		if !at.IsZero() {
			values.Set(name, at.UTC().Format(time.RFC3339Nano))
		}
	}
	var out api.FoundAccesses
	err := c.Call(ctx, node, http.MethodGet, "/v1/internal/access?"+values.Encode(), nil, &out)
	return out, err
}
