package apps

import (
	"slices"

	"github.com/ushercluster/usher/agent/admin/access"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// endsWithApp reports whether the removal of an app revokes a token; see fsm.RemoveAppGrants.
func endsWithApp(c *rest.Call, f appFolder, t api.Token) bool {
	return f.view.Token(t.ID).IsOnlyFor(f.name) && !c.Caller.Uses(t.ID)
}

// hasRightsToEnd reports whether the removal of an app ends anything that it holds.
func hasRightsToEnd(c *rest.Call, f appFolder, held access.Holdings) bool {
	hasTokens := slices.ContainsFunc(held.Tokens.API, func(t api.Token) bool { return endsWithApp(c, f, t) })
	return len(held.Grants) > 0 || len(held.Secrets) > 0 || hasTokens
}

// endRights ends what a removed app has held, and reports that in out.
func endRights(c *rest.Call, app string, held access.Holdings, out *api.Published) error {
	v := c.Backend().View()

	// Stopping the app may have used up the timeout. An Idempotency-Key belongs to the removal of the files.
	c.RestartTimeout()
	if _, err := c.AwaitApplied(c.Backend().Apply(c.ContextWithCredential(), fsm.Proposal{
		Known: v.Revision(), Actor: c.Caller.Actor(c.Self()), Command: &fsm.RemoveAppGrants{App: app, Grants: held.GrantNames()},
	})); err != nil {
		p := c.ProblemOf(err)
		return rest.NewProblem(p.Status, p.Code, "the app was removed, but not its grants and tokens: "+p.Detail, "repeat the command")
	}

	out.Grants = held.GrantNames()
	c.NameUnreachedNodes()
	return nil
}

// nameTokens says what has become of the tokens of a removed app. Only administrators may learn their names.
func nameTokens(c *rest.Call, f appFolder, tokens []api.Token) {
	l, isAdmin := c.Locale(), c.Caller.Role == fsm.RoleAdmin
	for _, t := range tokens {
		switch ends := endsWithApp(c, f, t); {
		case ends && isAdmin:
			c.Caution(safeguard.Warning(l.T("the API token %s (%s) was only for app %s, and is revoked", t.Name, t.ID, f.name))...)
		case ends:
			c.Caution(safeguard.Warning(l.T("the API tokens that were only for app %s are revoked, except yours", f.name))...)
		case isAdmin:
			c.Caution(safeguard.Warning(l.T("the API token %s would also cover a later app %s; to end it, run usher token revoke %s",
				t.Name, f.name, t.ID))...)
		}
	}
}
