package access

import (
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/licenses"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
)

// Holder names a user or an app.
type Holder struct{ User, App string }

// Holdings are the rights that are tied to a holder's name, and that the next holder of that name would get. Sign-ins are missing, because
// only browsers store them; the state machine ends them all at once. See ADR 0135.
type Holdings struct {
	Grants  []*fsm.Grant
	Roles   []string    // entries of sign_in.roles
	Rules   []*fsm.Rule // those whose condition has the name
	Seats   []api.Seat
	Secrets []*fsm.Secret
	Tokens  api.HeldTokens // for an app: the limited API tokens that cover any part of it
}

// HoldingsOf lists everything that a user or an app holds. config has the settings and the grants, and may be a draft.
func HoldingsOf(stored, config fsm.View, of Holder, now time.Time) (out Holdings) {
	if of.App != "" {
		out.Grants, out.Secrets = grantsOfApp(config, of.App), stored.Secrets(fsm.AppSecret(of.App, ""))
		out.Tokens.API = tokensOfApp(stored, of.App, now)
		return out
	}

	out.Grants = slices.DeleteFunc(config.Grants(), func(g *fsm.Grant) bool { return len(grant.Grantees(config, g, of.User)) == 0 })
	out.Roles, out.Seats = grant.RolesByName(config, of.User), licenses.SeatsOf(stored, of.User, now)
	out.Rules = slices.DeleteFunc(config.Rules(), func(r *fsm.Rule) bool {
		return !strings.Contains(strings.ReplaceAll(r.Condition, `"`, "'"), "'"+of.User+"'")
	})
	out.Tokens = tokensOf(stored, of.User, now)
	return out
}

// GrantNames returns the names of the grants.
func (h Holdings) GrantNames() (out []string) {
	for _, g := range h.Grants {
		out = append(out, g.Name)
	}
	return out
}

func tokensOf(v fsm.View, user string, now time.Time) api.HeldTokens {
	var all api.HeldTokens
	for _, t := range v.Tokens() {
		all.API = append(all.API, tokenOf(v, t, now))
	}
	for _, t := range v.UserTokens() {
		all.User = append(all.User, userTokenOf(v, t, now))
	}
	for _, t := range v.JoinTokens() {
		all.Join = append(all.Join, joinTokenOf(t, now))
	}
	return grant.TokensOf(user, all)
}

func tokensOfApp(v fsm.View, app string, now time.Time) (out []api.Token) {
	parts := []string{api.AppsLibrary + "/" + app + "/*", api.AppDataLibrary + "/" + app + "/*", fsm.AppsEngine + ":" + app}
	reaches := func(pattern string) bool {
		return slices.ContainsFunc(parts, func(part string) bool { _, overlaps := grant.Overlap(pattern, part); return overlaps })
	}

	for _, row := range v.Tokens() {
		if t := tokenOf(v, row, now); api.Lasts(t.State) && slices.ContainsFunc(t.Documents, reaches) {
			out = append(out, t)
		}
	}
	return out
}

// grantsOfApp returns the document grants that are for exactly one app, in the applications that serve apps.
func grantsOfApp(v fsm.View, app string) (out []*fsm.Grant) {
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
				out = append(out, g)
			}
		}
	}
	return out
}
