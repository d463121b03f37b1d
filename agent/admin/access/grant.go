package access

import (
	"net/http"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/fsm"
)

func (h *handlers) grantRoutes() []rest.Route {
	const one = "/v1/grants/{name}"
	return []rest.Route{
		rest.FindRoute("/v1/grants", fsm.RoleViewer, "List the grants, which give users access to documents and paths",
			listGrants, rest.WithTables(fsm.InGrants), rest.WithFind("name", "application")),
		rest.ShowRoute(one, fsm.RoleViewer, "Show a grant", showGrant, rest.WithTables(fsm.InGrants|fsm.InApplications|fsm.InSettings)),
		rest.WriteRoute(http.MethodPut, one, fsm.KindPutGrant,
			"Create or update a grant; after an application's first grant, only users with a grant have access", h.putGrant,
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
	out, err := grantIn(v, c.Request.PathValue("name"))
	if err != nil {
		return out, err
	}
	remove := &fsm.RemoveGrant{Name: out.Name}
	without, err := v.Preview(remove)
	if err == nil {
		out.IfRemoved = changesOf(c, v, without, out.Application)
		out.Ends = c.Endings(remove)
	}
	return out, err
}

// changesOf is like Changes, and leaves the result in c.
func changesOf(c *rest.Call, before, after fsm.View, application string) []api.AccessChange {
	changes := Changes(before, after, application)
	c.AccessChanges = map[string][]api.AccessChange{application: changes}
	return changes
}

func grantIn(v fsm.View, name string) (api.Grant, error) {
	row := v.Grant(name)
	if row == nil {
		p := rest.NotFound("there is no grant %q", excerpt.Of(name, 64))
		p.Next = "run usher grant list to see the names"
		return api.Grant{}, p
	}
	out := grantOf(row)
	s := siteOf(v, row.Application, v)
	out.Warnings, out.Actions = grantWarnings(v, s, row)
	out.NoMatch = s != nil && s.mismatch(row) != ""
	return out, nil
}

func grantOf(g *fsm.Grant) api.Grant {
	return api.Grant{
		Row: rest.RowOf(g.Meta), Name: g.Name, By: g.By, At: g.At.Time(),
		GrantSpec: api.GrantSpec{Application: g.Application, Document: g.Document, Path: g.Path, To: rest.NonNil(g.To), Reach: g.Reach},
	}
}

func (h *handlers) putGrant(c *rest.Call, in api.GrantSpec) (api.Grant, error) {
	name := c.Request.PathValue("name")
	before, err := c.Read()
	if err != nil {
		return api.Grant{}, err
	}

	row, err := GrantRow(before, name, in)
	if err != nil {
		return api.Grant{}, err
	}
	put := &fsm.PutGrant{Grant: row, If: c.Condition.Match}

	// If the preview fails, the state machine rejects the command too, or returns the result of a repeated request.
	var changes []api.AccessChange
	if after, err := before.Preview(put); err == nil {
		changes = changesOf(c, before, after, after.Grant(name).Application)
	}
	if _, err := c.ProposeWidening(put, grant.Openings(changes)); err != nil {
		return api.Grant{}, err
	}

	out, err := grantIn(c.View, name)
	out.Changes = changes
	return out, err
}

// GrantRow returns the row for a grant's definition. A grant for paths that names no reach opens only its paths, unless it is stored with
// another reach.
func GrantRow(v fsm.View, name string, in api.GrantSpec) (fsm.Grant, error) {
	row := fsm.Grant{Name: name, Application: in.Application, Document: in.Document, Path: in.Path, To: in.To, Reach: in.Reach}
	if in.To == nil { // That is a mistake, unlike an empty list.
		return row, rest.Invalid("the grant does not say to whom it gives access",
			"set to: list user:NAME, group:NAME, signed-in or anyone, or write [] for nobody")
	}
	if row.Reach != "" || row.Path == "" {
		return row, nil
	}

	row.Reach = fsm.ReachPath
	if old := v.Grant(name); old != nil && old.Path != "" {
		row.Reach = old.Reach
	}
	return row, nil
}

func removeGrant(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.Propose(&fsm.RemoveGrant{Name: c.Request.PathValue("name"), If: c.Condition.Match})
	return api.Nothing{}, err
}
