package access

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
)

// MaxPassword is the longest password, in bytes, that the door's sign-in form accepts.
const MaxPassword = 1024

func (h *handlers) userRoutes() []rest.Route {
	const one = "/v1/users/{user}"
	return []rest.Route{
		rest.ListRoute("/v1/users", fsm.RoleViewer, "List the local users", h.listUsers, rest.WithTables(fsm.InSignIns|fsm.InSettings)),
		rest.ShowRoute(one, fsm.RoleViewer, "Show a local user", showUser, rest.WithTables(fsm.InSignIns|fsm.InSettings|fsm.InGrants)),
		rest.ReadRoute(one+"/access", fsm.RoleViewer, "Show what a user holds and can open; the tokens require the admin role", h.showUserAccess,
			rest.WithQuery("groups", "the groups to check instead of a local user's own, separated by newlines")),
		rest.WriteRoute(http.MethodPut, one, fsm.KindPutUser,
			"Create, update, disable or enable a local user; a new password signs the user out", h.putUser, rest.WithCondition,
			rest.WithPreview),
		rest.WriteRoute(http.MethodDelete, one, fsm.KindRemoveUser, "Remove a local user, with their access and their tokens", removeUser,
			rest.WithCondition, rest.WithPreview, rest.WithQuery("keep_access", "leave the name in grants and roles"),
			rest.WithQuery("revoke_tokens", "revoke all tokens that the user has created, except the caller's")),
	}
}

func (h *handlers) listUsers(c *rest.Call, v fsm.View, w rest.PageRequest) (api.List[api.User], error) {
	var subjects []string
	out := rest.ListOf(w, v.Users(), func(u *fsm.User) string { return u.Name }, func(u *fsm.User) api.User {
		subjects = append(subjects, projection.GuessedSubject(u))
		return userOf(v, u)
	})
	if h.Locks == nil || len(subjects) == 0 || !grant.UsesPasswordForm(v) {
		return out, nil
	}

	for i, wait := range h.Locks(c.BoundedContext(), fsm.SignInProvider.In(v), subjects) {
		if wait > 0 {
			out.Items[i].LockedUntil = c.Now().Add(wait)
		}
	}
	return out, nil
}

func showUser(c *rest.Call, v fsm.View) (api.User, error) {
	return userIn(v, rest.CanonicalUser(v, c.Request.PathValue("user")))
}

func userIn(v fsm.View, name string) (api.User, error) {
	if row := v.User(name); row != nil {
		out := userOf(v, row)
		out.NamedIn = grant.NamedIn(v, name)
		return out, nil
	}
	p := rest.NotFound("there is no local user %q", excerpt.Of(name, 64))
	p.Next = "run usher user list to see the names"
	return api.User{}, p
}

func userOf(v fsm.View, u *fsm.User) api.User {
	role, rule := grant.RoleOf(v, grant.Account{Provider: fsm.SignInProvider.In(v), Name: u.Name, Local: u})
	return api.User{
		Row: rest.RowOf(u.Meta), Name: u.Name, Groups: u.Groups, Role: string(role), Rule: rule, By: u.By, At: u.At.Time(), Disabled: u.Disabled,
	}
}

// CheckPassword returns a problem for a password that no one could enter in the sign-in form.
func CheckPassword(text string) error {
	if len(text) > MaxPassword || strings.ContainsAny(text, "\r\n") {
		return rest.Invalid(fmt.Sprintf("a password must be one line of at most %d bytes", MaxPassword), "")
	}
	return nil
}

func (h *handlers) putUser(c *rest.Call, in api.UserChange) (api.User, error) {
	row := fsm.User{Name: rest.CanonicalUser(c.Backend().View(), c.Request.PathValue("user")), Groups: in.Groups}
	if err := CheckPassword(in.Password); err != nil {
		return api.User{}, err
	}
	if in.Password != "" {
		var err error
		if row.Hash, err = h.HashPassword(c.Ctx, in.Password); err != nil {
			return api.User{}, err
		}
	}

	before, err := c.Read()
	if err != nil {
		return api.User{}, err
	}
	put := &fsm.PutUser{User: row, If: c.Condition.Match, Role: fsm.Role(in.Role)}
	c.Caution(safeguard.ShortPassword(c.Locale(), row.Name, in.Password)...)
	leaver := LeaverOf(c, before, row.Name)
	warn(c, slices.Concat(leaver.SetDisabled(put, in.Disabled), leaver.DropGroups(put))...)
	if after, err := before.Preview(put); err == nil { // Otherwise the state machine rejects the command too.
		changed, _ := userIn(after, row.Name)
		c.Caution(safeguard.OutrankedRole(c.Locale(), changed, in.Role)...)
	}

	if _, err := c.Propose(put); err != nil {
		return api.User{}, err
	}

	out, err := userIn(c.View, row.Name)
	if before.User(row.Name) != nil {
		out.Warnings = userLosses(c.Locale(), before, c.View, row.Name, Affected(put))
	} else if provider := fsm.SignInProvider.In(c.View); provider != "" && !grant.UsesPasswordForm(c.View) {
		out.Warnings = []string{fmt.Sprintf("user %s cannot sign in while provider %s is in use, because that has its own sign-in page",
			row.Name, provider)}
	}
	return out, err
}

func removeUser(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	keepAccess, keepErr := c.BoolParam("keep_access")
	allTokens, tokensErr := c.BoolParam("revoke_tokens")
	before, readErr := c.Read()
	if err := cmp.Or(keepErr, tokensErr, readErr); err != nil {
		return api.Nothing{}, err
	}

	name := rest.CanonicalUser(before, c.Request.PathValue("user"))
	scope := RemovalScope{Grants: !keepAccess, Roles: !keepAccess, Tokens: true, AllTokens: allTokens}
	remove, effects := LeaverOf(c, before, name).Removal(scope)
	remove.If, remove.KeepRole = c.Condition.Match, keepAccess

	// If the preview fails, the state machine rejects the command too, or returns the result of a repeated request.
	if after, err := before.Preview(remove); err == nil {
		warn(c, slices.Concat(effects, userLosses(c.Locale(), before, after, name, remove.Tokens))...)
	}
	_, err := c.Propose(remove)
	return api.Nothing{}, err
}

// maxUserTokenTTL is a day less than the state machine's limit, to allow for clock differences between nodes.
const maxUserTokenTTL = fsm.LongestUserToken - 24*time.Hour

func (h *handlers) userTokenRoutes() []rest.Route {
	return []rest.Route{
		rest.ListRoute("/v1/user-tokens", fsm.RoleAdmin,
			"List the tokens with which programs access the door as a user, without their secrets", listUserTokens,
			rest.WithTables(fsm.InSignIns)),
		rest.WriteRoute(http.MethodPost, "/v1/user-tokens", fsm.KindCreateUserToken,
			"Create a token for a user's program; its secret is shown once", h.createUserToken, rest.WithCreated),
		rest.WriteRoute(http.MethodDelete, "/v1/user-tokens/{id}", fsm.KindRevokeUserToken,
			"Revoke a user token, and end the access that depends on it", revokeUserToken),
	}
}

func listUserTokens(c *rest.Call, v fsm.View, w rest.PageRequest) (api.List[api.UserToken], error) {
	return rest.ListOf(w, v.UserTokens(), func(k *fsm.UserToken) string { return k.ID }, func(k *fsm.UserToken) api.UserToken {
		return userTokenOf(v, k, c.Now())
	}), nil
}

func userTokenOf(v fsm.View, k *fsm.UserToken, now time.Time) api.UserToken {
	state := api.TokenValid
	switch {
	case k.Revoked != 0:
		state = api.TokenRevoked
	case fsm.StampOf(now) >= k.Expires:
		state = api.TokenExpired
	case grant.IsDisabled(v, k.User):
		state = api.TokenSuspended
	}
	return api.UserToken{
		Row: rest.RowOf(k.Meta), ID: k.ID, User: k.User, Groups: k.Groups, Application: k.Application, Note: k.Note, State: state,
		Expires: k.Expires.Time(), Revoked: k.Revoked.Time(), By: k.By, Born: k.Born.Time(),
	}
}

func (h *handlers) createUserToken(c *rest.Call, in api.UserTokenSpec) (api.NewUserToken, error) {
	ttl := cmp.Or(in.TTL.D(), defaultTokenTTL)
	if ttl < 0 || ttl > maxUserTokenTTL {
		return api.NewUserToken{}, rest.Invalid("a user token must expire within 365 days", "leave ttl out to use the default of 90 days")
	}
	secret, id, hash, err := pki.NewUserToken(h.Rand)
	if err != nil {
		return api.NewUserToken{}, err
	}

	before, err := c.Read()
	if err != nil {
		return api.NewUserToken{}, err
	}
	name := rest.CanonicalUser(before, in.User)
	c.Caution(safeguard.Lists(c.Locale(), in.Groups, nil)...)
	if local := localUser(before, name); local != nil && in.Groups == nil {
		in.Groups = local.Groups
	}

	token := fsm.UserToken{
		ID: id, Hash: hash[:], User: name, Groups: in.Groups,
		Application: cmp.Or(in.Application, fsm.DefaultApplication), Note: in.Note, Expires: fsm.StampOf(c.Now().Add(ttl)),
	}
	c.Caution(safeguard.RefusedToken(c.Locale(), before, &token)...)
	res, err := c.Propose(&fsm.CreateUserToken{Token: token})
	if err != nil {
		return api.NewUserToken{}, err
	}
	row := c.View.UserToken(id)
	if row == nil {
		return api.NewUserToken{}, secretShownBefore(res)
	}
	return api.NewUserToken{UserToken: userTokenOf(c.View, row, c.Now()), Secret: secret}, nil
}

func revokeUserToken(c *rest.Call, _ api.Nothing) (api.UserToken, error) {
	id := c.Request.PathValue("id")
	if _, err := c.Propose(&fsm.RevokeUserToken{ID: id}); err != nil {
		return api.UserToken{}, err
	}
	row := c.View.UserToken(id)
	// If the request reused the Idempotency-Key of another revocation, the proposal succeeds even though this token does not exist.
	if row == nil {
		return api.UserToken{}, rest.NotFound("there is no user token %s", excerpt.Of(id, 32))
	}
	return userTokenOf(c.View, row, c.Now()), nil
}
