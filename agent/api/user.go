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

	// LockedUntil is as in UserAccess. It is set only in lists.
	LockedUntil time.Time `json:"locked_until,omitzero"`

	// NamedIn lists what gives access to this name, as "grant NAME" or "sign_in.roles". It is omitted in lists.
	NamedIn []string `json:"named_in,omitempty"`
	// Warnings is set only in the response to a PUT. It names the groups that the user has lost, and the tokens that keep a lost right.
	Warnings []string `json:"warnings,omitempty"`
}

// UserAccess is what one person holds and can open. The name may be that of a provider's user.
type UserAccess struct {
	Meta
	Name   string   `json:"name"`
	Local  bool     `json:"local"`  // a local user has this name
	Groups []string `json:"groups"` // those that the request has named, or else a local user's
	Role   string   `json:"role,omitempty"`
	Rule   string   `json:"rule,omitempty"` // the entry of sign_in.roles that gives the role

	Disabled    bool      `json:"disabled,omitempty"`
	LockedUntil time.Time `json:"locked_until,omitzero"` // no password of this local user is checked until then, after too many wrong ones

	Grants   []string    `json:"grants"` // the names of the grants that name this user
	Places   []UserPlace `json:"places"`
	Seats    []Seat      `json:"seats"`
	Sessions []Session   `json:"sessions"`          // at most 1,000
	Missing  []Ref       `json:"missing,omitempty"` // the nodes that did not list their sessions

	Tokens *HeldTokens `json:"tokens,omitempty"` // only for an administrator

	Notes []string `json:"notes,omitempty"` // what is withheld from the caller, and what the cluster does not know
}

// UserPlace is the doors' decision for one user on an application or, with Document or Path, on the part that a grant names.
type UserPlace struct {
	Application string `json:"application"`
	Document    string `json:"document,omitempty"`
	Path        string `json:"path,omitempty"`
	Open        bool   `json:"open"`              // false for a path that is reserved for others
	Grant       string `json:"grant,omitempty"`   // the grant that opens it; absent if it needs none
	Limited     bool   `json:"limited,omitempty"` // as in Audience
}

// HeldTokens are the valid and suspended tokens that are in a user's name, or that the user has created, directly or with another token.
type HeldTokens struct {
	API  []Token     `json:"api,omitempty"`
	User []UserToken `json:"user,omitempty"`
	Join []JoinToken `json:"join,omitempty"`
}

// UserAccess returns what a user holds and can open. It takes InGroups.
func (c *Client) UserAccess(ctx context.Context, name string, opts ...Option) (UserAccess, error) {
	return c.get[UserAccess](ctx, "/v1/users/"+segment(name)+"/access", opts)
}

// Users lists the local users, sorted by name.
func (c *Client) Users(ctx context.Context, opts ...Option) (List[User], error) {
	return c.get[List[User]](ctx, "/v1/users", opts)
}

// User returns one local user.
func (c *Client) User(ctx context.Context, name string, opts ...Option) (User, error) {
	return c.get[User](ctx, "/v1/users/"+segment(name), opts)
}

// PutUser creates or updates a local user. See IfAbsent and IfMatch. A new password signs the user out.
func (c *Client) PutUser(ctx context.Context, name string, u UserChange, opts ...Option) (User, error) {
	return c.exchange[User](ctx, http.MethodPut, "/v1/users/"+segment(name), u, opts)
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
// named after the user and the admin and join tokens that the user has created, except the caller's. It takes Preview.
func (c *Client) RemoveUserWith(ctx context.Context, name string, how UserRemoval, opts ...Option) error {
	opts = slices.Clip(opts)
	if how.KeepAccess {
		opts = append(opts, param("keep_access", "true"))
	}
	if how.RevokeTokens {
		opts = append(opts, param("revoke_tokens", "true"))
	}
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, "/v1/users/"+segment(name), nil, opts)
	return err
}
