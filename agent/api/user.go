package api

import (
	"context"
	"net/http"
	"slices"
	"time"
)

// UserChange is the body of PUT /v1/users/{user}.
type UserChange struct {
	Groups   []string `json:"groups,omitempty"`
	Password string   `json:"password,omitempty"` // "" keeps the current password
	Role     string   `json:"role,omitempty"`     // for the user's entry in sign_in.roles; "" keeps the entry, and "none" removes it
	Disabled *bool    `json:"disabled,omitempty"` // nil keeps the user as enabled or disabled
}

// User is a local user, whose account the cluster stores. The API never returns the password.
type User struct {
	Meta
	Row
	Name   string    `json:"name"`
	Groups []string  `json:"groups,omitempty"`
	Role   string    `json:"role,omitempty"` // the most powerful role that sign_in.roles gives the user, also through a group
	Rule   string    `json:"rule,omitempty"` // the entry that gives it
	By     string    `json:"by"`
	At     time.Time `json:"at,omitzero"`

	Disabled bool `json:"disabled,omitempty"` // the user cannot sign in, and the user's tokens are suspended

	// NamedIn lists what gives access to this name, as "grant NAME" or "sign_in.roles". It is omitted in lists.
	NamedIn []string `json:"named_in,omitempty"`
	// Warnings is set only in the response to a PUT. It names the groups that the user has lost, and the tokens that keep a lost right.
	Warnings []string `json:"warnings,omitempty"`
}

// Users lists the local users, sorted by name.
func (c *Client) Users(ctx context.Context, opts ...Option) (List[User], error) {
	return get[List[User]](ctx, c, "/v1/users", opts)
}

// User returns one local user.
func (c *Client) User(ctx context.Context, name string, opts ...Option) (User, error) {
	return get[User](ctx, c, "/v1/users/"+segment(name), opts)
}

// PutUser creates or updates a local user. See IfAbsent and IfMatch. A new password signs the user out.
func (c *Client) PutUser(ctx context.Context, name string, u UserChange, opts ...Option) (User, error) {
	return exchange[User](ctx, c, http.MethodPut, "/v1/users/"+segment(name), u, opts)
}

// RemoveUser is RemoveUserWith with the default options.
func (c *Client) RemoveUser(ctx context.Context, name string, opts ...Option) error {
	return c.RemoveUserWith(ctx, name, UserRemoval{}, opts...)
}

// UserRemoval holds the query parameters of DELETE /v1/users/{user}.
type UserRemoval struct {
	KeepAccess   bool // leave the name in grants and in sign_in.roles
	RevokeTokens bool // revoke all tokens that the user has created
}

// RemoveUserWith removes a local user and signs the user out. It drops the name from grants and roles, and revokes the tokens that are
// named after the user and the admin tokens that the user has created, except the caller's. It takes Preview.
func (c *Client) RemoveUserWith(ctx context.Context, name string, how UserRemoval, opts ...Option) error {
	opts = slices.Clip(opts)
	if how.KeepAccess {
		opts = append(opts, param("keep_access", "true"))
	}
	if how.RevokeTokens {
		opts = append(opts, param("revoke_tokens", "true"))
	}
	_, err := exchange[Nothing](ctx, c, http.MethodDelete, "/v1/users/"+segment(name), nil, opts)
	return err
}
