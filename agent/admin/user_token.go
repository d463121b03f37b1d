package admin

import (
	"cmp"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
)

// maxUserTokenTTL is a day less than the state machine's limit, to allow for clock differences between nodes.
const maxUserTokenTTL = fsm.LongestUserToken - 24*time.Hour

func userTokenRoutes() []route {
	return []route{
		readRoute("/v1/user-tokens", fsm.RoleAdmin, "List the tokens with which programs access the door as a user, without their secrets", listUserTokens, withTables(fsm.InSignIns), withPages),
		writeRoute(http.MethodPost, "/v1/user-tokens", fsm.KindCreateUserToken, "Create a token for a user's program; its secret is shown once", createUserToken, withCreated),
		writeRoute(http.MethodDelete, "/v1/user-tokens/{id}", fsm.KindRevokeUserToken, "Revoke a user token, and end the access that depends on it", revokeUserToken),
	}
}

func listUserTokens(c *call) (api.List[api.UserToken], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.UserToken]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.UserToken]{}, err
	}
	return listOf(w, v.UserTokens(), func(k *fsm.UserToken) string { return k.ID }, func(k *fsm.UserToken) api.UserToken { return userTokenOf(k, c.now()) }), nil
}

func userTokenOf(k *fsm.UserToken, now time.Time) api.UserToken {
	state := api.TokenValid
	switch {
	case k.Revoked != 0:
		state = api.TokenRevoked
	case fsm.StampOf(now) >= k.Expires:
		state = api.TokenExpired
	}
	return api.UserToken{
		Row: rowOf(k.Meta), ID: k.ID, User: k.User, Groups: k.Groups, Application: k.Application, Note: k.Note, State: state,
		Expires: k.Expires.Time(), Revoked: k.Revoked.Time(), By: k.By, Born: k.Born.Time(),
	}
}

func createUserToken(c *call, in api.UserTokenSpec) (api.NewUserToken, error) {
	ttl := cmp.Or(in.TTL.D(), defaultTokenTTL)
	if ttl < 0 || ttl > maxUserTokenTTL {
		return api.NewUserToken{}, invalid("a user token must expire within 365 days", "leave ttl out to use the default of 90 days")
	}
	secret, id, hash, err := pki.NewUserToken(c.s.cfg.Rand)
	if err != nil {
		return api.NewUserToken{}, err
	}
	res, err := c.propose(&fsm.CreateUserToken{Token: fsm.UserToken{
		ID: id, Hash: hash[:], User: canonicalUser(c.s.cfg.Backend.View(), in.User), Groups: in.Groups,
		Application: cmp.Or(in.Application, fsm.DefaultApplication), Note: in.Note, Expires: fsm.StampOf(c.now().Add(ttl)),
	}})
	if err != nil {
		return api.NewUserToken{}, err
	}
	row := c.view.UserToken(id)
	if row == nil {
		return api.NewUserToken{}, secretShownBefore(res)
	}
	return api.NewUserToken{UserToken: userTokenOf(row, c.now()), Secret: secret}, nil
}

func revokeUserToken(c *call, _ api.Nothing) (api.UserToken, error) {
	id := c.r.PathValue("id")
	if _, err := c.propose(&fsm.RevokeUserToken{ID: id}); err != nil {
		return api.UserToken{}, err
	}
	row := c.view.UserToken(id)
	if row == nil { // see tokenIn
		return api.UserToken{}, notFound("there is no user token %s", truncate(id, 32))
	}
	return userTokenOf(row, c.now()), nil
}
