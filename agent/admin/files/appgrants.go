package files

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
)

// grantsOfApp returns the names of the document grants that are for exactly one app, in the applications that serve apps.
func grantsOfApp(v fsm.View, app string) (out []string) {
	others := slices.DeleteFunc(safeguard.AppNames(v), func(name string) bool { return name == app })
	hasEngine := slices.Contains(grant.Engines(v), fsm.AppsEngine)
	for _, a := range v.DefaultAndApplications() {
		ownsEngine := hasEngine && fsm.OwnerOf(v.Owners(), fsm.AppsEngine) == a
		if !ownsEngine && v.For(a).ApplicationKind() != fsm.ServesApps {
			continue
		}

		names := projection.GrantNames(v.For(a))
		isApp := func(document string) bool {
			return strings.TrimLeft(grant.Key(names, document), "/") == grant.Key(names, app)
		}
		if slices.ContainsFunc(others, isApp) { // Another app differs only in case, and has the same grants.
			continue
		}
		for _, g := range v.Grants() {
			if g.Application == fsm.ApplicationName(a) && isApp(g.Document) {
				out = append(out, g.Name)
			}
		}
	}
	return out
}

// removeGrants deletes the grants of a removed app, and reports that in out.
func removeGrants(c *rest.Call, app string, grants []string, out *api.Published) error {
	v := c.Backend().View()

	// Stopping the app may have used up the timeout. An Idempotency-Key belongs to the removal of the files.
	c.RestartTimeout()
	if _, err := c.AwaitApplied(c.Backend().Apply(c.ContextWithCredential(), fsm.Proposal{
		Known: v.Revision(), Actor: c.Caller.Actor(c.Self()), Command: &fsm.RemoveAppGrants{App: app, Grants: grants},
	})); err != nil {
		p := c.ProblemOf(err)
		return rest.NewProblem(p.Status, p.Code, "the app was removed, but not its grants: "+p.Detail, "repeat the command")
	}
	out.Grants = grants
	return nil
}
