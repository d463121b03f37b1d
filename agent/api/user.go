package api

import (
	"context"
	"net/http"
	"time"
)

// UserChange is the body of PUT /v1/users/{user}.
type UserChange struct {
	Groups   []string `json:"groups,omitempty"`
	Password string   `json:"password,omitempty"` // "" keeps the current password
	Role     string   `json:"role,omitempty"`     // for the user's entry in sign_in.roles; "" keeps the entry, and "none" removes it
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

	// NamedIn lists what gives access to this name, as "grant NAME" or "sign_in.roles". These outlast the user. It is omitted in lists.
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

// RemoveUser removes a local user and signs the user out.
func (c *Client) RemoveUser(ctx context.Context, name string, opts ...Option) error {
	_, err := exchange[Nothing](ctx, c, http.MethodDelete, "/v1/users/"+segment(name), nil, opts)
	return err
}
