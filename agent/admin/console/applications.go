package console

import (
	"encoding/base64"
	"encoding/pem"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/presets"
	"github.com/ushercluster/usher/fsm"
)

// applications builds the page that lists the applications with their hosts and engines.
func applications(v *request) (*pageModel, error) {
	all, err := v.api.Applications(v.ctx(), api.Page(api.MaxPage, ""))
	if err != nil {
		return nil, err
	}
	status, err := v.api.ApplicationAccess(v.ctx())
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
	certificates, err := v.doorCertificates(nil)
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
	return row{Name: st.Name, Href: at("applications", st.Name), Buttons: v.applicationButtons(st.Name, "quiet"), Cells: []cell{
		{Text: strings.Join(a.Hosts, ", "), Href: st.URL},
		{Text: strings.Join(a.Engines, ", "), More: v.T("%d of %d healthy", st.Healthy, st.Engines)},
		{Text: v.AudienceText(st.OpenTo)}, {Text: v.Number(st.Sessions), Href: at("sessions") + "?application=" + st.Name},
		v.applicationState(a, st),
	}}
}

func (v *view) applicationState(a api.ApplicationSpec, st api.ApplicationStatus) cell {
	switch {
	case a.Maintenance != "":
		return cell{Badge: badge{"warn", "pause", v.T("maintenance")}, More: firstLine(a.Maintenance)}
	case st.Engines == 0 && st.Name == fsm.DefaultApplication:
		return cell{Text: v.T("unused")}
	case st.Failing > 0:
		return cell{Badge: badge{"warn", "warn", v.T("%d of %d failing", st.Failing, st.Engines)}}
	case st.Healthy == 0 && st.Busy > 0:
		return cell{Badge: badge{"warn", "warn", v.T("busy")}}
	case st.Healthy == 0:
		return cell{Badge: badge{"warn", "warn", v.T("unavailable")}}
	}
	return cell{Badge: badge{"on", "on", v.T("available")}}
}

func (v *request) applicationButtons(name, style string) []button {
	if name == fsm.DefaultApplication {
		return nil
	}
	return v.buttons(
		button{Name: v.T("Maintenance"), Href: at("applications", name, "maintenance"), Needs: "admin", Class: style},
		button{Name: v.T("Edit"), Href: at("applications", name, "edit"), Needs: "admin", Class: style},
		button{Name: v.T("Delete"), Href: at("applications", name, "delete"), Needs: "admin", Class: style},
	)
}

// choice returns a select field whose first option is the empty value.
func choice(name, label, unset string, values []string) field {
	f := field{Name: name, Label: label, Kind: "select", Options: []option{{"", unset}}}
	for _, value := range values {
		f.Options = append(f.Options, option{value, value})
	}
	return f
}

// checked returns the value of a check box.
func checked(on bool) string {
	if on {
		return "yes"
	}
	return ""
}

// presetSettings returns the settings that the form of a new application selects.
func (v *request) presetSettings(form url.Values) map[string]string {
	out := map[string]string{}
	maps.Copy(out, presets.All()[form.Get("preset")])
	if identity := form.Get("identity"); identity != "" {
		out[string(fsm.EngineIdentity)] = identity
	}
	return out
}

func firstLine(text string) string {
	line, _, _ := strings.Cut(text, "\n")
	return line
}

func applicationDialog(v *request) (q *dialog, err error) {
	q = &dialog{
		Title: v.T("New application"), Do: v.T("Save"), Back: at("applications"),
		Command: command("usher", "application", "add", "NAME", "--host", "HOST", "--engine", "URL"),
		Fields:  []field{{Name: "name", Label: v.T("Name"), Hint: "wiki", Required: true}},
	}
	identity, _ := fsm.SchemaOf(string(fsm.EngineIdentity))
	shortcuts := []field{
		choice("preset", v.T("Preset"), v.T("none"), presets.Names()),
		choice("identity", v.T("Identity header for engines"), v.T("as in the preset or cluster"), identity.Values),
	}
	var a api.Application
	if name := v.r.PathValue("application"); name != "" {
		if a, err = v.api.Application(v.ctx(), name); err != nil {
			return nil, err
		}
		q.Title, q.Command = v.T("Edit %s", name), command("usher", "application", "set", name, "--host", "HOST")
		q.Back, q.Fields[0], shortcuts = at("applications", name), field{Name: "etag", Kind: "hidden", Value: a.Etag}, nil
	}
	q.Fields = append(q.Fields, field{
		Name: "hosts", Label: v.T("Hosts"), Value: strings.Join(a.Hosts, ", "), Hint: "wiki.example.com", Required: true,
		Help: v.T("Host names, separated by commas. *.example.com matches all subdomains, and example.com/wiki/ only that path.") + " " +
			v.T("* matches every name and address that nothing else has."),
	}, field{
		Name: "urls", Label: v.T("Engine URL"), Value: strings.Join(a.EngineURLs, ", "), Hint: "http://127.0.0.1:3000",
		Help: v.T("Where the application listens on each node, or on a server without an agent. Separate several URLs with commas.") + " " +
			v.T("library:NAME or library:NAME/FOLDER serves the files of a library."),
	})
	q.Fields = slices.Concat(q.Fields, v.httpsFields(a), shortcuts, v.engineFields(a), v.headerFields(a))
	return q, nil
}

// httpsFields returns the box for HTTPS, and the one for the terms of Let's Encrypt if the cluster has no CA yet. It returns none
// while some nodes run a version without this setting.
func (v *request) httpsFields(a api.Application) []field {
	terms, err := v.api.Setting(v.ctx(), string(fsm.ACMEAcceptTerms))
	if err != nil {
		return nil
	}
	out := []field{{
		Name: "https", Label: v.T("Serve it over HTTPS"), Kind: "check", Value: checked(a.Settings[string(fsm.DoorHTTPS)] == "true"),
		Help: v.T("Every door opens the ports for HTTPS and HTTP, and the cluster obtains a certificate."),
	}}
	if ca, err := v.api.Setting(v.ctx(), "acme.directory"); err == nil && ca.Value == "" && terms.Value != "true" {
		out = append(out, field{
			Name: "terms", Label: v.T("Accept the terms of Let's Encrypt"), Kind: "check", More: &link{v.T("Terms"), fsm.LetsEncryptTerms},
			Help: v.T("HTTPS needs this, unless you add a certificate of your own. The host names become public."),
		})
	}
	return out
}

func (v *request) engineFields(a api.Application) []field {
	return []field{
		{Kind: "fold", Label: v.T("Nodes and existing engines")},
		{
			Name: "nodes", Label: v.T("Limit to nodes"), Value: strings.Join(a.EngineNodes, ", "), Offer: offerNodes, Many: true,
			Help: v.T("By default, every node uses the URL. A URL of another machine needs exactly one node."),
		},
		{Name: "tags", Label: v.T("Limit to node tags"), Value: strings.Join(a.EngineTags, ", "), Offer: offerTags, Many: true},
		{
			Name: "engines", Label: v.T("Engines"), Value: strings.Join(a.Engines, ", "), Offer: offerEngines, Many: true,
			Help: v.T("Engine names. You can use the wildcards * and ?."),
		},
		{Kind: "end"},
	}
}

func (v *request) headerFields(a api.Application) []field {
	return []field{
		{Kind: "fold", Label: v.T("Advanced options")},
		{
			Name: "request", Label: v.T("Request header overrides"), Kind: "area", Rows: 2, Value: headerLines(a.RequestHeaders),
			Help: v.T("One per line, e.g. X-Tenant: sales. An empty value removes the header."),
		},
		{
			Name: "answer", Label: v.T("Response header overrides"), Kind: "area", Rows: 2, Value: headerLines(a.AnswerHeaders),
			Help: v.T("Same format as above. Anyone with the viewer role can read these values."),
		},
		{
			Name: "trusted", Label: v.T("Trusted certificates"), Kind: "area", Rows: 2, Value: trustedText(a.Settings[trustedKey]),
			Help: v.T("For HTTPS engine URLs, in PEM format: the certificate of their CA, or their own if it is self-signed."),
		},
		{Name: "seats", Label: v.T("Sessions use license seats"), Kind: "check", Value: checked(a.Seats)},
		{Kind: "end"},
	}
}

func putApplication(v *request, form url.Values) (*pageModel, error) {
	name, only := v.r.PathValue("application"), api.IfMatch(form.Get("etag"))
	var was api.Application
	var err error
	if name == "" {
		name, only = strings.TrimSpace(form.Get("name")), api.IfAbsent()
	} else if was, err = v.api.Application(v.ctx(), name); err != nil {
		return nil, err
	}
	spec, err := v.applicationSpec(was.ApplicationSpec, form)
	if err != nil {
		return nil, err
	}

	if _, err = v.api.PutApplication(v.ctx(), name, spec, sparingPages(form, only)...); err != nil {
		return nil, err
	}
	if form.Get("https") != "" && form.Get("terms") != "" {
		v.calls.key = "" // The key belongs to the first change, and this one can be repeated safely.
		if _, err := v.api.SetSetting(v.ctx(), string(fsm.ACMEAcceptTerms), "true"); err != nil {
			return v.warned(v.T("The application was saved, but the terms were not accepted"), at("applications", name), []string{err.Error()}), nil
		}
	}
	return redirectTo(at("applications", name)), nil
}

// applicationSpec applies the submitted form to an application's definition, and preserves what the form does not show.
func (v *request) applicationSpec(was api.ApplicationSpec, form url.Values) (spec api.ApplicationSpec, err error) {
	spec = was
	spec.Hosts, spec.Engines, spec.Seats = words(form.Get("hosts")), words(form.Get("engines")), form.Get("seats") != ""
	spec.EngineURLs, spec.EngineNodes, spec.EngineTags = words(form.Get("urls")), words(form.Get("nodes")), words(form.Get("tags"))
	if len(spec.EngineURLs)+len(spec.Engines) == 0 {
		return spec, &fieldError{"urls", v.T("Enter a URL, or name existing engines below.")}
	}
	spec.Settings = v.presetSettings(form)
	maps.Copy(spec.Settings, was.Settings)
	if https := string(fsm.DoorHTTPS); form.Get("https") != "" {
		spec.Settings[https] = "true"
	} else if spec.Settings[https] == "true" {
		delete(spec.Settings, https)
	}
	presets.Move(was, &spec, form.Get("preset"))
	if err := v.applyTrusted(spec.Settings, form); err != nil {
		return spec, err
	}
	if spec.RequestHeaders, err = headers(v, form, "request"); err != nil {
		return spec, err
	}
	spec.AnswerHeaders, err = headers(v, form, "answer")
	return spec, err
}

const trustedKey = string(fsm.EngineCertificateAuthorities)

// trustedText returns a value of engine.certificate_authorities in PEM format.
func trustedText(value string) string {
	var out []byte
	for _, entry := range words(value) {
		der, _ := base64.StdEncoding.DecodeString(entry) // The setting has been validated.
		out = append(out, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	return string(out)
}

// applyTrusted is the reverse of trustedText. An empty field leaves an empty override of the cluster's setting alone.
func (v *request) applyTrusted(settings map[string]string, form url.Values) error {
	text := strings.TrimSpace(form.Get("trusted"))
	if text == "" {
		if settings[trustedKey] != "" {
			delete(settings, trustedKey)
		}
		return nil
	}

	value, err := engine.FormatAuthorities([]byte(text))
	if err != nil {
		return &fieldError{"trusted", v.T("Enter certificates in PEM format, at most 12 KiB.")}
	}
	settings[trustedKey] = value
	return nil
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
		Command: command("usher", "application", "set", a.Name, "--maintenance", "TEXT"), Do: v.T("Save"),
		Back: at("applications", a.Name),
	}, nil
}

func maintain(v *request, form url.Values) (*pageModel, error) {
	a, err := v.api.Application(v.ctx(), v.r.PathValue("application"))
	if err != nil {
		return nil, err
	}
	a.Maintenance = edited(a.Maintenance, form.Get("text"))
	_, err = v.api.PutApplication(v.ctx(), a.Name, a.ApplicationSpec, api.IfMatch(form.Get("etag")))
	return redirectTo(at("applications", a.Name)), err
}

func deleteApplicationDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("application")
	_ = v.api.RemoveApplication(v.ctx(), name, api.Preview()) // The change itself reports any error.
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
