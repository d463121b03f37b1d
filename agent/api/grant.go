package api

import (
	"context"
	"net/http"
	"time"
)

// GrantSpec is the definition of a grant, and the body of PUT /v1/grants/{name}.
type GrantSpec struct {
	Application string   `json:"application,omitempty"` // "" means the default application
	Document    string   `json:"document,omitempty"`    // pattern of document names, with * and ?
	Path        string   `json:"path,omitempty"`        // pattern of paths, as an alternative to Document
	To          []string `json:"to"`                    // user:NAME, group:NAME, signed-in or anyone
}

// Grant lets users open some documents or paths of an application.
type Grant struct {
	Meta
	Row
	Name string `json:"name"`
	GrantSpec
	By       string    `json:"by"`
	At       time.Time `json:"at,omitzero"`
	Warnings []string  `json:"warnings,omitempty"` // ways in which the grant has less effect than expected; omitted in lists
}

// Grants lists the grants, sorted by name.
func (c *Client) Grants(ctx context.Context, opts ...Option) (List[Grant], error) {
	return get[List[Grant]](ctx, c, "/v1/grants", opts)
}

// Grant returns one grant.
func (c *Client) Grant(ctx context.Context, name string, opts ...Option) (Grant, error) {
	return get[Grant](ctx, c, "/v1/grants/"+segment(name), opts)
}

// PutGrant creates or updates a grant. See IfAbsent and IfMatch. After an application's first grant, only users with a grant can
// access it.
func (c *Client) PutGrant(ctx context.Context, name string, g GrantSpec, opts ...Option) (Grant, error) {
	return exchange[Grant](ctx, c, http.MethodPut, "/v1/grants/"+segment(name), g, opts)
}

// RemoveGrant removes a grant, and ends any current access that depends on it.
func (c *Client) RemoveGrant(ctx context.Context, name string, opts ...Option) error {
	_, err := exchange[Nothing](ctx, c, http.MethodDelete, "/v1/grants/"+segment(name), nil, opts)
	return err
}

// Audience says who can open an application, a document or a path.
type Audience struct {
	Meta
	To      []string   `json:"to"`                // as in GrantSpec; empty for no one
	Also    [][]string `json:"also,omitempty"`    // a user must also match an entry of each of these lists, as for a reserved path
	Varies  bool       `json:"varies,omitempty"`  // some of its documents or paths have grants of their own
	Limited bool       `json:"limited,omitempty"` // a rule, door.allow_networks, maintenance or a forward-auth service may still refuse users
}

// Audience says who can open a document or a path of an application, or the application itself if both are empty. They are written as
// in a grant.
func (c *Client) Audience(ctx context.Context, application, document, path string, opts ...Option) (Audience, error) {
	opts = append(opts, param("document", document), param("path", path))
	return get[Audience](ctx, c, "/v1/applications/"+segment(application)+"/audience", opts)
}
