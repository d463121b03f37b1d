package rpc

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"strconv"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// CloseSession ends a session on a node. It returns false if the node has no such session.
func (c *Client) CloseSession(ctx context.Context, node peer.ID, id string) (bool, error) {
	err := c.Call(ctx, node, http.MethodDelete, "/v1/internal/sessions/"+url.PathEscape(id), nil, new(api.Nothing))
	var p *api.Problem
	if errors.As(err, &p) && p.Code == api.CodeNotFound {
		return false, nil
	}
	return err == nil, err
}

// Sessions returns up to limit of a node's sessions, starting after cursor.
func (c *Client) Sessions(ctx context.Context, node peer.ID, of SessionFilter, limit int, cursor string) (api.List[api.Session], error) {
	values := url.Values{"limit": {strconv.Itoa(limit)}}
	for key, v := range map[string]string{"engine": of.Engine, "document": of.Document, "user": of.User, "search": of.Search, "sort": of.Sort, "before": of.Before, "cursor": cursor} {
		if v != "" {
			values.Set(key, v)
		}
	}
	var out api.List[api.Session]
	err := c.Call(ctx, node, http.MethodGet, "/v1/internal/sessions?"+values.Encode(), nil, &out)
	return out, err
}

// SessionFilter selects sessions on a node. Empty fields match all sessions.
type SessionFilter struct {
	Engine   string // the engine's name
	Document string
	User     string

	// Older versions ignore the following fields and return no totals.
	Search, Sort string // as in the API
	Before       string // a cursor; rows from there on are counted but not returned
}

// SessionMove is a request to move a session to another engine. If Choose is set, it only selects the target and closes nothing.
type SessionMove struct {
	Among  []peer.EngineID `json:"among,omitempty"` // the allowed targets; if empty, any other engine
	Choose bool            `json:"choose,omitempty"`
}

// SessionMoved holds a moved session's target engine and the numbers of WebSockets and requests that it had open.
type SessionMoved struct {
	api.Meta
	To         peer.EngineID `json:"to"`
	WebSockets int           `json:"websockets"`
	Requests   int           `json:"requests"`
}

// MoveSession asks the node that owns a session to move it.
func (c *Client) MoveSession(ctx context.Context, node peer.ID, id string, m SessionMove) (SessionMoved, error) {
	var out SessionMoved
	err := c.Call(ctx, node, http.MethodPost, "/v1/internal/sessions/"+url.PathEscape(id)+"/move", m, &out)
	return out, err
}
