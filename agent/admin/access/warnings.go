package access

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
)

// grantWarnings describes the ways in which a grant has another effect than an operator might expect. s may be nil.
func grantWarnings(v fsm.View, s *site, g *fsm.Grant) (out []string, actions []api.Action) {
	a := v.Application(g.Application)
	if why := withoutEffect(v, s, g, grant.DefaultUnused(v)); why != "" {
		out = append(out, why)
	}
	toGroups := slices.ContainsFunc(g.To, func(to string) bool { return strings.HasPrefix(to, fsm.ToGroup) })
	switch source := fsm.UserSource.In(v.For(a)); {
	case source == fsm.SourceNone && !slices.Equal(g.To, []string{fsm.ToAnyone}):
		out = append(out,
			fmt.Sprintf("application %s has no sign-in, because its user.source is none: only grants to anyone give access", g.Application))
	case (source == fsm.SourceHeader || source == fsm.SourceJWT) && toGroups:
		out = append(out, fmt.Sprintf("users of application %s have no groups, because its user.source is %s", g.Application, source))
	}
	// Every address of a deployed app names it.
	if g.Document != "" && g.Document != "*" && v.For(a).ApplicationKind() != fsm.ServesApps {
		out = append(out, "this grant protects only requests that name the document: if pages load its data from other paths, add "+
			"grants for those paths too")
	}
	if why := grant.PublicOnly(v, a); why != "" {
		out = append(out, why+"; "+publicOnlyAdvice(v, a))
		actions = []api.Action{{Command: "grant add", Name: fsm.ApplicationName(a)}}
	}

	for _, o := range grant.Overreaches(v) {
		if o.Grant == g.Name {
			out = append(out, o.Text+"; "+o.Next)
		}
	}
	if s != nil {
		out = append(out, s.advice(g, "grant "+g.Name+" ")...)
	}
	return out, actions
}

// advice points out the names in a grant that match nothing, and the other grants that limit its effect. subject begins the
// sentences about the grant itself, and is empty if the caller names the grant.
func (s *site) advice(g *fsm.Grant, subject string) []string {
	if why, _ := grant.ListAdvice(grant.PlaceOf(g)); why != "" || s.wrongPattern(g) != "" { // Advice about its pattern would distract from that.
		return unmatchedNames(s.v, g)
	}
	return slices.Concat(s.unmatchedPattern(g), unmatchedNames(s.v, g), s.otherGrantWarnings(g, subject))
}

// GrantWarnings describes the grants of an application that a change of the first state, which must be a stored one, has made useless,
// and those that it has written with another effect than an operator might expect.
func GrantWarnings(before, after fsm.View, application string) (out []string) {
	old, next := siteOf(before, application, before), siteOf(after, application, before)
	if next == nil {
		return nil
	}

	defaultUnused := grant.DefaultUnused(after)
	for _, g := range next.grants {
		was := before.Grant(g.Name)
		isWritten := was == nil || was.Modified != g.Modified
		if !isWritten {
			if why := next.mismatch(g); why != "" && (old == nil || old.mismatch(g) == "") {
				out = append(out, why)
			}
			continue
		}

		if why := withoutEffect(after, next, g, defaultUnused); why != "" && !slices.Contains(out, why) {
			out = append(out, why)
		}
		for _, why := range next.advice(g, "") {
			out = append(out, "grant "+g.Name+": "+why)
		}
	}
	return out
}

// UselessGrants returns the distinct reasons for which grants of an application have no effect.
func UselessGrants(v fsm.View, application string) (reasons []string) {
	grants := v.GrantsOf(application)
	if len(grants) == 0 {
		return nil
	}

	s, defaultUnused := siteOf(v, application, v), grant.DefaultUnused(v)
	for _, g := range grants {
		if why := withoutEffect(v, s, g, defaultUnused); why != "" && !slices.Contains(reasons, why) {
			reasons = append(reasons, why)
		}
	}
	return reasons
}

// unmatchedPattern points out an app that does not exist, and a folder whose pages the grant misses.
func (s *site) unmatchedPattern(g *fsm.Grant) []string {
	if name, ok := strings.CutSuffix(g.Path, ".*"); ok {
		return []string{fmt.Sprintf("%s matches only addresses with a dot after %s; for a folder, use the path %[2]s/*", g.Path, name)}
	}

	isPattern, isFile := strings.ContainsAny(g.Path, "*?"), path.Ext(g.Path) != ""
	isPublic := slices.Contains(g.To, fsm.ToAnyone) // A webhook or a probe usually is a single address.
	mayBeFolder := g.Path != "" && !isPattern && !isFile
	if mayBeFolder && !isPublic && s.openFolder(g) == "" { // An open folder has its own, stronger warning.
		return []string{fmt.Sprintf("%s matches only this one address, and not the pages below it; for a folder, use the path %s/*",
			g.Path, strings.TrimSuffix(g.Path, "/"))}
	}

	if g.Document == "" || g.Document == "*" || s.v.ApplicationKind() != fsm.ServesApps {
		return nil
	}
	names, apps := s.Names, s.apps()
	pattern := strings.Trim(grant.Key(names, g.Document), "/")
	if slices.ContainsFunc(apps, func(app string) bool { return glob.Matches(pattern, grant.Key(names, app)) }) {
		return nil
	}
	return []string{g.Document + " matches no deployed app" + otherSpelling(apps, g.Document)}
}

// unmatchedNames points out users and groups that do not exist. usher knows that only if all users are local. v must be the
// application's view.
func unmatchedNames(v fsm.View, g *fsm.Grant) (out []string) {
	if !onlyLocalUsers(v) || fsm.UserSource.In(v) != fsm.SourceSignIn || fsm.SignInJWT.In(v) {
		return nil
	}
	names := projection.GrantNames(v)
	var users, groups []string
	for _, u := range v.Users() {
		users, groups = append(users, names.User(u.Name)), append(groups, u.Groups...)
	}
	for _, t := range v.UserTokens() {
		if t.Application == g.Application && t.Revoked == 0 {
			users, groups = append(users, names.User(t.User)), append(groups, t.Groups...)
		}
	}
	exists := grant.MemberOf(groups)
	for _, to := range g.To {
		if name, ok := strings.CutPrefix(to, fsm.ToUser); ok && !slices.Contains(users, names.User(name)) {
			out = append(out, to+" matches no local user"+otherSpelling(users, name))
		} else if ok && grant.IsDisabled(v, name) {
			out = append(out, to+" is disabled, and cannot sign in")
		}
		if name, ok := strings.CutPrefix(to, fsm.ToGroup); ok && !exists(grant.Group(name)) {
			out = append(out, to+" matches no local user; usher user list shows the groups")
		}
	}
	return out
}

// onlyLocalUsers reports whether the provider in use is the one for local users.
func onlyLocalUsers(v fsm.View) bool {
	provider := v.Provider(fsm.SignInProvider.In(v))
	return provider != nil && provider.Kind == fsm.ProviderLocal
}

// otherSpelling returns a question that names the one of known that differs from name only in case, or "".
func otherSpelling(known []string, name string) string {
	if i := slices.IndexFunc(known, func(other string) bool { return strings.EqualFold(other, name) }); i >= 0 {
		return "; did you mean " + known[i] + "?"
	}
	return ""
}

func publicOnlyAdvice(v fsm.View, a *fsm.Application) string {
	to := fsm.ToSignedIn
	if fsm.UserSource.In(v.For(a)) == fsm.SourceNone {
		to = fsm.ToAnyone
	}
	return "to admit them, run usher grant add --application " + fsm.ApplicationName(a) + " --to " + to
}

// SettingAccess is the setting that determines whether an application requires grants.
const SettingAccess = "sign_in.access"

// GrantAdvice returns advice for an application whose grants give no user access.
func GrantAdvice(v fsm.View, a *fsm.Application) string {
	if grants := v.GrantsOf(fsm.ApplicationName(a)); slices.ContainsFunc(grants, hasGrantees) {
		return "set user.source so that the door can identify users: see " + signInPage
	} else if len(grants) > 0 {
		return "give users access with usher grant set " + grants[0].Name + " --to WHO"
	}
	if a == nil {
		return "give users access with usher grant add, or with usher setting set " + SettingAccess + " signed-in"
	}
	return fmt.Sprintf("give users access with usher grant add --application %s, or with usher application set %[1]s "+
		"--setting %s=signed-in", a.Name, SettingAccess)
}

func hasGrantees(g *fsm.Grant) bool { return len(g.To) > 0 }

const signInPage = "docs/serve/sign-in.md"

// GrantActions returns the steps of GrantAdvice.
func GrantActions(v fsm.View, a *fsm.Application) []api.Action {
	name := fsm.ApplicationName(a)
	switch {
	case slices.ContainsFunc(v.GrantsOf(name), hasGrantees):
		return []api.Action{{Page: signInPage}}
	case len(v.GrantsOf(name)) > 0:
		return []api.Action{{Command: "grant add", Name: name}}
	case a == nil:
		return []api.Action{{Command: "grant add"}, {Command: "setting set", Name: SettingAccess}}
	}
	return []api.Action{{Command: "grant add", Name: name}, {Command: "application set --setting", Name: name}}
}

// Warnings warns about applications that no user can access, grants without effect, and closed engines.
func Warnings(s overview.State) []api.Warning {
	object := func(name string) api.WarningObject { return api.WarningObject{Kind: "application", Name: name} }
	var out []api.Warning
	for _, l := range grant.Lockouts(s.View) {
		name := fsm.ApplicationName(l.Application)
		code, next := api.WarnNobodyGranted, GrantAdvice(s.View, l.Application)
		actions := GrantActions(s.View, l.Application)
		if l.NoEngine {
			actions = []api.Action{{Command: "application set", Name: name}}
			code, next = api.WarnNoEngine, "usher engine list shows the engines' names; correct the pattern with usher application set "+
				name+" --engines PATTERN"
			if len(l.Application.EngineURLs) > 0 {
				next = "select a node that has neither --engine none nor --engine-ignore-cluster: usher application set " + name + " --node NAME"
			}
		}
		out = append(out, overview.NewWarning(code, object(name), l.Text, next, actions...))
	}

	for _, a := range s.View.ApplicationsAndDefault() {
		name := fsm.ApplicationName(a)
		if reasons := UselessGrants(s.View, name); len(reasons) > 0 {
			out = append(out, overview.NewWarning(api.WarnGrantsNoEffect, object(name), excerpt.List(reasons, 3, "; "),
				"correct that, or remove the grants: usher grant list"))
		} else if why := grant.PublicOnly(s.View, a); why != "" {
			out = append(out, overview.NewWarning(api.WarnPublicOnly, object(name), why, publicOnlyAdvice(s.View, a),
				api.Action{Command: "grant add", Name: name}))
		}
	}
	for _, o := range grant.Overreaches(s.View) {
		out = append(out, overview.NewWarning(api.WarnGrantReach, api.WarningObject{Kind: "grant", Name: o.Grant}, o.Text, o.Next))
	}

	for _, b := range safeguard.Bypasses(s.View) {
		w := overview.NewWarning(api.WarnGrantsBypassed, object(b.Open), b.Text(locale.Locale{}),
			"give one application the hosts of both, or restrict both alike; if the server keeps its sites apart, acknowledge this",
			api.Action{Command: "grant add", Name: b.Open})
		w.ID += "/" + b.Strict
		out = append(out, w)
	}

	if why := ClosedEngines(s); why != "" {
		out = append(out, overview.ClusterWarning(api.WarnEnginesClosed, ClosedAdvice, "%s", why)...)
		out[len(out)-1].Actions = []api.Action{{Command: "setting unset", Name: fsm.SettingClosed}}
	}
	return out
}

// withoutEffect explains why a grant has no effect. It returns "" if the grant is effective. s may be nil.
func withoutEffect(v fsm.View, s *site, g *fsm.Grant, defaultUnused bool) string {
	named, _ := grant.KeyIn(v, g)
	syntax, next := grant.ListAdvice(grant.PlaceOf(g))
	switch {
	case syntax != "":
		return fmt.Sprintf("grant %s may protect nothing: %s; %s", g.Name, syntax, next)
	case named != "":
		return fmt.Sprintf("grant %s protects nothing: it needs --application %s, and a document without the prefix %[2]s:", g.Name, named)
	case g.Application == fsm.DefaultApplication && defaultUnused:
		return fmt.Sprintf("grant %s protects nothing: it belongs to application default, which has no engine", g.Name)
	}
	if access := v.Access(v.Application(g.Application)); access != fsm.AccessGranted {
		return fmt.Sprintf("the grants of application %s are ignored, because its sign_in.access is %s", g.Application, access)
	}
	if s == nil {
		return ""
	}
	return cmp.Or(s.mismatch(g), s.openFolder(g))
}

// ClosedAdvice says what to do about closed engines.
const ClosedAdvice = "assign them to an application, or open them to the default application: usher setting unset " + fsm.SettingClosed

// ClosedEngines returns a message that lists the engines closed to all users, or "" if there are none.
func ClosedEngines(s overview.State) string {
	var closed []string
	for _, n := range s.Nodes() {
		for _, e := range n.Engines {
			// An engine that an application defined is closed only for the moment that its node needs to remove it.
			ending := e.Origin == api.OriginCluster || e.Health == "" && s.Alive(n.ID)
			if e.Application == fsm.ClosedEngines && !ending && !s.View.BeforeFirstApp(e.Name) {
				closed = append(closed, e.Name)
			}
		}
	}
	if len(closed) == 0 {
		return ""
	}
	slices.Sort(closed)
	return "these engines are closed to all users: " + strings.Join(slices.Compact(closed), ", ")
}
