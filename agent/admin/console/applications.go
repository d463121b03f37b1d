package console

import (
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/presets"
	"github.com/ushercluster/usher/fsm"
)

// applications builds the page that lists the applications with their hosts and engines.
func applications(v *request) (*pageModel, error) {
	all, err := v.api.Applications(v.ctx(), api.Page(api.MaxPage, ""))
	if err != nil {
		return nil, err
	}
	status, err := v.api.ApplicationStatus(v.ctx())
	if err != nil {
		return nil, err
	}
	t := table{
		Title: v.T("Applications"), Of: v.T("Application"),
		Head: []string{v.T("Hosts"), v.T("Engines"), v.T("Access"), v.T("Sessions"), v.T("State")},
	}
	for _, st := range status.Items {
		a := api.ApplicationSpec{Hosts: []string{v.T("all others")}, Engines: []string{v.T("all others")}}
		if i := slices.IndexFunc(all.Items, func(a api.Application) bool { return a.Name == st.Name }); i >= 0 {
			a = all.Items[i].ApplicationSpec
		}
		t.Rows = append(t.Rows, v.applicationRow(a, st))
	}
	certificates, err := doorCertificates(v)
	if err != nil {
		return nil, err
	}
	return v.tables(&pageModel{
		Title: v.T("Applications"),
		Lead: v.T("Each application has its own hosts, engines and settings. " +
			"All other hosts and engines belong to the default application."),
		Buttons: v.buttons(
			button{Name: v.T("Test routing"), Href: at("route"), Page: true},
			button{Name: v.T("New application"), Href: at("new-application"), Needs: "admin", Class: "main"},
		),
	}, t, certificates), nil
}

func (v *request) applicationRow(a api.ApplicationSpec, st api.ApplicationStatus) row {
	state := cell{Badge: badge{"on", "on", v.T("available")}}
	switch {
	case a.Maintenance != "":
		state = cell{Badge: badge{"warn", "pause", v.T("maintenance")}, More: firstLine(a.Maintenance)}
	case st.Engines == 0 && st.Name == fsm.DefaultApplication:
		state = cell{Text: v.T("unused")}
	case st.Healthy == 0:
		state = cell{Badge: badge{"warn", "warn", v.T("unavailable")}}
	}
	access := map[string]string{
		"open": v.T("everyone"), fsm.ToSignedIn: v.T("signed-in users"), fsm.AccessGranted: v.T("users with a grant"),
	}
	r := row{Name: st.Name, Cells: []cell{
		{Text: strings.Join(a.Hosts, ", "), Href: st.URL},
		{Text: strings.Join(a.Engines, ", "), More: v.T("%d of %d healthy", st.Healthy, st.Engines)},
		{Text: access[st.Access]}, {Text: v.Number(st.Sessions), Href: at("sessions") + "?application=" + st.Name}, state,
	}}
	if st.Name != fsm.DefaultApplication {
		r.Buttons = v.buttons(
			button{Name: v.T("Maintenance"), Href: at("applications", st.Name, "maintenance"), Needs: "admin", Class: "quiet"},
			button{Name: v.T("Edit"), Href: at("applications", st.Name, "edit"), Needs: "admin", Class: "quiet"},
			button{Name: v.T("Delete"), Href: at("applications", st.Name, "delete"), Needs: "admin", Class: "quiet"},
		)
	}
	return r
}

// presetFields returns the fields of a new application that are shortcuts for settings.
func (v *request) presetFields() []field {
	choice := func(name, label, unset string, values []string) field {
		f := field{Name: name, Label: label, Kind: "select", Options: []option{{"", unset}}}
		for _, value := range values {
			f.Options = append(f.Options, option{value, value})
		}
		return f
	}
	identity, _ := fsm.SchemaOf(string(fsm.EngineIdentity))
	return []field{
		choice("preset", v.T("Preset"), v.T("none"), presets.Names()),
		choice("identity", v.T("Identity header for engines"), v.T("as in the preset or cluster"), identity.Values),
	}
}

// presetSettings returns the settings that presetFields select.
func (v *request) presetSettings(form url.Values) map[string]string {
	out := map[string]string{}
	maps.Copy(out, presets.DropNew(presets.All()[form.Get("preset")], func() uint32 {
		cluster, _ := v.api.Cluster(v.ctx()) // if the API fails, saving the application reports that
		return cluster.FeatureLevel
	}))
	if identity := form.Get("identity"); identity != "" {
		out[string(fsm.EngineIdentity)] = identity
	}
	return out
}

// logoSetting holds an image encoded in thousands of characters, so the application form hides it and preserves its value.
const logoSetting = "site.logo"

func firstLine(text string) string {
	line, _, _ := strings.Cut(text, "\n")
	return line
}

func applicationDialog(v *request) (*dialog, error) {
	q := &dialog{
		Title: v.T("New application"), Command: command("usher", "application", "add", "NAME", "--host", "HOST", "--engines", "PATTERN"),
		Do: v.T("Save"), Back: at("applications"),
		Fields: []field{
			{Name: "name", Label: v.T("Name"), Required: true},
			{
				Name: "hosts", Label: v.T("Hosts"), Hint: "app.example.com",
				Help:     v.T("Host names, separated by commas. *.example.com matches all subdomains, and example.com/wiki/ only that path."),
				Required: true,
			},
			{
				Name: "engines", Label: v.T("Engines"), Hint: "grafana*", Help: v.T("Engine names. You can use the wildcards * and ?."),
				Required: true,
			},
			{
				Name: "settings", Label: v.T("Setting overrides"), Kind: "area", Rows: 4,
				Help: v.T("One per line, e.g. session.idle_timeout=1h."),
			},
			{
				Name: "request", Label: v.T("Request header overrides"), Kind: "area", Rows: 2,
				Help: v.T("One per line, e.g. X-Tenant: sales. An empty value removes the header."),
			},
			{
				Name: "answer", Label: v.T("Response header overrides"), Kind: "area", Rows: 2,
				Help: v.T("Same format as above. Anyone with the viewer role can read these values."),
			},
			{Name: "seats", Label: v.T("Sessions use license seats"), Kind: "check"},
		},
	}
	name := v.r.PathValue("application")
	if name == "" {
		q.Fields = slices.Insert(q.Fields, 3, v.presetFields()...)
		return q, nil
	}
	a, err := v.api.Application(v.ctx(), name)
	if err != nil {
		return nil, err
	}
	q.Command = command("usher", "application", "set", name, "--host", "HOST")
	q.Title, q.Fields[0] = v.T("Edit %s", name), field{Name: "etag", Kind: "hidden", Value: a.Etag}
	q.Fields[1].Value, q.Fields[2].Value = strings.Join(a.Hosts, ", "), strings.Join(a.Engines, ", ")
	for _, key := range slices.Sorted(maps.Keys(a.Settings)) {
		if key == logoSetting {
			continue
		}
		q.Fields[3].Value += key + "=" + a.Settings[key] + "\n"
	}
	q.Fields[4].Value, q.Fields[5].Value = headerLines(a.RequestHeaders), headerLines(a.AnswerHeaders)
	if a.Seats {
		q.Fields[6].Value = "yes"
	}
	return q, nil
}

func putApplication(v *request, form url.Values) (*pageModel, error) {
	name, spec := v.r.PathValue("application"), api.ApplicationSpec{}
	only := api.IfAbsent()
	if name == "" {
		name = strings.TrimSpace(form.Get("name"))
	} else {
		// Start from the stored application, to preserve the fields that the form does not show.
		a, err := v.api.Application(v.ctx(), name)
		if err != nil {
			return nil, err
		}
		spec, only = a.ApplicationSpec, api.IfMatch(form.Get("etag"))
	}
	logo, hasLogo := spec.Settings[logoSetting]
	spec.Hosts, spec.Engines, spec.Seats = words(form.Get("hosts")), words(form.Get("engines")), form.Get("seats") != ""
	spec.Settings = v.presetSettings(form)
	if hasLogo {
		spec.Settings[logoSetting] = logo
	}
	for _, line := range lines(form.Get("settings")) {
		key, value, ok := strings.Cut(line, "=")
		if !ok {
			return nil, &fieldError{"settings", v.T("Use the format KEY=VALUE on each line.")}
		}
		spec.Settings[strings.TrimSpace(key)] = strings.TrimSpace(value)
	}
	presets.Move(api.ApplicationSpec{}, &spec, form.Get("preset"))
	var err error
	if spec.RequestHeaders, err = headers(v, form, "request"); err != nil {
		return nil, err
	}
	if spec.AnswerHeaders, err = headers(v, form, "answer"); err != nil {
		return nil, err
	}
	_, err = v.api.PutApplication(v.ctx(), name, spec, only)
	return redirectTo(at("applications")), err
}

// headers parses a form field that contains one "Name: value" header per line.
func headers(v *request, form url.Values, field string) (map[string]string, error) {
	out := map[string]string{}
	for _, line := range lines(form.Get(field)) {
		name, value, ok := strings.Cut(line, ":")
		if !ok {
			return nil, &fieldError{field, v.T("Use the format NAME: VALUE on each line.")}
		}
		out[strings.TrimSpace(name)] = strings.TrimSpace(value)
	}
	return out, nil
}

func headerLines(headers map[string]string) string {
	var out strings.Builder
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		out.WriteString(strings.TrimSpace(name+": "+headers[name]) + "\n")
	}
	return out.String()
}

func maintenanceDialog(v *request) (*dialog, error) {
	a, err := v.api.Application(v.ctx(), v.r.PathValue("application"))
	if err != nil {
		return nil, err
	}
	return &dialog{
		Title: v.T("Maintenance mode for %s", a.Name),
		Text:  []string{v.T("Users see this message instead of the application. Clear it to end maintenance mode.")},
		Fields: []field{
			{Name: "text", Label: v.T("Message (the first line is the heading)"), Kind: "area", Value: a.Maintenance},
			{Name: "etag", Kind: "hidden", Value: a.Etag},
		},
		Command: command("usher", "application", "set", a.Name, "--maintenance", "TEXT"), Do: v.T("Save"), Back: at("applications"),
	}, nil
}

func maintain(v *request, form url.Values) (*pageModel, error) {
	a, err := v.api.Application(v.ctx(), v.r.PathValue("application"))
	if err != nil {
		return nil, err
	}
	a.Maintenance = strings.TrimSpace(strings.ReplaceAll(form.Get("text"), "\r\n", "\n"))
	_, err = v.api.PutApplication(v.ctx(), a.Name, a.ApplicationSpec, api.IfMatch(form.Get("etag")))
	return redirectTo(at("applications")), err
}

func deleteApplicationDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("application")
	return &dialog{
		Title: v.T("Delete the application %s?", name),
		Text: []string{
			v.T("Its hosts and engines move to the default application. Its users get new sessions."),
			v.T("Its grants are removed. Engines that would be open to more users stay closed until you open them."),
		},
		Command: command("usher", "application", "remove", name), Do: v.T("Delete"), Danger: true, Back: at("applications"),
	}, nil
}

func deleteApplication(v *request, _ url.Values) (*pageModel, error) {
	return redirectTo(at("applications")), v.api.RemoveApplication(v.ctx(), v.r.PathValue("application"))
}
