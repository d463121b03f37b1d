package console

import (
	"cmp"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// applicationPage shows one application: whether it is served, by which engines, to whom, and with which settings.
type applicationPage struct {
	tablesPage
	Application api.Application // has only a name for the default application
	Status      api.ApplicationStatus
	Todo        []alarm
	Day         *day // nil if there are no statistics
}

func application(v *request) (*pageModel, error) {
	name := v.r.PathValue("application")
	p := &applicationPage{tablesPage: tablesPage{view: &v.view}, Application: api.Application{Name: name}}
	status, err := v.api.ApplicationAccess(v.ctx())
	if err == nil && name != fsm.DefaultApplication {
		p.Application, err = v.api.Application(v.ctx(), name)
	}
	if err != nil {
		return nil, err
	}
	if i := slices.IndexFunc(status.Items, func(s api.ApplicationStatus) bool { return s.Name == name }); i >= 0 {
		p.Status = status.Items[i]
	}
	p.findProblems()
	if p.Day, err = v.loadChart(api.FiguresFilter{Application: name}, nil); err != nil {
		return nil, err
	}
	for _, load := range []func() (table, error){p.engines, p.certificates, p.sessions, p.grants, p.settings} {
		t, err := load()
		if err != nil {
			return nil, err
		}
		if len(t.Rows) > 0 || t.None != "" {
			p.Tables = append(p.Tables, t)
		}
	}
	return &pageModel{
		Title: name, Up: &link{v.T("Applications"), at("applications")}, Buttons: v.applicationButtons(name, ""),
		Parts: []string{"application", "day", "tables"}, Data: p,
	}, nil
}

func (p *applicationPage) findProblems() {
	for _, w := range p.Alarms {
		if w.Object == (api.WarningObject{Kind: "application", Name: p.Application.Name}) {
			p.Todo = append(p.Todo, p.alarm(w))
		}
	}
	for _, problem := range p.Application.Advice {
		isShown := func(a alarm) bool { return a.Text == problem.Text }
		if !slices.ContainsFunc(p.Todo, isShown) {
			text := problem.String()
			p.Todo = append(p.Todo, alarm{Warning: api.Warning{ID: text}, Line: sentence(text), Buttons: p.actionButtons(problem.Actions)})
		}
	}
}

// State returns the badge that says whether users can open the application.
func (p *applicationPage) State() cell {
	return p.applicationState(p.Application.ApplicationSpec, p.Status)
}

func (p *applicationPage) engines() (table, error) {
	all, err := p.api.Engines(p.ctx(), api.OfApplication(p.Application.Name), api.WithDetails(), api.Page(p.rowsWanted(), ""))
	p.calls.gathered = true // the details come from the engines' own agents
	t := table{
		Title: p.T("Engines"), Of: p.T("Node"),
		Head: []string{
			p.T("Engine"), p.T("Address"), p.T("Load"), p.T("Sessions"), p.T("Requests (5 min)"), p.T("Failed requests"), p.T("Latency (p95)"),
		},
		None: p.T("No engine serves this application."), Finder: p.first(max(p.Status.Engines, len(all.Items))),
	}
	origins := map[string]string{api.OriginFile: p.T("from the node's file"), api.OriginCluster: p.T("defined by the cluster")}
	for _, e := range all.Items {
		t.Rows = append(t.Rows, row{Key: string(e.ID), Name: e.Node.Name, Href: at("nodes", e.Node.Name), Cells: append([]cell{
			{Badge: p.engineHealth(e), More: e.Error}, {Text: e.URL, More: origins[e.Origin]},
			{Text: p.UsageText(e.Usage)}, {Text: p.Number(e.Sessions)},
		}, p.recentCells(e.Recent)...), NeedsAttention: e.Failing})
	}
	return t, err
}

// recentCells returns an engine's requests, errors and response time. What is unknown is empty.
func (p *applicationPage) recentCells(r *api.Responses) []cell {
	cells := make([]cell, 3)
	if r.IsKnown() {
		cells = text(p.Number(r.Requests), p.Number(r.Errors), "")
	}
	if r != nil && r.Requests > 0 {
		cells[2].Text = p.Number(int(r.P95.D().Milliseconds())) + " ms"
	}
	if r != nil && len(r.Missing) > 0 {
		cells[0].More = p.T("without %s", strings.Join(r.Missing, ", "))
	}
	return cells
}

// engineHealth is like EngineBadge, but spells out every state.
func (p *applicationPage) engineHealth(e api.Engine) badge {
	b := p.EngineBadge(e)
	if e.Health == "" {
		b.Text += ", " + p.T("no report")
	} else if b.Text == e.Name {
		b.Text += ", " + p.word(string(e.Health))
	}
	return b
}

// certificates returns the certificates that name one of the application's hosts.
func (p *applicationPage) certificates() (table, error) {
	t, err := p.doorCertificates(func(c api.DoorCertificate) bool {
		return slices.ContainsFunc(p.Application.Hosts, func(address string) bool {
			host, _, _ := strings.Cut(address, "/")
			_, domain, _ := strings.Cut(host, ".")
			return slices.Contains(c.Hosts, host) || slices.Contains(c.Hosts, "*."+domain)
		})
	})
	t.None = ""
	return t, err
}

func (p *applicationPage) sessions() (table, error) {
	const few = 5
	name := p.Application.Name
	all, err := p.api.Sessions(p.ctx(), api.SessionFilter{Application: name}, api.Sort("-seen"), api.Page(few, ""), api.Soon())
	t := table{
		Title: p.T("Sessions"), Of: p.T("User"), Head: []string{p.T("Document"), p.T("Node"), p.T("Last seen")},
		None: p.T("No open sessions."), Gathered: p.gatheredOf(all),
		Buttons: []button{{Name: p.T("All sessions"), Href: at("sessions") + "?application=" + name, Page: true}},
	}
	for _, s := range all.Items {
		t.Rows = append(t.Rows, row{
			Key: s.ID, Name: p.UserOf(s), Href: at("sessions") + "?" + url.Values{"application": {name}, "open": {s.ID}}.Encode(),
			Cells: text(strings.Join(s.Documents, ", "), s.Node.Name, p.Ago(s.LastSeen)),
		})
	}
	return t, err
}

func (p *applicationPage) grants() (table, error) {
	all, err := api.All(p.ctx(), p.api.Grants)
	all.Items = slices.DeleteFunc(all.Items, func(g api.Grant) bool { return g.Application != p.Application.Name })
	t := table{
		Title: p.T("Grants"), Of: p.T("Grant"), Head: []string{p.T("Documents or paths"), p.T("Users and groups")},
		None: p.T("No grants."), Finder: p.first(len(all.Items)),
		Buttons: p.buttons(button{Name: p.T("New grant"), Href: at("new-grant") + "?application=" + p.Application.Name, Needs: "admin"}),
	}
	for _, g := range all.Items[:t.Finder.Shown] {
		t.Rows = append(t.Rows, row{
			Name: g.Name, Href: at("people", "grants", g.Name), Buttons: p.grantButtons(g, "quiet"),
			Cells: []cell{{Text: cmp.Or(g.Document, g.Path), Code: true}, {Text: p.grantees(g.To)}},
		})
	}
	return t, err
}

func (p *applicationPage) settings() (table, error) {
	a := p.Application
	t := table{
		Title: p.T("Settings"), Of: p.T("Setting"), Head: []string{p.T("Value")}, None: p.T("It uses the cluster's settings."),
		Buttons: p.buttons(button{Name: p.T("Edit settings"), Href: at("applications", a.Name, "settings"), Needs: "admin"}),
	}
	if a.Name == fsm.DefaultApplication {
		t.Buttons = []button{{Name: p.T("Settings"), Href: at("settings"), Page: true}}
	}
	for _, key := range slices.Sorted(maps.Keys(a.Settings)) {
		spec, _ := fsm.SchemaOf(key)
		value := p.SettingText(api.Setting{Type: string(spec.Type), Value: a.Settings[key]})
		t.Rows = append(t.Rows, row{Name: key, More: spec.Help, Cells: []cell{{Text: cmp.Or(value, emptyOverride), Code: true}}})
	}
	return t, nil
}

// emptyOverride stands for a setting that an application overrides with the empty text. An empty field means no override.
const emptyOverride = `""`

// overridable returns the cluster's settings that the form of an application offers. An image does not fit into a field.
func (v *request) overridable() ([]api.Setting, error) {
	all, err := api.All(v.ctx(), v.api.Settings)
	return slices.DeleteFunc(all.Items, func(s api.Setting) bool { return !fsm.IsApplicationSetting(s.Key) || s.Type == "picture" }), err
}

func applicationSettingsDialog(v *request) (*dialog, error) {
	a, err := v.api.Application(v.ctx(), v.r.PathValue("application"))
	if err != nil {
		return nil, err
	}
	all, err := v.overridable()
	q := &dialog{
		Title: v.T("Settings of %s", a.Name), Do: v.T("Save"), Back: at("applications", a.Name),
		Text:    []string{v.T(`An empty field uses the cluster's value. To override it with no text, enter "".`)},
		Command: command("usher", "application", "set", a.Name, "--setting", "KEY=VALUE"),
		Fields:  []field{{Name: "etag", Kind: "hidden", Value: a.Etag}},
	}
	titles := map[string]string{
		"door": v.T("Door"), "edge": v.T("Edges"), "engine": v.T("Engines"), "placement": v.T("Placement"), "portal": v.T("Portal"),
		"session": v.T("Sessions"), "sign_in": v.T("Sign-in"), "site": v.T("Appearance"), "user": v.T("Users"),
	}
	for i, s := range all {
		group, _, _ := strings.Cut(s.Key, ".")
		if i == 0 || !strings.HasPrefix(all[i-1].Key, group+".") {
			q.Fields = append(q.Fields, field{Kind: "fold", Label: cmp.Or(titles[group], v.Words(group))})
		}
		q.Fields = append(q.Fields, v.overrideField(s, a.Settings))
		if i == len(all)-1 || !strings.HasPrefix(all[i+1].Key, group+".") {
			q.Fields = append(q.Fields, field{Kind: "end"})
		}
	}
	return q, err
}

// overrideField returns the field for an application's own value of the cluster's setting s.
func (v *request) overrideField(s api.Setting, own map[string]string) field {
	_, name, _ := strings.Cut(s.Key, ".")
	f := field{Name: s.Key, Label: v.Words(name), Hint: v.SettingText(s), Help: sentence(s.Help) + " (" + s.Key + ")"}
	if value, ok := own[s.Key]; ok {
		f.Value = cmp.Or(v.SettingText(api.Setting{Type: s.Type, Value: value}), emptyOverride)
	}
	if v.Multiline(f.Value) {
		f.Kind, f.Rows = "area", 3
	}
	if s.Type == "bool" {
		s.Values = []string{"true", "false"}
	}
	if len(s.Values) > 0 {
		f.Kind, f.Options = "select", []option{{"", v.T("not overridden")}}
	}
	for _, value := range s.Values {
		f.Options = append(f.Options, option{value, value})
	}
	return f
}

func putApplicationSettings(v *request, form url.Values) (*pageModel, error) {
	a, err := v.api.Application(v.ctx(), v.r.PathValue("application"))
	if err != nil {
		return nil, err
	}
	settings := map[string]string{}
	maps.Copy(settings, a.Settings) // Settings without a field keep their values.
	for key := range form {
		value := edited(settings[key], form.Get(key))
		switch {
		case !fsm.IsApplicationSetting(key):
		case form.Get(key) == "":
			delete(settings, key)
		default:
			if value == emptyOverride {
				value = ""
			}
			if _, err := fsm.Canonical(key, value); err != nil {
				return nil, &fieldError{key, v.Accepts(err.Error())}
			}
			settings[key] = value
		}
	}

	next := a.ApplicationSpec
	next.Settings = settings
	_, err = v.api.PutApplication(v.ctx(), a.Name, next, sparingPages(form, api.IfMatch(form.Get("etag")))...)
	return redirectTo(at("applications", a.Name)), err
}
