package api

import (
	"context"
	"net/http"
	"time"
)

// States of tokens and join tokens.
const (
	TokenValid   = "valid"
	TokenExpired = "expired"
	TokenUsedUp  = "used_up"
	TokenRevoked = "revoked"

	TokenSuspended = "suspended" // invalid until its local user is enabled
)

// Lasts reports whether a token in the given state is valid, or can become valid again.
func Lasts(state string) bool { return state == TokenValid || state == TokenSuspended }

// JoinToken lets machines join the cluster. Its secret is shown only once, in the NewJoinToken response.
type JoinToken struct {
	Meta
	Row
	ID      string    `json:"id"`
	State   string    `json:"state"`
	Uses    int       `json:"uses"`
	Used    int       `json:"used"`
	Expires time.Time `json:"expires,omitzero"`
	Revoked time.Time `json:"revoked,omitzero"`
	Replace string    `json:"replace,omitempty"` // the node that the joining machine replaces
	By      string    `json:"by"`
	Born    time.Time `json:"born"`
}

// JoinTokenSpec is the body of POST /v1/join-tokens.
type JoinTokenSpec struct {
	Uses    int      `json:"uses,omitempty"` // default 10, or 1 with Replace
	TTL     Duration `json:"ttl,omitzero"`   // default 24h, at most a year
	Replace string   `json:"replace,omitempty"`
}

// NewJoinToken is the response to POST /v1/join-tokens. The secret is never shown again.
type NewJoinToken struct {
	JoinToken
	Token    string   `json:"token"`    // the secret for the joining machine
	Contacts []string `json:"contacts"` // cluster addresses of nodes to join through
}

// Token is an API token. Its secret is shown only once, in the NewToken response.
type Token struct {
	Meta
	Row
	ID      string    `json:"id"`
	Name    string    `json:"name"`
	Role    string    `json:"role"` // viewer, runner, operator, scheduler, license, author or admin
	State   string    `json:"state"`
	Expires time.Time `json:"expires,omitzero"` // absent if it never expires
	Revoked time.Time `json:"revoked,omitzero"`
	By      string    `json:"by"`
	Born    time.Time `json:"born"`

	// Documents, Tags and Tasks limit the token's scope. Documents and Tasks are patterns with * and ?, and Tags are node tags. If
	// all are empty, the token is unlimited.
	Documents []string `json:"documents,omitempty"`
	Tags      []string `json:"tags,omitempty"`
	Tasks     []string `json:"tasks,omitempty"`

	SignedOut time.Time `json:"signed_out,omitzero"` // browser sign-ins with this token before this time are invalid
	LastUse   *TokenUse `json:"last_use,omitempty"`  // absent if no use has been recorded
}

// ExpirySoon is how long before a token expires the warnings about it begin.
const ExpirySoon = 14 * 24 * time.Hour

// EndsSoon reports whether a currently valid token expires within ExpirySoon.
func (t Token) EndsSoon(now time.Time) bool {
	return t.State == TokenValid && !t.Expires.IsZero() && t.Expires.Sub(now) < ExpirySoon
}

// TokenUse is the last use of a token. It is accurate to about five minutes.
type TokenUse struct {
	At   time.Time `json:"at"`
	From string    `json:"from,omitempty"` // the client's address
	Node Ref       `json:"node"`           // the node that received the request
}

// TokenSpec is the body of POST /v1/tokens. Documents, Tags and Tasks limit the token, as in Token. An admin token cannot be
// limited.
type TokenSpec struct {
	Name         string   `json:"name"`
	Role         string   `json:"role"` // as in Token
	Documents    []string `json:"documents,omitempty"`
	Tags         []string `json:"tags,omitempty"`
	Tasks        []string `json:"tasks,omitempty"`
	TTL          Duration `json:"ttl,omitzero"` // default 2160h (90 days); at most ten years
	NeverExpires bool     `json:"never_expires,omitempty"`
}

// LimitToApp adds an app's files and its document to the scope of the token.
func (s *TokenSpec) LimitToApp(name string) {
	s.Documents = append(s.Documents, AppsLibrary+"/"+name+"/*", AppKey(name))
}

// TokenRotation is the body of POST /v1/tokens/{id}/rotate.
type TokenRotation struct {
	// Overlap is how long the old token stays valid, unless it expires earlier. If it is absent, the old token becomes invalid
	// immediately.
	Overlap      Duration `json:"overlap,omitzero"`
	TTL          Duration `json:"ttl,omitzero"` // as in TokenSpec
	NeverExpires bool     `json:"never_expires,omitempty"`
}

// NewToken is the response to POST /v1/tokens. The secret is never shown again.
type NewToken struct {
	Token
	Secret string `json:"token"`
}

// SignInOffer is the response to GET /v1/sign-in.
type SignInOffer struct {
	Meta
	Provider string `json:"provider,omitempty"` // the identity provider available at this address; absent if only tokens work
}

// SignInLink is a one-time link that signs a browser in as the link's creator.
type SignInLink struct {
	Meta
	URL     string    `json:"url"`
	Expires time.Time `json:"expires"`
	// LocalURL is the same link at the node's own port, if URL leads to the doors and the caller has used the socket.
	LocalURL string `json:"local_url,omitempty"`
}

// LoginPrefix is the prefix of the tokens that usher login creates.
const LoginPrefix = "ushl_"

// TerminalRequest is the body of POST /v1/sign-in/terminal. Hash is the SHA-256 of the terminal's secret, in base64url.
type TerminalRequest struct {
	Hash string `json:"hash"`
}

// TerminalGrant holds the text that the user pastes into the terminal. The token is LoginPrefix + Text + "." + the terminal's
// secret.
type TerminalGrant struct {
	Meta
	Text    string    `json:"text"`
	Expires time.Time `json:"expires"`
}

// SignInOffer says how browsers can sign in at the client's address.
func (c *Client) SignInOffer(ctx context.Context, opts ...Option) (SignInOffer, error) {
	return c.get[SignInOffer](ctx, "/v1/sign-in", opts)
}

// SignOut revokes the client's token if it came from usher login. It has no effect on API tokens.
func (c *Client) SignOut(ctx context.Context, opts ...Option) error {
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, "/v1/sign-in", nil, opts)
	return err
}

// SignIn is the body of POST /v1/sign-in.
type SignIn struct {
	Token string `json:"token"`
}

// GrantTerminal gives a terminal the permissions of the browser's user: see usher login.
func (c *Client) GrantTerminal(ctx context.Context, hash string, opts ...Option) (TerminalGrant, error) {
	return c.exchange[TerminalGrant](ctx, http.MethodPost, "/v1/sign-in/terminal", TerminalRequest{Hash: hash}, opts)
}

// SignIn signs a browser in with an API token. The response sets the sign-in cookie.
func (c *Client) SignIn(ctx context.Context, token string, opts ...Option) (Whoami, error) {
	return c.exchange[Whoami](ctx, http.MethodPost, "/v1/sign-in", SignIn{Token: token}, opts)
}

// MakeSignInLink creates a link that signs a browser in as the caller. It is valid only on the responding node.
func (c *Client) MakeSignInLink(ctx context.Context, opts ...Option) (SignInLink, error) {
	return c.exchange[SignInLink](ctx, http.MethodPost, "/v1/sign-in/links", nil, opts)
}

// SignInLinkOwner returns the identity that the link with the given code would sign in as.
func (c *Client) SignInLinkOwner(ctx context.Context, code string, opts ...Option) (Whoami, error) {
	return c.get[Whoami](ctx, "/v1/sign-in/links/"+segment(code), opts)
}

// UseSignInLink signs a browser in with a link's code. The response sets the sign-in cookie.
func (c *Client) UseSignInLink(ctx context.Context, code string, opts ...Option) (Whoami, error) {
	return c.exchange[Whoami](ctx, http.MethodPost, "/v1/sign-in/links/"+segment(code), nil, opts)
}

// JoinTokens lists the join tokens.
func (c *Client) JoinTokens(ctx context.Context, opts ...Option) (List[JoinToken], error) {
	return c.get[List[JoinToken]](ctx, "/v1/join-tokens", opts)
}

// CreateJoinToken creates a join token. Only this response contains its secret.
func (c *Client) CreateJoinToken(ctx context.Context, s JoinTokenSpec, opts ...Option) (NewJoinToken, error) {
	return c.exchange[NewJoinToken](ctx, http.MethodPost, "/v1/join-tokens", s, opts)
}

// RevokeJoinToken revokes a join token. Nodes that joined with it remain members.
func (c *Client) RevokeJoinToken(ctx context.Context, id string, opts ...Option) (JoinToken, error) {
	return c.exchange[JoinToken](ctx, http.MethodDelete, "/v1/join-tokens/"+segment(id), nil, opts)
}

// Tokens lists the API tokens.
func (c *Client) Tokens(ctx context.Context, opts ...Option) (List[Token], error) {
	return c.get[List[Token]](ctx, "/v1/tokens", opts)
}

// CreateToken creates an API token. Only this response contains its secret.
func (c *Client) CreateToken(ctx context.Context, s TokenSpec, opts ...Option) (NewToken, error) {
	return c.exchange[NewToken](ctx, http.MethodPost, "/v1/tokens", s, opts)
}

// Token returns one API token.
func (c *Client) Token(ctx context.Context, id string, opts ...Option) (Token, error) {
	return c.get[Token](ctx, "/v1/tokens/"+segment(id), opts)
}

// RotateToken replaces an API token with a new one. Only this response contains the new secret.
func (c *Client) RotateToken(ctx context.Context, id string, r TokenRotation, opts ...Option) (NewToken, error) {
	return c.exchange[NewToken](ctx, http.MethodPost, "/v1/tokens/"+segment(id)+"/rotate", r, opts)
}

// SignOutToken signs out all browsers that signed in with a token. The token stays valid.
func (c *Client) SignOutToken(ctx context.Context, id string, opts ...Option) (Token, error) {
	return c.exchange[Token](ctx, http.MethodPost, "/v1/tokens/"+segment(id)+"/sign-out", nil, opts)
}

// RevokeToken revokes an API token immediately.
func (c *Client) RevokeToken(ctx context.Context, id string, opts ...Option) (Token, error) {
	return c.exchange[Token](ctx, http.MethodDelete, "/v1/tokens/"+segment(id), nil, opts)
}
