package console

import (
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// providers says who signs users in, and whom they let in.
func (v *visit) providers() (table, error) {
	t := table{
		Title: v.T("Providers"), Note: v.T("that sign users in"), Of: v.T("Provider"), Head: []string{v.T("Address"), v.T("Who may come in"), v.T("State")},
		None: v.T("There is none. Add one to have users sign in with the company's account."),
		Acts: v.acts(act{Name: v.T("Add a provider"), Href: at("new-provider"), Needs: "admin"}),
	}
	all, err := v.api.Providers(v.ctx(), api.Page(api.MaxPage, ""))
	for _, p := range all.Items {
		state, use := cell{Text: v.T("not in use")}, []act{{Name: v.T("Use it"), Href: at("settings", "sign_in.provider", "set") + "?" + url.Values{"value": {p.Name}}.Encode(), Needs: "admin", Colour: "quiet"}}
		remove := []act{{Name: v.T("Remove"), Href: at("providers", p.Name, "remove"), Needs: "admin", Colour: "quiet"}}
		if p.InUse {
			state, use, remove = cell{Mark: mark{"on", "on", v.T("in use")}}, nil, nil
		}
		allow := cell{Text: strings.Join(p.Allow, ", ")}
		if slices.Contains(p.Allow, "everybody") {
			allow.More = v.T("all who have an account there")
		}
		edit := []act{{Name: v.T("Edit"), Href: at("providers", p.Name, "edit"), Needs: "admin", Colour: "quiet"}}
		if p.Kind == "local" { // there is nothing to say of it
			edit = nil
		}
		t.Rows = append(t.Rows, row{
			Name: p.Name, Cells: []cell{where(v, p), allow, state},
			Acts: v.acts(slices.Concat(use, []act{
				{Name: v.T("Test"), Href: at("providers", p.Name, "test"), Needs: "admin", Colour: "quiet"},
			}, edit, remove)...),
		})
	}
	return t, err
}

func askProvider(v *visit) (*question, error) {
	q := &question{
		Title: v.T("Add a provider"), Do: v.T("Save"), Back: at("people"),
		Command: command("usher", "provider", "add", "NAME", "--issuer", "URL", "--client-id", "ID", "--secret-file", "FILE", "--allow", "WHO"),
		Fields: []field{
			{Name: "name", Label: v.T("Name"), Hint: "corp", Must: true},
			{Name: "issuer", Label: v.T("Address"), Hint: "https://login.example.com", Code: true, Must: true, Help: v.T("As the provider's tokens name it.")},
			{Name: "client", Label: v.T("Client ID"), Must: true, Help: v.T("By which the provider knows this cluster.")},
			{Name: "secret", Label: v.T("Client secret"), Kind: "password", Help: v.T("The cluster keeps it encrypted and never shows it.")},
			{Name: "allow", Label: v.T("Who may come in"), Kind: "area", Rows: 3, Help: v.T("One a line. group:NAME lets in its members, domain:corp.example those with a checked e-mail address there, and everybody all who have an account at the provider.")},
			{Name: "scopes", Label: v.T("What it is asked for beside openid"), Hint: "email, profile"},
			{Name: "name-claim", Label: v.T("Claim that names the user"), Hint: "preferred_username"},
			{Name: "groups-claim", Label: v.T("Claim with the user's groups"), Hint: "groups"},
		},
	}
	name := v.r.PathValue("provider")
	if name == "" {
		q.Text = []string{v.T("Register this cluster there first, as a web application."), v.callback("")}
		return q, nil
	}
	p, err := v.api.Provider(v.ctx(), name)
	if err != nil {
		return nil, err
	}
	switch p.Kind {
	case "":
	case "saml":
		return v.askSAML(p), nil
	default:
		return v.askDirectory(p), nil
	}
	q.Title, q.Command = v.T("Edit the provider %s", name), command("usher", "provider", "set", name, "--allow", "WHO")
	q.Text = []string{v.T("If you change anything but the secret and what it is asked for, all users sign in again, mostly without a password."), v.callback(p.Callback)}
	for i, value := range []string{"", p.Issuer, p.ClientID, "", strings.Join(p.Allow, "\n"), strings.Join(p.Scopes, ", "), p.NameClaim, p.GroupsClaim} {
		q.Fields[i].Value = value
	}
	q.Fields[0] = field{Name: "etag", Kind: "hidden", Value: p.Etag}
	if p.HasSecret {
		q.Fields[3].Help = v.T("Empty: the present one stays. It is never shown.")
	}
	return q, nil
}

// askDirectory is about a provider that is a directory; its certificates stay as they are.
func (v *visit) askDirectory(p api.Provider) *question {
	return &question{
		Title: v.T("Edit the provider %s", p.Name), Do: v.T("Save"), Back: at("people"), Command: command("usher", "provider", "set", p.Name, "--allow", "WHO"),
		Fields: []field{
			{Name: "etag", Kind: "hidden", Value: p.Etag},
			{Name: "urls", Label: v.T("Servers of the directory"), Kind: "area", Rows: 2, Value: strings.Join(p.URLs, "\n"), Help: v.T("One a line, as ldaps://dc1.corp.example. They are tried in this order.")},
			{Name: "bind", Label: v.T("Account that searches"), Value: p.BindName},
			{Name: "secret", Label: v.T("Its password"), Kind: "password", Help: v.T("Empty: the present one stays. It is never shown.")},
			{Name: "allow", Label: v.T("Who may come in"), Kind: "area", Rows: 3, Value: strings.Join(p.Allow, "\n"), Help: v.T("One a line, as group:NAME.")},
			{Name: "base", Label: v.T("Users are below"), Value: p.BaseDN, Code: true, Help: v.T("Empty: where the directory says.")},
			{Name: "filter", Label: v.T("They are found by"), Value: p.Filter, Hint: "(mail={name})", Code: true, Help: v.T("Empty: their user name.")},
			{Name: "name-claim", Label: v.T("Attribute that names the user"), Value: p.NameClaim},
		},
	}
}

// askSAML is about a provider by SAML; its metadata comes by the command line, and stays as it is.
func (v *visit) askSAML(p api.Provider) *question {
	return &question{
		Title: v.T("Edit the provider %s", p.Name), Do: v.T("Save"), Back: at("people"), Command: command("usher", "provider", "set", p.Name, "--allow", "WHO"), Text: []string{v.callback(p.Callback)},
		Fields: []field{
			{Name: "etag", Kind: "hidden", Value: p.Etag},
			{Name: "allow", Label: v.T("Who may come in"), Kind: "area", Rows: 3, Value: strings.Join(p.Allow, "\n"), Help: v.T("One a line, as group:NAME.")},
			{Name: "name-claim", Label: v.T("Attribute that names the user"), Value: p.NameClaim, Hint: "NameID"},
			{Name: "groups-claim", Label: v.T("Attribute with the user's groups"), Value: p.GroupsClaim, Hint: "groups"},
		},
	}
}

// callback says where the provider has to send users back to.
func (v *visit) callback(address string) string {
	if address == "" {
		if s, err := v.api.Setting(v.ctx(), "sign_in.url"); err == nil && s.Value != "" {
			address = strings.TrimSuffix(s.Value, "/") + "/usher/sign-in/callback"
		}
	}
	if address == "" {
		return v.T("It sends users back to https://YOUR-HOST/usher/sign-in/callback. The setting sign_in.url names that host.")
	}
	return v.T("It sends users back to %s.", address)
}

func putProvider(v *visit, form url.Values) (*sheet, error) {
	text := func(name string) string { return strings.TrimSpace(form.Get(name)) }
	name, only := v.r.PathValue("provider"), api.IfMatch(form.Get("etag"))
	change := api.ProviderChange{Secret: text("secret")}
	if name == "" {
		name, only = text("name"), api.IfAbsent()
	} else {
		p, err := v.api.Provider(v.ctx(), name)
		if err != nil {
			return nil, err
		}
		change.ProviderSpec = p.ProviderSpec // what the form does not have stays
	}
	change.Allow, change.NameClaim = lines(form.Get("allow")), text("name-claim")
	switch change.Kind {
	case "saml":
		change.GroupsClaim = text("groups-claim")
	case "":
		change.Issuer, change.ClientID, change.Scopes, change.GroupsClaim = text("issuer"), text("client"), words(form.Get("scopes")), text("groups-claim")
	default:
		change.URLs, change.BindName, change.BaseDN, change.Filter = lines(form.Get("urls")), text("bind"), text("base"), text("filter")
	}
	if len(change.Allow) == 0 {
		return nil, &fieldError{"allow", v.T("Say who may come in: an account at the provider is not enough.")}
	}
	_, err := v.api.PutProvider(v.ctx(), name, change, only)
	return goTo(at("people")), err
}

func askRemoveProvider(v *visit) (*question, error) {
	name := v.r.PathValue("provider")
	return &question{
		Title: v.T("Remove the provider %s?", name), Text: []string{v.T("It signs nobody in. Its secret is forgotten.")},
		Command: command("usher", "provider", "remove", name), Do: v.T("Remove it"), Leave: v.T("Keep it"), Danger: true, Back: at("people"),
	}, nil
}

func removeProvider(v *visit, _ url.Values) (*sheet, error) {
	return goTo(at("people")), v.api.RemoveProvider(v.ctx(), v.r.PathValue("provider"))
}

func askTestProvider(v *visit) (*question, error) {
	name := v.r.PathValue("provider")
	return &question{
		Title: v.T("Test the provider %s?", name), Text: []string{v.T("%s asks it whether it knows this cluster. Nobody is signed in.", v.Me.Node.Name)},
		Command: command("usher", "provider", "test", name), Do: v.T("Test it"), Back: at("people"),
	}, nil
}

func testProvider(v *visit, _ url.Values) (*sheet, error) {
	got, err := v.api.TestProvider(v.ctx(), v.r.PathValue("provider"))
	if err != nil {
		return nil, err
	}
	q, err := askTestProvider(v)
	if err != nil {
		return nil, err
	}
	q.Text, q.Leave = nil, v.T("Back")
	q.Title, q.Do = v.T("The provider %s knows this cluster", v.r.PathValue("provider")), v.T("Test it again")
	if !got.OK {
		q.Title, q.Tried = v.T("The provider %s does not sign users in yet", v.r.PathValue("provider")), []string{sentence(got.Problem)}
	}
	q.Tried = append(got.Steps, q.Tried...)
	if got.Callback != "" {
		q.Tried = append(q.Tried, v.T("It must also know this address, to which it sends users back: %s", got.Callback))
	}
	for _, problem := range got.HostProblems {
		q.Tried = append(q.Tried, sentence(problem))
	}
	return v.questionSheet(q), nil
}
