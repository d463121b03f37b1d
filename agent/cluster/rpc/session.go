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

// CloseSession ends a session of a node's engines; false when it is not there.
func (c *Client) CloseSession(ctx context.Context, node peer.ID, id string) (bool, error) {
	err := c.Call(ctx, node, http.MethodDelete, "/v1/internal/sessions/"+url.PathEscape(id), nil, new(api.Nothing))
	var p *api.Problem
	if errors.As(err, &p) && p.Code == api.CodeNotFound {
		return false, nil
	}
	return err == nil, err
}

// Sessions is a page of the sessions beside a node, at most limit of them behind the cursor.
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

// SessionFilter narrows the sessions of a node; empty fields match all.
type SessionFilter struct {
	Engine   string // name
	Document string
	User     string

	// Older nodes ignore these, and leave out the totals.
	Search, Sort string // as in the API
	Before       string // a cursor: rows from there on are counted, and left out
}

// SessionMove moves a session away from a node's engine. Choose only says where to, and closes nothing.
type SessionMove struct {
	Among  []peer.EngineID `json:"among,omitempty"` // to one of these; empty: to any other engine
	Choose bool            `json:"choose,omitempty"`
}

// SessionMoved is where the session goes, and what it had open.
type SessionMoved struct {
	api.Meta
	To         peer.EngineID `json:"to"`
	WebSockets int           `json:"websockets"`
	Requests   int           `json:"requests"`
}

// MoveSession asks the node that has the session.
func (c *Client) MoveSession(ctx context.Context, node peer.ID, id string, m SessionMove) (SessionMoved, error) {
	var out SessionMoved
	err := c.Call(ctx, node, http.MethodPost, "/v1/internal/sessions/"+url.PathEscape(id)+"/move", m, &out)
	return out, err
}
