package admin

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	defaultUses    = 10 // 1 for a token that replaces a node
	defaultJoinTTL = 24 * time.Hour
	maxJoinTTL     = 365 * 24 * time.Hour
	maxContacts    = 16
)

func listJoinTokens(c *call) (api.List[api.JoinToken], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.JoinToken]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.JoinToken]{}, err
	}
	return listOf(w, v.JoinTokens(), func(t *fsm.JoinToken) string { return t.ID }, func(t *fsm.JoinToken) api.JoinToken { return joinTokenOf(t, c.now()) }), nil
}

func createJoinToken(c *call, in api.JoinTokenSpec) (api.NewJoinToken, error) {
	cluster := c.s.cfg.Backend.View().Cluster()
	if cluster == nil || len(cluster.Roots) == 0 {
		return api.NewJoinToken{}, fsm.ErrNoState
	}
	tok, err := pki.NewJoinToken(c.s.cfg.Rand, sha256.Sum256(cluster.Roots[0]))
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
		return api.NewJoinToken{}, invalid("ttl is longer than a year", "a join token lets machines join the cluster, so keep it valid only as long as you need it")
	}
	hash := tok.Hash()
	res, err := c.propose(&fsm.CreateJoinToken{
		ID: tok.ID(), Hash: hash[:], Uses: in.Uses, Expires: fsm.StampOf(c.now().Add(in.TTL.D())), Replace: in.Replace,
	})
	if err != nil {
		return api.NewJoinToken{}, err
	}
	row := c.view.JoinToken(tok.ID())
	if row == nil {
		return api.NewJoinToken{}, secretShownBefore(res)
	}
	return api.NewJoinToken{JoinToken: joinTokenOf(row, c.now()), Token: tok.Reveal(), Contacts: contactsOf(c.clusterState(c.view))}, nil
}

// contactsOf returns the addresses of nodes through which a machine can join, starting with this node.
func contactsOf(s clusterState) []string {
	out := []string{}
	if n := s.view.Node(s.self); n != nil && n.Addr != "" {
		out = append(out, n.Addr)
	}
	for _, n := range nodesOf(s) {
		if n.ID != s.self && n.Class == peer.ClassServer && n.Status == peer.StatusAlive && n.ClusterAddr != "" && len(out) < maxContacts {
			out = append(out, n.ClusterAddr)
		}
	}
	return out
}

func revokeJoinToken(c *call, _ api.Nothing) (api.JoinToken, error) {
	id := c.r.PathValue("id")
	if _, err := c.propose(&fsm.RevokeJoinToken{ID: id}); err != nil {
		return api.JoinToken{}, err
	}
	row := c.view.JoinToken(id)
	if row == nil { // see tokenIn
		return api.JoinToken{}, notFound("there is no join token %s", truncate(id, 32))
	}
	return joinTokenOf(row, c.now()), nil
}

func tokenOf(v fsm.View, t *fsm.Token, now time.Time) api.Token {
	state := api.TokenValid
	switch {
	case t.Revoked != 0:
		state = api.TokenRevoked
	case !tokenValid(t, now):
		state = api.TokenExpired
	}
	out := api.Token{
		Row: rowOf(t.Meta), ID: t.ID, Name: t.Name, Role: string(t.Role), State: state,
		Expires: t.Expires.Time(), Revoked: t.Revoked.Time(), By: t.By, Born: t.Born.Time(),
		Documents: t.Documents, Tags: t.Tags, Tasks: t.Tasks, SignedOut: t.SignedOut.Time(),
	}
	if use := v.TokenUse(t.ID); use != nil {
		out.LastUse = &api.TokenUse{At: use.At.Time(), From: use.From, Node: refOf(v, use.Via)}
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
	}
	return api.JoinToken{
		Row: rowOf(t.Meta), ID: t.ID, State: state, Uses: t.Uses, Used: len(t.UsedBy), Expires: t.Expires.Time(),
		Revoked: t.Revoked.Time(), Replace: t.Replace, By: t.By, Born: t.Born.Time(),
	}
}

const (
	defaultTokenTTL = 90 * 24 * time.Hour
	maxTokenTTL     = 10 * 365 * 24 * time.Hour
)

func listTokens(c *call) (api.List[api.Token], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.Token]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Token]{}, err
	}
	return listOf(w, v.Tokens(), func(t *fsm.Token) string { return t.ID }, func(t *fsm.Token) api.Token { return tokenOf(v, t, c.now()) }), nil
}

func showToken(c *call) (api.Token, error) {
	v, err := c.read()
	if err != nil {
		return api.Token{}, err
	}
	return c.tokenIn(v)
}

// tokenIn returns the token in the request path. After a write, it can be missing only if the Idempotency-Key was used earlier for
// another token.
func (c *call) tokenIn(v fsm.View) (api.Token, error) {
	id := c.r.PathValue("id")
	row := v.Token(id)
	if row == nil {
		return api.Token{}, notFound("there is no token %s", truncate(id, 32))
	}
	return tokenOf(v, row, c.now()), nil
}

func createToken(c *call, in api.TokenSpec) (api.NewToken, error) {
	ttl, err := tokenLifetime(in.TTL, in.NeverExpires)
	if err != nil {
		return api.NewToken{}, err
	}
	return c.issueToken(&fsm.IssueToken{Name: in.Name, Role: fsm.Role(in.Role), Documents: in.Documents, Tags: in.Tags, Tasks: in.Tasks}, ttl)
}

func rotateToken(c *call, in api.TokenRotation) (api.NewToken, error) {
	if in.Overlap < 0 || in.Overlap > api.Duration(maxTokenTTL) {
		return api.NewToken{}, invalid("overlap must be from 0 to ten years", "give the time that you need to distribute the new token, such as 1h")
	}
	ttl, err := tokenLifetime(in.TTL, in.NeverExpires)
	if err != nil {
		return api.NewToken{}, err
	}
	return c.issueToken(&fsm.IssueToken{Replaces: c.r.PathValue("id"), Overlap: in.Overlap.D()}, ttl)
}

// issueToken creates a token with a random secret; a ttl of 0 means that it never expires.
func (c *call) issueToken(cmd *fsm.IssueToken, ttl time.Duration) (api.NewToken, error) {
	if ttl > 0 {
		cmd.Expires = fsm.StampOf(c.now().Add(ttl))
	}
	tok, err := pki.NewAPIToken(c.s.cfg.Rand)
	if err != nil {
		return api.NewToken{}, err
	}
	hash := tok.Hash()
	cmd.ID, cmd.Hash = tok.ID(), hash[:]
	res, err := c.propose(compatibleCommand(c.s.cfg.Backend.View().Cluster(), cmd))
	if err != nil {
		return api.NewToken{}, err
	}
	row := c.view.Token(tok.ID())
	if row == nil {
		return api.NewToken{}, secretShownBefore(res)
	}
	return api.NewToken{Token: tokenOf(c.view, row, c.now()), Secret: tok.Reveal()}, nil
}

// tokenLifetime returns how long a new token is valid. Zero means forever.
func tokenLifetime(ttl api.Duration, never bool) (time.Duration, error) {
	switch {
	case never && ttl != 0:
		return 0, invalid("ttl cannot be combined with never_expires", "give one of the two")
	case never:
		return 0, nil
	case ttl < 0:
		return 0, invalid("ttl must not be negative", "leave it out to use the default of 90 days")
	case ttl > api.Duration(maxTokenTTL):
		return 0, invalid("ttl is longer than ten years", "use never_expires for a token that does not expire")
	case ttl == 0:
		return defaultTokenTTL, nil
	}
	return ttl.D(), nil
}

// compatibleCommand returns the older form of the command if some nodes may not know the new form and the token needs no newer
// feature.
func compatibleCommand(cluster *fsm.Cluster, c *fsm.IssueToken) fsm.Command {
	if cluster == nil || cluster.FeatureLevel >= fsm.KindIssueToken.Level() || c.Replaces != "" || len(c.Documents)+len(c.Tags)+len(c.Tasks) > 0 {
		return c
	}
	switch c.Role {
	case fsm.RoleRunner, fsm.RoleScheduler, fsm.RoleLicense, fsm.RoleAuthor:
		return c
	}
	return &fsm.CreateToken{ID: c.ID, Name: c.Name, Hash: c.Hash, Role: c.Role, Expires: c.Expires}
}

// secretShownBefore returns the problem for a repeated request to create a token. The token from the first request remains valid,
// but its secret is not stored and cannot be shown again.
func secretShownBefore(r fsm.Result) *api.Problem {
	return problem(http.StatusConflict, api.CodeConflict,
		fmt.Sprintf("the same Idempotency-Key has already created a token at revision %d, and its secret was shown then", r.Revision),
		"if the secret is lost, revoke that token and create another with a new key")
}

func revokeToken(c *call, _ api.Nothing) (api.Token, error) {
	return c.changeToken(&fsm.RevokeToken{ID: c.r.PathValue("id")})
}

// signOutToken is for admins and the token's owner: see checkPermission.
func signOutToken(c *call, _ api.Nothing) (api.Token, error) {
	return c.changeToken(&fsm.SignOut{ID: c.r.PathValue("id")})
}

func (c *call) changeToken(cmd fsm.Command) (api.Token, error) {
	if _, err := c.propose(cmd); err != nil {
		return api.Token{}, err
	}
	return c.tokenIn(c.view)
}
