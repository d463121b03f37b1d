package console

import (
	"cmp"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// grants returns the table of grants for the Users page.
func (v *request) grants() ([]table, error) {
	all, f, err := find(v, v.api.Grants, "name", v.T("Group, user or document"))
	if err != nil {
		return nil, err
	}
	for _, name := range f.names() {
		f.state(name, name, false)
	}
	if len(f.States) < 3 {
		f.States = nil // a single application needs no filter
	}
	t := table{
		Title: v.T("Grants"), Of: v.T("Grant"), Head: []string{v.T("Documents or paths"), v.T("Users and groups"), v.T("Application")},
		Finder: f,
		None: v.T("No grants. Anyone with access to an application can open everything in it. " +
			"The first grant restricts the application to users with a grant."),
		Buttons: v.buttons(
			button{Name: v.T("Check access"), Href: at("people", "may"), Page: true},
			button{Name: v.T("New grant"), Href: at("new-grant"), Needs: "admin", Class: "main"},
		),
	}
	if v.Query("search")+v.Query("state") != "" {
		t.None = v.T("No matching grants.")
	}
	for _, g := range all {
		what := cell{Text: cmp.Or(g.Document, g.Path), Code: true}
		if grant.OpensOtherPaths(g.GrantSpec) {
			what.More = v.T("and every address that names no document and no granted path")
		}
		t.Rows = append(t.Rows, row{
			Name: g.Name, Href: at("people", "grants", g.Name),
			Cells:   []cell{what, {Text: v.grantees(g.To)}, {Text: g.Application}},
			Buttons: v.grantButtons(g, "quiet"),
		})
	}
	return []table{t}, nil
}

func (v *view) grantButtons(g api.Grant, style string) []button {
	return v.buttons(
		button{Name: v.T("Edit"), Href: at("grants", g.Name, "edit"), Needs: "admin", Class: style},
		button{Name: v.T("Remove"), Href: at("grants", g.Name, "remove"), Needs: "admin", Class: style},
	)
}

// grantPage shows one grant, with warnings about ways in which it may not work as expected.
type grantPage struct {
	*view
	Notes []string
}

func showGrant(v *request) (*pageModel, error) {
	g, err := v.api.Grant(v.ctx(), v.r.PathValue("grant"))
	if err != nil {
		return nil, err
	}
	lead := []string{v.T("Application: %s. Last changed by %s, %s.", g.Application, v.Who(g.By), v.When(g.At))}
	document := g.Document
	if document == "*" {
		document = ""
	}
	audience, err := v.api.Audience(v.ctx(), g.Application, document, g.Path)
	if err == nil && !g.NoMatch { // Warnings report settings that the doors cannot use, and a pattern that misses its requests.
		lead = append(lead, v.T("Who can open it: %s.", v.AudienceText(&audience)))
	}
	if grant.OpensOtherPaths(g.GrantSpec) || document != "" {
		lead = append(lead, v.T("The grant also opens every address that names no document and no granted path."))
	}
	return &pageModel{
		Title: v.T("%s: granted to %s", cmp.Or(g.Document, g.Path), v.grantees(g.To)), Lead: strings.Join(lead, " "),
		Up: &link{v.T("Users"), at("people")}, Buttons: v.grantButtons(g, ""),
		Parts: []string{"grant"}, Data: &grantPage{&v.view, g.Warnings},
	}, nil
}

func grantDialog(v *request) (*dialog, error) {
	q := &dialog{
		Title: v.T("New grant"), Text: []string{v.T("Any matching grant allows access. Grants cannot deny access.")},
		Do: v.T("Grant access"), Back: at("people"),
		Command: command("usher", "grant", "add", "--document", "PATTERN", "--to", "WHO"),
		Fields: []field{
			{
				Name: "document", Label: v.T("App or document"), Value: v.Query("document"), Hint: "Finance*", Code: true, Offer: offerDocuments,
				Help: v.T("The name of an app or a document. You can use the wildcards * and ?.") + " " + v.T("Enter * for the whole application."),
			},
			{
				Name: "path", Label: v.T("Path (instead of a document)"), Value: v.Query("path"), Hint: "/reports/*", Code: true,
				Help: v.T("For URLs that do not identify a document, such as resources that pages load."),
			},
			{
				Name: "to", Label: v.T("Users and groups"), Kind: "area", Rows: 3, Value: v.Query("to"),
				Help: v.T("One per line: group:NAME, user:NAME, signed-in (all authenticated users) or anyone (including " +
					"anonymous users)."),
			},
			{Name: "name", Label: v.T("Name"), Help: v.T("Leave empty to name the grant after its documents.")},
		},
	}
	if name := v.r.PathValue("grant"); name != "" {
		g, err := v.api.Grant(v.ctx(), name)
		if err != nil {
			return nil, err
		}
		q.Title, q.Do, q.Command = v.T("Edit the grant %s", name), v.T("Save"), command("usher", "grant", "set", name, "--to", "WHO")
		q.Text = []string{v.T("Users who lose access to an open document are disconnected from it within two seconds.")}
		q.Fields[0].Value, q.Fields[1].Value, q.Fields[2].Value = g.Document, g.Path, strings.Join(g.To, "\n")
		q.Fields[3] = field{Name: "etag", Kind: "hidden", Value: g.Etag}
		q.Fields = slices.Insert(q.Fields, 2, v.reachField(g.GrantSpec)...)
		return q, nil
	}
	q.Fields = slices.Insert(q.Fields, 2, v.reachField(api.GrantSpec{})...)
	known, err := v.knownApplications()
	if len(known.Named) > 0 {
		q.Fields = append(q.Fields, v.applicationField(known))
	}
	return q, err
}

// reachField returns the field for the reach of a grant.
func (v *request) reachField(g api.GrantSpec) []field {
	f := field{Name: "reach", Label: v.T("A grant for paths opens"), Kind: "select", Value: g.Reach, Options: []option{
		{fsm.ReachPath, v.T("only these paths")}, {fsm.ReachApplication, v.T("also the addresses that no grant names, such as shared images")},
	}}
	if g.Path != "" && g.Reach == "" { // Saving another change must not confirm a reach that no one has chosen.
		f.Options = append(f.Options, option{"", v.T("also the addresses that no grant names (not confirmed)")})
	} else if f.Value == "" {
		f.Value = fsm.ReachPath
	}
	return []field{f}
}

// saveGrant stores a grant, and says whom that admits or refuses. If there is nothing to say, it leads to the grant's page.
func (v *request) saveGrant(name string, spec api.GrantSpec, only api.Option) (*pageModel, error) {
	g, err := v.api.PutGrant(v.ctx(), name, spec, only)
	back := at("people", "grants", name)
	if err != nil || len(g.Changes) == 0 {
		return redirectTo(back), err
	}
	return v.warned(v.T("The grant %s is saved", g.Name), back, append(v.changesText(g.Changes), g.Warnings...), g.Actions...), nil
}

func putGrant(v *request, form url.Values) (*pageModel, error) {
	spec := api.GrantSpec{
		Document: strings.TrimSpace(form.Get("document")), Path: strings.TrimSpace(form.Get("path")), To: lines(form.Get("to")),
	}
	switch {
	case (spec.Document == "") == (spec.Path == ""):
		return nil, &fieldError{"document", v.T("Enter either documents or paths, but not both.")}
	case len(spec.To) == 0 && v.r.PathValue("grant") == "": // A stored grant may name nobody, and still reserves its path.
		return nil, &fieldError{"to", v.T("Enter at least one user or group.")}
	case spec.Path != "":
		spec.Reach = form.Get("reach")
	}
	if name := v.r.PathValue("grant"); name != "" {
		g, err := v.api.Grant(v.ctx(), name)
		if err != nil {
			return nil, err
		}
		spec.Application = g.Application
		return v.saveGrant(name, spec, api.IfMatch(form.Get("etag")))
	}
	known, err := v.knownApplications()
	if err != nil {
		return nil, err
	}
	spec.Application, spec.Document = known.Split(spec.Document, cmp.Or(form.Get("application"), v.applicationField(known).Value))
	if spec.Application == "" {
		return nil, &fieldError{"application", v.T("This field is required.")}
	}
	all, err := api.All(v.ctx(), v.api.Grants)
	if err != nil {
		return nil, err
	}
	name := strings.TrimSpace(form.Get("name"))
	if name == "" {
		names := peer.NamesAfter(spec.Document+spec.Path, spec.Application)
		free := func(name string) bool {
			return !slices.ContainsFunc(all.Items, func(g api.Grant) bool { return g.Name == name })
		}
		name = names[max(0, slices.IndexFunc(names, free))]
	}
	return v.saveGrant(name, spec, api.IfAbsent())
}

func removeGrantDialog(v *request) (*dialog, error) {
	g, err := v.api.Grant(v.ctx(), v.r.PathValue("grant"))
	if err != nil {
		return nil, err
	}
	return &dialog{
		Title: v.T("Revoke access to %s from %s?", cmp.Or(g.Document, g.Path), v.grantees(g.To)),
		Text: append(v.changesText(g.IfRemoved),
			v.T("These users lose access within two seconds, even to open documents, unless another grant applies."),
			v.T("The application %s remains restricted to users with a grant. "+
				"To lift the restriction, change sign_in.access.", g.Application),
		),
		Fields:  []field{{Name: "etag", Kind: "hidden", Value: g.Etag}},
		Command: command("usher", "grant", "remove", g.Name), Do: v.T("Remove"), Danger: true, Back: at("people"),
	}, nil
}

func removeGrant(v *request, form url.Values) (*pageModel, error) {
	return redirectTo(at("people")), v.api.RemoveGrant(v.ctx(), v.r.PathValue("grant"), api.IfMatch(form.Get("etag")))
}

// grantees formats the entries of a grant, which has none after its last user was removed.
func (v *view) grantees(to []string) string { return cmp.Or(strings.Join(to, ", "), v.T("no one")) }
