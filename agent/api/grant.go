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
	To          []string `json:"to"`                    // user:NAME, group:NAME, signed-in or anyone; an empty list names nobody

	// Reach says what a grant for paths opens: "path" for only these paths, or "application" for also the addresses that name no
	// document and no granted path. If a request omits it, an existing grant for paths keeps its reach, and a new one gets "path". Grants
	// from before feature level 14, and those of a cluster file that omits it, have none, which acts like "application".
	Reach string `json:"reach,omitempty"`
}

// AccessChange says who gains and who loses access to some addresses of an application. If Document and Path are empty, these are the
// addresses that name no document and no granted path. A user who matches an entry can be unaffected because of another grant.
type AccessChange struct {
	Document string   `json:"document,omitempty"` // a pattern; * is the whole application
	Path     string   `json:"path,omitempty"`     // a pattern
	Admits   []string `json:"admits,omitempty"`   // entries as in GrantSpec.To; anyone comes with signed-in if accounts are affected too
	Refuses  []string `json:"refuses,omitempty"`

	Also       string `json:"also,omitempty"`        // the change affects only users who also match this entry
	ReservedBy string `json:"reserved_by,omitempty"` // an unchanged grant for this pattern, which has kept out those in Admits until now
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
	Actions  []Action  `json:"actions,omitempty"`  // the steps that Warnings suggest
	NoMatch  bool      `json:"no_match,omitempty"` // the pattern misses its requests, as a warning explains; omitted in lists

	Changes   []AccessChange `json:"changes,omitempty"`    // what the request has changed; only in the response to a PUT
	IfRemoved []AccessChange `json:"if_removed,omitempty"` // what removing the grant would change; only in the response to a GET of one
	Ends      Endings        `json:"ends,omitzero"`        // what removing it would end; only if that GET has HeaderAnnounce
}

// Grants lists the grants, sorted by name.
func (c *Client) Grants(ctx context.Context, opts ...Option) (List[Grant], error) {
	return c.get[List[Grant]](ctx, "/v1/grants", opts)
}

// Grant returns one grant.
func (c *Client) Grant(ctx context.Context, name string, opts ...Option) (Grant, error) {
	return c.get[Grant](ctx, "/v1/grants/"+segment(name), opts)
}

// PutGrant creates or updates a grant. See IfAbsent and IfMatch. After an application's first grant, only users with a grant can
// access it.
func (c *Client) PutGrant(ctx context.Context, name string, g GrantSpec, opts ...Option) (Grant, error) {
	return c.exchange[Grant](ctx, http.MethodPut, "/v1/grants/"+segment(name), g, opts)
}

// RemoveGrant removes a grant, and ends any current access that depends on it.
func (c *Client) RemoveGrant(ctx context.Context, name string, opts ...Option) error {
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, "/v1/grants/"+segment(name), nil, opts)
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
	return c.get[Audience](ctx, "/v1/applications/"+segment(application)+"/audience", opts)
}
