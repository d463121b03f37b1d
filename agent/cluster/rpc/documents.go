package rpc

import (
	"context"
	"net/http"
	"net/url"
	"strconv"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm/peer"
)

// ListedDocuments is the list of all documents of one engine.
type ListedDocuments struct {
	api.Meta
	engine.DocumentList
}

// ListedDocuments fetches an engine's list from its node.
func (c *Client) ListedDocuments(ctx context.Context, id peer.EngineID) (*engine.DocumentList, error) {
	out, err := c.ask[ListedDocuments](ctx, id.Node(), http.MethodGet, "/v1/internal/listed-documents?engine="+id.Name(), nil)
	return &out.DocumentList, err
}

// LoadedDocuments returns the processes, users and memory of the documents on each of a node's engines.
func (c *Client) LoadedDocuments(ctx context.Context, node peer.ID) (api.List[api.Document], error) {
	return c.ask[api.List[api.Document]](ctx, node, http.MethodGet, "/v1/internal/loaded-documents", nil)
}

// DocumentLog returns the last lines of a document's output on each of a node's engines.
func (c *Client) DocumentLog(ctx context.Context, node peer.ID, key string, limit int) (api.List[api.DocumentLine], error) {
	query := url.Values{"document": {key}, "limit": {strconv.Itoa(limit)}}
	return c.ask[api.List[api.DocumentLine]](ctx, node, http.MethodGet, "/v1/internal/document-log?"+query.Encode(), nil)
}
