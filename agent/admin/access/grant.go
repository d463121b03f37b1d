package access

import (
	"cmp"
	"fmt"
	"net/http"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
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
	out.Warnings = grantWarnings(v, s, row)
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

	row := GrantRow(before, name, in)
	err = cmp.Or(CheckGrantees(in), CheckPattern(before, &row), checkTarget(c, before, &row), CheckApplication(before, &row))
	if err != nil {
		return api.Grant{}, err
	}
	put := &fsm.PutGrant{Grant: row, If: c.Condition.Match}
	c.Caution(safeguard.Lists(c.Locale(), in.To, cmp.Or(before.Grant(name), &fsm.Grant{}).To)...)

	// If the preview fails, the state machine rejects the command too, or returns the result of a repeated request.
	var changes []api.AccessChange
	if after, err := before.Preview(put); err == nil {
		changes = changesOf(c, before, after, after.Grant(name).Application)
		c.Caution(c.Trial(before, after).FirstGrant(name, func() []string { return h.Documents(c, before) })...)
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
func GrantRow(v fsm.View, name string, in api.GrantSpec) fsm.Grant {
	row := fsm.Grant{Name: name, Application: in.Application, Document: in.Document, Path: in.Path, To: in.To, Reach: in.Reach}
	if row.Reach != "" || row.Path == "" {
		return row
	}

	row.Reach = fsm.ReachPath
	if old := v.Grant(name); old != nil && old.Path != "" {
		row.Reach = old.Reach
	}
	return row
}

// CheckGrantees returns a problem if a grant lacks its list of users, which is a mistake, unlike an empty list.
func CheckGrantees(in api.GrantSpec) error {
	if in.To != nil {
		return nil
	}
	return rest.Invalid("the grant does not say to whom it gives access",
		"set to: list user:NAME, group:NAME, signed-in or anyone, or write [] for nobody")
}

// isMoved reports whether a grant is new, or has another pattern or application than in v. The checks below accept all other grants, so
// that the users of a stored one can always be changed.
func isMoved(v fsm.View, g *fsm.Grant) bool {
	old := v.Grant(g.Name)
	return old == nil || old.Application != cmp.Or(g.Application, fsm.DefaultApplication) || grant.PlaceOf(old) != grant.PlaceOf(g)
}

// CheckPattern returns a problem if a grant gets a list or a regular expression as its pattern.
func CheckPattern(v fsm.View, g *fsm.Grant) error {
	why, next := grant.ListAdvice(grant.PlaceOf(g))
	if why == "" || !isMoved(v, g) {
		return nil
	}
	return rest.Invalid(why+", so it may protect nothing", next)
}

// CheckApplication returns a problem if a grant goes to a default application that has no engine.
func CheckApplication(v fsm.View, g *fsm.Grant) error {
	known := grant.ApplicationsOf(v)
	if cmp.Or(g.Application, fsm.DefaultApplication) != fsm.DefaultApplication || !known.DefaultUnused || !isMoved(v, g) {
		return nil
	}
	return rest.Invalid("the grant would protect nothing, because application default has no engine",
		"name its application, which is one of: "+excerpt.List(known.Named, 10, ", "))
}

// checkTarget returns a problem if a grant gets a pattern with a query, a fragment or its application's name. Such a pattern may be meant
// literally, so a caller who has not opted in to questions only gets the grant's warning.
func checkTarget(c *rest.Call, v fsm.View, g *fsm.Grant) error {
	if !c.Asks() || !isMoved(v, g) {
		return nil
	}
	if why, next := grant.QueryAdvice(grant.PlaceOf(g)); why != "" {
		return rest.Invalid("the grant would match no request, because "+why, next)
	}
	if named, document := keyIn(v, g); named != "" {
		return rest.Invalid("the grant would protect nothing, because its document begins with the name of an application",
			fmt.Sprintf("use the application %s and the document %s", named, document))
	}
	return nil
}

func removeGrant(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.Propose(&fsm.RemoveGrant{Name: c.Request.PathValue("name"), If: c.Condition.Match})
	return api.Nothing{}, err
}
