// Package access serves the routes that control who has access: tokens, users, identity providers, grants and the access log.
package access

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	record "github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/library/logarchive"
	"github.com/ushercluster/usher/fsm"
)

// Deps holds the dependencies of this package. All are required. admin.Config describes those that the agent provides.
type Deps struct {
	Overview         *overview.Service
	Rand             io.Reader
	Seal             func(name string, plain []byte) (keyID uint64, sealed []byte, err error)
	Open             func(name string) ([]byte, error)
	ValidateProvider func(*fsm.Provider) error
	TryProvider      func(ctx context.Context, v fsm.View, name string) (callback string, err error)
	TryDirectory     func(ctx context.Context, v fsm.View, provider, user, password string, report func(format string, args ...any)) error
	NewProviderKey   func() ([]byte, error)
	ProviderMetadata func(ctx context.Context, name string) (api.ProviderMetadata, error)
	HashPassword     func(ctx context.Context, password string) (string, error)
	HostProblems     func(fsm.View, *fsm.Application) []string
	Accesses         func(record.Query) (record.Found, error)
	TLSPort          int
	Files            logarchive.Opener
}

type handlers struct {
	Deps
	accesses fanout.Cache[api.Access]
}

// Routes returns the routes of this package.
func Routes(d Deps) []rest.Route {
	h := &handlers{Deps: d}
	return slices.Concat(h.providerRoutes(), h.userRoutes(), h.userTokenRoutes(), grantRoutes(), h.tokenRoutes(), h.accessLogRoutes())
}

func grantRoutes() []rest.Route {
	const one = "/v1/grants/{name}"
	return []rest.Route{
		rest.FindRoute("/v1/grants", fsm.RoleViewer, "List the grants, which give users access to documents and paths",
			listGrants, rest.WithTables(fsm.InGrants), rest.WithFind("name", "application")),
		rest.ShowRoute(one, fsm.RoleViewer, "Show a grant", showGrant, rest.WithTables(fsm.InGrants|fsm.InApplications|fsm.InSettings)),
		rest.WriteRoute(http.MethodPut, one, fsm.KindPutGrant,
			"Create or update a grant; after an application's first grant, only users with a grant have access", putGrant,
			rest.WithCondition),
		rest.WriteRoute(http.MethodDelete, one, fsm.KindRemoveGrant, "Remove a grant, and end the access that depends on it", removeGrant,
			rest.WithCondition),
	}
}

func listGrants(_ *rest.Call, v fsm.View, q rest.FindRequest) (api.List[api.Grant], error) {
	return rest.Find(q, v.Grants(), grantFinder(strings.Join(q.Words, " ")), grantOf)
}

// grantFinder searches grants. A search for a document's name also finds the grants whose patterns match that name.
func grantFinder(searched string) rest.Finder[*fsm.Grant] {
	isWho := strings.HasPrefix(searched, fsm.ToUser) || strings.HasPrefix(searched, fsm.ToGroup)
	return rest.Finder[*fsm.Grant]{
		Key: func(g *fsm.Grant) string { return g.Name },
		Text: func(g *fsm.Grant) string {
			text := strings.Join(append([]string{g.Name, g.Application, g.Document, g.Path}, g.To...), "\n")
			if !isWho && glob.Matches(strings.ToLower(g.Document+g.Path), searched) {
				text += "\n" + searched
			}
			return text
		},
		States: func(g *fsm.Grant, in func(string)) { in(g.Application) },
		Columns: map[string]func(*fsm.Grant) string{"name": func(g *fsm.Grant) string { return g.Name },
			"application": func(g *fsm.Grant) string { return g.Application }},
	}
}

func showGrant(c *rest.Call, v fsm.View) (api.Grant, error) {
	return grantIn(v, c.Request.PathValue("name"))
}

func grantIn(v fsm.View, name string) (api.Grant, error) {
	row := v.Grant(name)
	if row == nil {
		p := rest.NotFound("there is no grant %q", excerpt.Of(name, 64))
		p.Next = "run usher grant list to see the names"
		return api.Grant{}, p
	}
	out := grantOf(row)
	out.Warnings = grantWarnings(v, row)
	return out, nil
}

func grantOf(g *fsm.Grant) api.Grant {
	return api.Grant{
		Row: rest.RowOf(g.Meta), Name: g.Name, By: g.By, At: g.At.Time(),
		GrantSpec: api.GrantSpec{Application: g.Application, Document: g.Document, Path: g.Path, To: g.To},
	}
}

// grantWarnings describes the ways in which a grant has less effect than an operator might expect.
func grantWarnings(v fsm.View, g *fsm.Grant) []string {
	var out []string
	a := v.Application(g.Application)
	if why := withoutEffect(v, g, grant.DefaultUnused(v)); why != "" {
		out = append(out, why)
	}
	if i := slices.IndexFunc(g.To, grant.LooksLikeList); i >= 0 {
		out = append(out, fmt.Sprintf("%q is one name, not a list: to admit several, repeat --to, or use one line for each", g.To[i]))
	}
	toGroups := slices.ContainsFunc(g.To, func(to string) bool { return strings.HasPrefix(to, fsm.ToGroup) })
	switch source := fsm.UserSource.In(v.For(a)); {
	case source == "none" && !slices.Equal(g.To, []string{fsm.ToAnyone}):
		out = append(out,
			fmt.Sprintf("application %s has no sign-in, because its user.source is none: only grants to anyone give access", g.Application))
	case (source == "header" || source == "jwt") && toGroups:
		out = append(out, fmt.Sprintf("users of application %s have no groups, because its user.source is %s", g.Application, source))
	}
	if g.Document != "" && g.Document != "*" {
		out = append(out, "this grant protects only requests that name the document: if pages load its data from other paths, add "+
			"grants for those paths too")
	}
	return out
}

// SettingAccess is the setting that determines whether an application requires grants.
const SettingAccess = "sign_in.access"

// GrantAdvice returns advice for an application whose grants give no user access.
func GrantAdvice(v fsm.View, a *fsm.Application) string {
	if slices.ContainsFunc(v.Grants(), func(g *fsm.Grant) bool { return g.Application == ApplicationName(a) }) {
		return "set user.source so that the door can identify users: see docs/serve/sign-in.md"
	}
	if a == nil {
		return "give users access with usher grant add, or with usher setting set " + SettingAccess + " signed-in"
	}
	return fmt.Sprintf("give users access with usher grant add --application %s, or with usher application set %[1]s "+
		"--setting %s=signed-in", a.Name, SettingAccess)
}

// Warnings warns about applications that no user can access, grants without effect, and closed engines.
func Warnings(s overview.State) []api.Warning {
	object := func(name string) api.WarningObject { return api.WarningObject{Kind: "application", Name: name} }
	var out []api.Warning
	for _, l := range grant.Lockouts(s.View) {
		name := ApplicationName(l.Application)
		code, next := api.WarnNobodyGranted, GrantAdvice(s.View, l.Application)
		if l.NoEngine {
			code, next = api.WarnNoEngine, "usher engine list shows the engines' names; correct the pattern with usher application set "+
				name+" --engines PATTERN"
			if len(l.Application.EngineURLs) > 0 {
				next = "select a node that has neither --engine none nor --engine-ignore-cluster: usher application set " + name + " --node NAME"
			}
		}
		out = append(out, overview.NewWarning(code, object(name), l.Text, next))
	}
	warned := map[string]bool{}
	defaultUnused := grant.DefaultUnused(s.View)
	for _, g := range s.View.Grants() {
		if warned[g.Application] {
			continue
		}
		if why := withoutEffect(s.View, g, defaultUnused); why != "" {
			warned[g.Application] = true
			out = append(out, overview.NewWarning(api.WarnGrantsNoEffect, object(g.Application), why,
				"correct that, or remove the grants: usher grant list"))
		}
	}
	if why := ClosedEngines(s); why != "" {
		out = append(out, overview.ClusterWarning(api.WarnEnginesClosed, ClosedAdvice, "%s", why)...)
	}
	return out
}

// withoutEffect explains why a grant has no effect. It returns "" if the grant is effective.
func withoutEffect(v fsm.View, g *fsm.Grant, defaultUnused bool) string {
	inDefault := g.Application == fsm.DefaultApplication
	named, _, isKey := strings.Cut(g.Document, ":")
	isKey = isKey && v.Application(named) != nil
	switch {
	case isKey && (inDefault || named == g.Application):
		return fmt.Sprintf("grant %s protects nothing: it needs --application %s, and a document without the prefix %[2]s:", g.Name, named)
	case inDefault && defaultUnused:
		return fmt.Sprintf("grant %s protects nothing: it belongs to application default, which has no engine", g.Name)
	}
	if access := v.Access(v.Application(g.Application)); access != fsm.AccessGranted {
		return fmt.Sprintf("the grants of application %s are ignored, because its sign_in.access is %s", g.Application, access)
	}
	return grant.NeverMatches(v, g)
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
			if e.Application == fsm.ClosedEngines && !ending {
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

func putGrant(c *rest.Call, in api.GrantSpec) (api.Grant, error) {
	name := c.Request.PathValue("name")
	row := fsm.Grant{Name: name, Application: in.Application, Document: in.Document, Path: in.Path, To: in.To}
	if _, err := c.Propose(&fsm.PutGrant{Grant: row, If: c.Condition.Match}); err != nil {
		return api.Grant{}, err
	}
	return grantIn(c.View, name)
}

func removeGrant(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.Propose(&fsm.RemoveGrant{Name: c.Request.PathValue("name"), If: c.Condition.Match})
	return api.Nothing{}, err
}

// ApplicationName returns the name of an application. A nil application is the default one.
func ApplicationName(a *fsm.Application) string {
	if a == nil {
		return fsm.DefaultApplication
	}
	return a.Name
}
