package api

import (
	"context"
	"net/http"
	"time"
)

// UserTokenSpec is the body of POST /v1/user-tokens.
type UserTokenSpec struct {
	User        string   `json:"user"`
	Groups      []string `json:"groups,omitzero"`       // used to match grants; if nil, a local user's present groups are copied
	Application string   `json:"application,omitempty"` // "" means the default application
	Note        string   `json:"note,omitempty"`
	TTL         Duration `json:"ttl,omitempty"` // default 90 days; at most a year
}

// UserToken lets a program act as a user in one application that requires sign-in.
type UserToken struct {
	Meta
	Row
	ID          string    `json:"id"`
	User        string    `json:"user"`
	Groups      []string  `json:"groups,omitempty"`
	Application string    `json:"application"`
	Note        string    `json:"note,omitempty"`
	State       string    `json:"state"` // valid, suspended, expired or revoked
	Expires     time.Time `json:"expires"`
	Revoked     time.Time `json:"revoked,omitzero"`
	By          string    `json:"by"`
	Born        time.Time `json:"born"`
}

// NewUserToken is the response to POST /v1/user-tokens. The secret is never shown again.
type NewUserToken struct {
	UserToken
	Secret string `json:"secret"`
}

// UserTokens lists the tokens of all users, sorted by token ID.
func (c *Client) UserTokens(ctx context.Context, opts ...Option) (List[UserToken], error) {
	return c.get[List[UserToken]](ctx, "/v1/user-tokens", opts)
}

// CreateUserToken creates a token with which a program can act as a user.
func (c *Client) CreateUserToken(ctx context.Context, spec UserTokenSpec, opts ...Option) (NewUserToken, error) {
	return c.exchange[NewUserToken](ctx, http.MethodPost, "/v1/user-tokens", spec, opts)
}

// RevokeUserToken revokes a user token, and ends any current access that depends on it.
func (c *Client) RevokeUserToken(ctx context.Context, id string, opts ...Option) (UserToken, error) {
	return c.exchange[UserToken](ctx, http.MethodDelete, "/v1/user-tokens/"+segment(id), nil, opts)
}
