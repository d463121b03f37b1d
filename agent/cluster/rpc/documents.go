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
	var out ListedDocuments
	err := c.Call(ctx, id.Node(), http.MethodGet, "/v1/internal/listed-documents?engine="+id.Name(), nil, &out)
	return &out.DocumentList, err
}

// LoadedDocuments returns the processes, users and memory of the documents on each of a node's engines.
func (c *Client) LoadedDocuments(ctx context.Context, node peer.ID) (out api.List[api.Document], err error) {
	err = c.Call(ctx, node, http.MethodGet, "/v1/internal/loaded-documents", nil, &out)
	return out, err
}

// DocumentLog returns the last lines of a document's output on each of a node's engines.
func (c *Client) DocumentLog(ctx context.Context, node peer.ID, key string, limit int) (out api.List[api.DocumentLine], err error) {
	query := url.Values{"document": {key}, "limit": {strconv.Itoa(limit)}}
	err = c.Call(ctx, node, http.MethodGet, "/v1/internal/document-log?"+query.Encode(), nil, &out)
	return out, err
}
