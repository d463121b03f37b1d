package access

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func (h *handlers) tokenRoutes() []rest.Route {
	return []rest.Route{
		rest.ListRoute("/v1/join-tokens", fsm.RoleAdmin, "List the join tokens", listJoinTokens, rest.WithTables(fsm.InJoinTokens),
			rest.WithWholeState),
		rest.WriteRoute(http.MethodPost, "/v1/join-tokens", fsm.KindCreateJoinToken, "Create a join token; its secret is shown once",
			h.createJoinToken, rest.WithOptionalBody, rest.WithCreated),
		rest.WriteRoute(http.MethodDelete, "/v1/join-tokens/{id}", fsm.KindRevokeJoinToken, "Revoke a join token", revokeJoinToken),
		rest.ListRoute("/v1/tokens", fsm.RoleAdmin, "List the API tokens", listTokens, rest.WithTables(fsm.InTokens)),
		rest.ShowRoute("/v1/tokens/{id}", fsm.RoleAdmin, "Show an API token", showToken, rest.WithTables(fsm.InTokens)),
		rest.WriteRoute(http.MethodPost, "/v1/tokens", fsm.KindIssueToken, "Create an API token; its secret is shown once",
			h.createToken, rest.WithCreated),
		rest.WriteRoute(http.MethodPost, "/v1/tokens/{id}/rotate", fsm.KindIssueToken,
			"Replace an API token with a new one that has the same name, role and scope", h.rotateToken, rest.WithOptionalBody,
			rest.WithCreated),
		rest.WriteRoute(http.MethodPost, "/v1/tokens/{id}/sign-out", fsm.KindSignOut,
			"Sign out the browsers that signed in with a token; the token remains valid", signOutToken, rest.WithScope),
		rest.WriteRoute(http.MethodDelete, "/v1/tokens/{id}", fsm.KindRevokeToken, "Revoke an API token", revokeToken),
	}
}

const (
	defaultUses    = 10 // how many nodes may join with one token; the default is 1 for a token that replaces a node
	defaultJoinTTL = 24 * time.Hour
	maxJoinTTL     = 365 * 24 * time.Hour
	maxContacts    = 16
)

func listJoinTokens(c *rest.Call, v fsm.View, w rest.PageRequest) (api.List[api.JoinToken], error) {
	return rest.ListOf(w, v.JoinTokens(), func(t *fsm.JoinToken) string { return t.ID }, func(t *fsm.JoinToken) api.JoinToken {
		return joinTokenOf(t, c.Now())
	}), nil
}

func (h *handlers) createJoinToken(c *rest.Call, in api.JoinTokenSpec) (api.NewJoinToken, error) {
	cluster := c.Backend().View().Cluster()
	if cluster == nil || len(cluster.Roots) == 0 {
		return api.NewJoinToken{}, fsm.ErrNoState
	}
	tok, err := pki.NewJoinToken(h.Rand, sha256.Sum256(cluster.Roots[0]))
	if err != nil {
		return api.NewJoinToken{}, err
	}
	if in.Uses == 0 {
		in.Uses = defaultUses
		if in.Replace != "" {
			in.Uses = 1
		}
	}
	if in.TTL == 0 {
		in.TTL = api.Duration(defaultJoinTTL)
	}
	if in.TTL > api.Duration(maxJoinTTL) {
		return api.NewJoinToken{}, rest.Invalid("ttl is longer than a year",
			"a join token lets machines join the cluster, so keep it valid only as long as you need it")
	}
	hash := tok.Hash()
	res, err := c.Propose(&fsm.CreateJoinToken{
		ID: tok.ID(), Hash: hash[:], Uses: in.Uses, Expires: fsm.StampOf(c.Now().Add(in.TTL.D())), Replace: in.Replace,
	})
	if err != nil {
		return api.NewJoinToken{}, err
	}
	row := c.View.JoinToken(tok.ID())
	if row == nil {
		return api.NewJoinToken{}, secretShownBefore(res)
	}
	return api.NewJoinToken{JoinToken: joinTokenOf(row, c.Now()), Token: tok.Reveal(), Contacts: contactsOf(h.Overview.State(c.View))}, nil
}

// contactsOf returns the addresses of nodes through which a machine can join, starting with this node.
func contactsOf(s overview.State) []string {
	out := []string{}
	if n := s.View.Node(s.Self); n != nil && n.Addr != "" {
		out = append(out, n.Addr)
	}
	for _, n := range s.Nodes() {
		if n.ID != s.Self && n.Class == peer.ClassServer && n.Status == peer.StatusAlive && n.ClusterAddr != "" && len(out) < maxContacts {
			out = append(out, n.ClusterAddr)
		}
	}
	return out
}

func revokeJoinToken(c *rest.Call, _ api.Nothing) (api.JoinToken, error) {
	id := c.Request.PathValue("id")
	if _, err := c.Propose(&fsm.RevokeJoinToken{ID: id}); err != nil {
		return api.JoinToken{}, err
	}
	row := c.View.JoinToken(id)
	// If the request reused the Idempotency-Key of another revocation, the proposal succeeds even though this token does not exist.
	if row == nil {
		return api.JoinToken{}, rest.NotFound("there is no join token %s", excerpt.Of(id, 32))
	}
	return joinTokenOf(row, c.Now()), nil
}

func tokenOf(v fsm.View, t *fsm.Token, now time.Time) api.Token {
	state := api.TokenValid
	switch {
	case t.Revoked != 0:
		state = api.TokenRevoked
	case t.Expires != 0 && fsm.StampOf(now) >= t.Expires:
		state = api.TokenExpired
	case t.SuspendedWith != 0:
		state = api.TokenSuspended
	}
	out := api.Token{
		Row: rest.RowOf(t.Meta), ID: t.ID, Name: t.Name, Role: string(t.Role), State: state,
		Expires: t.Expires.Time(), Revoked: t.Revoked.Time(), By: t.By, Born: t.Born.Time(),
		Documents: t.Documents, Tags: t.Tags, Tasks: t.Tasks, SignedOut: t.SignedOut.Time(),
	}
	if use := v.TokenUse(t.ID); use != nil {
		out.LastUse = &api.TokenUse{At: use.At.Time(), From: use.From, Node: rest.RefOf(v, use.Via)}
	}
	return out
}

func joinTokenOf(t *fsm.JoinToken, now time.Time) api.JoinToken {
	state := api.TokenValid
	switch {
	case t.Revoked != 0:
		state = api.TokenRevoked
	case len(t.UsedBy) >= t.Uses:
		state = api.TokenUsedUp
	case t.Expires != 0 && fsm.StampOf(now) >= t.Expires:
		state = api.TokenExpired
	case t.SuspendedWith != 0:
		state = api.TokenSuspended
	}
	return api.JoinToken{
		Row: rest.RowOf(t.Meta), ID: t.ID, State: state, Uses: t.Uses, Used: len(t.UsedBy), Expires: t.Expires.Time(),
		Revoked: t.Revoked.Time(), Replace: t.Replace, By: t.By, Born: t.Born.Time(),
	}
}

const (
	defaultTokenTTL = 90 * 24 * time.Hour
	maxTokenTTL     = 10 * 365 * 24 * time.Hour
)

func listTokens(c *rest.Call, v fsm.View, w rest.PageRequest) (api.List[api.Token], error) {
	return rest.ListOf(w, v.Tokens(), func(t *fsm.Token) string { return t.ID }, func(t *fsm.Token) api.Token {
		return tokenOf(v, t, c.Now())
	}), nil
}

func showToken(c *rest.Call, v fsm.View) (api.Token, error) {
	return tokenIn(c, v)
}

// tokenIn returns the token whose ID is in the request path. After a successful write, the token can be missing only if the request's
// Idempotency-Key was used earlier for another token.
func tokenIn(c *rest.Call, v fsm.View) (api.Token, error) {
	id := c.Request.PathValue("id")
	row := v.Token(id)
	if row == nil {
		return api.Token{}, rest.NotFound("there is no token %s", excerpt.Of(id, 32))
	}
	return tokenOf(v, row, c.Now()), nil
}

func (h *handlers) createToken(c *rest.Call, in api.TokenSpec) (api.NewToken, error) {
	ttl, err := tokenLifetime(in.TTL, in.NeverExpires)
	if err != nil {
		return api.NewToken{}, err
	}
	return h.issueToken(c, &fsm.IssueToken{
		Name: in.Name, Role: fsm.Role(in.Role), Documents: in.Documents, Tags: in.Tags, Tasks: in.Tasks,
	}, ttl)
}

func (h *handlers) rotateToken(c *rest.Call, in api.TokenRotation) (api.NewToken, error) {
	if in.Overlap < 0 || in.Overlap > api.Duration(maxTokenTTL) {
		return api.NewToken{}, rest.Invalid("overlap must be from 0 to ten years",
			"give the time that you need to distribute the new token, such as 1h")
	}
	ttl, err := tokenLifetime(in.TTL, in.NeverExpires)
	if err != nil {
		return api.NewToken{}, err
	}
	return h.issueToken(c, &fsm.IssueToken{Replaces: c.Request.PathValue("id"), Overlap: in.Overlap.D()}, ttl)
}

// issueToken creates a token with a random secret; a ttl of 0 means that it never expires.
func (h *handlers) issueToken(c *rest.Call, cmd *fsm.IssueToken, ttl time.Duration) (api.NewToken, error) {
	if ttl > 0 {
		cmd.Expires = fsm.StampOf(c.Now().Add(ttl))
	}
	tok, err := pki.NewAPIToken(h.Rand)
	if err != nil {
		return api.NewToken{}, err
	}
	hash := tok.Hash()
	cmd.ID, cmd.Hash = tok.ID(), hash[:]
	res, err := c.Propose(cmd)
	if err != nil {
		return api.NewToken{}, err
	}
	row := c.View.Token(tok.ID())
	if row == nil {
		return api.NewToken{}, secretShownBefore(res)
	}
	return api.NewToken{Token: tokenOf(c.View, row, c.Now()), Secret: tok.Reveal()}, nil
}

// tokenLifetime returns how long a new token is valid. Zero means forever.
func tokenLifetime(ttl api.Duration, never bool) (time.Duration, error) {
	switch {
	case never && ttl != 0:
		return 0, rest.Invalid("ttl cannot be combined with never_expires", "give one of the two")
	case never:
		return 0, nil
	case ttl < 0:
		return 0, rest.Invalid("ttl must not be negative", "leave it out to use the default of 90 days")
	case ttl > api.Duration(maxTokenTTL):
		return 0, rest.Invalid("ttl is longer than ten years", "use never_expires for a token that does not expire")
	case ttl == 0:
		return defaultTokenTTL, nil
	}
	return ttl.D(), nil
}

// secretShownBefore returns the problem for a repeated request to create a token. The token from the first request remains valid,
// but its secret is not stored and cannot be shown again.
func secretShownBefore(r fsm.Result) *api.Problem {
	return rest.NewProblem(http.StatusConflict, api.CodeConflict,
		fmt.Sprintf("this request was sent before: it has already created a token at revision %d, and its secret was shown then", r.Revision),
		"if the secret is lost, revoke that token and create another with a new request")
}

func revokeToken(c *rest.Call, _ api.Nothing) (api.Token, error) {
	return changeToken(c, &fsm.RevokeToken{ID: c.Request.PathValue("id")})
}

// signOutToken signs out the browsers that used a token. checkPermission allows that only for admins and the token itself.
func signOutToken(c *rest.Call, _ api.Nothing) (api.Token, error) {
	return changeToken(c, &fsm.SignOut{ID: c.Request.PathValue("id")})
}

func changeToken(c *rest.Call, cmd fsm.Command) (api.Token, error) {
	if _, err := c.Propose(cmd); err != nil {
		return api.Token{}, err
	}
	return tokenIn(c, c.View)
}
