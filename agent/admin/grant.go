package admin

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/fsm"
)

func grantRoutes() []route {
	const one = "/v1/grants/{name}"
	return []route{
		readRoute("/v1/grants", fsm.RoleViewer, "List the grants, which give users access to documents and paths", listGrants, withTables(fsm.InGrants), withFind("name", "application")),
		readRoute(one, fsm.RoleViewer, "Show a grant", showGrant, withTables(fsm.InGrants|fsm.InApplications|fsm.InSettings)),
		writeRoute(http.MethodPut, one, fsm.KindPutGrant, "Create or update a grant; after an application's first grant, only users with a grant have access", putGrant, withCondition),
		writeRoute(http.MethodDelete, one, fsm.KindRemoveGrant, "Remove a grant, and end the access that depends on it", removeGrant, withCondition),
	}
}

func listGrants(c *call) (api.List[api.Grant], error) {
	q, err := c.parseFind()
	if err != nil {
		return api.List[api.Grant]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Grant]{}, err
	}
	return find(q, v.Grants(), grantFinder(strings.Join(q.words, " ")), grantOf)
}

// grantFinder searches grants. A search for a document's name also finds the grants whose patterns match that name.
func grantFinder(searched string) finder[*fsm.Grant] {
	isWho := strings.HasPrefix(searched, fsm.ToUser) || strings.HasPrefix(searched, fsm.ToGroup)
	return finder[*fsm.Grant]{
		key: func(g *fsm.Grant) string { return g.Name },
		text: func(g *fsm.Grant) string {
			text := strings.Join(append([]string{g.Name, g.Application, g.Document, g.Path}, g.To...), "\n")
			if !isWho && rules.Matches(strings.ToLower(g.Document+g.Path), searched) {
				text += "\n" + searched
			}
			return text
		},
		states:  func(g *fsm.Grant, in func(string)) { in(g.Application) },
		columns: map[string]func(*fsm.Grant) string{"name": func(g *fsm.Grant) string { return g.Name }, "application": func(g *fsm.Grant) string { return g.Application }},
	}
}

func showGrant(c *call) (api.Grant, error) {
	v, err := c.read()
	if err != nil {
		return api.Grant{}, err
	}
	return grantIn(v, c.r.PathValue("name"))
}

func grantIn(v fsm.View, name string) (api.Grant, error) {
	row := v.Grant(name)
	if row == nil {
		p := notFound("there is no grant %q", truncate(name, 64))
		p.Next = "run usher grant list to see the names"
		return api.Grant{}, p
	}
	out := grantOf(row)
	out.Warnings = grantWarnings(v, row)
	return out, nil
}

func grantOf(g *fsm.Grant) api.Grant {
	return api.Grant{
		Row: rowOf(g.Meta), Name: g.Name, By: g.By, At: g.At.Time(),
		GrantSpec: api.GrantSpec{Application: g.Application, Document: g.Document, Path: g.Path, To: g.To},
	}
}

// grantWarnings describes the ways in which a grant has less effect than an operator might expect.
func grantWarnings(v fsm.View, g *fsm.Grant) []string {
	var out []string
	a := v.Application(g.Application)
	if why := withoutEffect(v, g); why != "" {
		out = append(out, why)
	}
	toGroups := slices.ContainsFunc(g.To, func(to string) bool { return strings.HasPrefix(to, fsm.ToGroup) })
	switch source := v.For(a).Text("user.source"); {
	case source == "none" && !slices.Equal(g.To, []string{fsm.ToAnyone}):
		out = append(out, fmt.Sprintf("application %s has no sign-in, because its user.source is none: only grants to anyone give access", g.Application))
	case (source == "header" || source == "jwt") && toGroups:
		out = append(out, fmt.Sprintf("users of application %s have no groups, because its user.source is %s", g.Application, source))
	}
	if g.Document != "" && g.Document != "*" {
		out = append(out, "this grant protects only requests that name the document: if pages load its data from other paths, add "+
			"grants for those paths too")
	}
	return out
}

const settingAccess = "sign_in.access"

// grantAdvice returns advice for an application whose grants give no user access.
func grantAdvice(v fsm.View, a *fsm.Application) string {
	if slices.ContainsFunc(v.Grants(), func(g *fsm.Grant) bool { return g.Application == applicationName(a) }) {
		return "set user.source so that the door can identify users: see docs/sign-in.md"
	}
	if a == nil {
		return "give users access with usher grant add, or with usher setting set " + settingAccess + " signed-in"
	}
	return fmt.Sprintf("give users access with usher grant add --application %s, or with usher application set %[1]s --setting %s=signed-in", a.Name, settingAccess)
}

// grantWarnings warns about applications that no user can access, grants without effect, and closed engines.
func (s clusterState) grantWarnings() []api.Warning {
	object := func(name string) api.WarningObject { return api.WarningObject{Kind: "application", Name: name} }
	var out []api.Warning
	for _, l := range grant.Lockouts(s.view) {
		name := applicationName(l.Application)
		code, next := api.WarnNobodyGranted, grantAdvice(s.view, l.Application)
		if l.NoEngine {
			code, next = api.WarnNoEngine, "usher engine list shows the engines' names; correct the pattern with usher application set "+name+" --engines PATTERN"
		}
		out = append(out, warning(code, object(name), l.Text, next))
	}
	warned := map[string]bool{}
	for _, g := range s.view.Grants() {
		if warned[g.Application] {
			continue
		}
		if why := withoutEffect(s.view, g); why != "" {
			warned[g.Application] = true
			out = append(out, warning(api.WarnGrantsNoEffect, object(g.Application), why, "correct that, or remove the grants: usher grant list"))
		}
	}
	if why := closedEngines(s.view); why != "" {
		out = append(out, clusterWarning(api.WarnEnginesClosed, closedAdvice, "%s", why)...)
	}
	return out
}

// withoutEffect explains why a grant has no effect. It returns "" if the grant is effective.
func withoutEffect(v fsm.View, g *fsm.Grant) string {
	if access := v.Access(v.Application(g.Application)); access != fsm.AccessGranted {
		return fmt.Sprintf("the grants of application %s are ignored, because its sign_in.access is %s", g.Application, access)
	}
	return grant.NeverMatches(v, g)
}

const closedAdvice = "assign them to an application, or open them to the default application: usher setting unset " + fsm.SettingClosed

// closedEngines returns a message that lists the engines closed to all users, or "" if there are none.
func closedEngines(v fsm.View) string {
	owners := v.Owners()
	closed := slices.DeleteFunc(grant.Engines(v), func(engine string) bool { return applicationName(fsm.OwnerOf(owners, engine)) != fsm.ClosedEngines })
	if len(closed) == 0 {
		return ""
	}
	return "these engines are closed to all users: " + strings.Join(closed, ", ")
}

func putGrant(c *call, in api.GrantSpec) (api.Grant, error) {
	name := c.r.PathValue("name")
	row := fsm.Grant{Name: name, Application: in.Application, Document: in.Document, Path: in.Path, To: in.To}
	if _, err := c.propose(&fsm.PutGrant{Grant: row, If: c.condition.match}); err != nil {
		return api.Grant{}, err
	}
	return grantIn(c.view, name)
}

func removeGrant(c *call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.propose(&fsm.RemoveGrant{Name: c.r.PathValue("name"), If: c.condition.match})
	return api.Nothing{}, err
}

// explainGrants adds to r the grant that gives the user access or, if there is none, the grant that would be needed. inPath lists
// the documents that the request path refers to.
func explainGrants(r *api.Route, v fsm.View, groups, inPath []string) {
	a := v.Application(r.Application)
	if v.Access(a) != fsm.AccessGranted {
		return
	}
	names := grant.Names{Document: func(name string) string { return documentKey(v, name) }, User: func(name string) string { return canonicalUser(v, name) }}
	for i, name := range groups {
		groups[i] = grant.Group(name)
	}
	q := &grant.Request{Path: []byte(grant.Key(names, r.Path))}
	document := r.Document
	if a != nil {
		document = strings.TrimPrefix(document, a.DocumentKey(""))
	}
	if document != "" {
		q.Documents = [][]byte{[]byte(grant.Key(names, document))}
	}
	for _, name := range inPath {
		q.Documents = append(q.Documents, []byte(name))
	}
	who := grant.New(v.Grants(), r.Application, names).Holder(r.User, func(group string) bool { return slices.Contains(groups, group) })
	answer := who.Judge(q)
	if r.Grant = answer.By; r.Grant != "" {
		return
	}
	needs := "any grant in the application (other than a path grant to anyone)"
	switch {
	case answer.Document != nil:
		needs = "a grant for the document " + string(answer.Document)
	case answer.Path:
		needs = "a grant for the path " + r.Path
	}
	to := "to anyone, because the user is not signed in"
	if r.User != "" {
		to = "to user:" + r.User + ", to one of the user's groups, or to signed-in"
	}
	r.Refused = fmt.Sprintf("access requires %s, %s", needs, to)
}
