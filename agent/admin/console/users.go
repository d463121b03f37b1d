package console

import (
	"cmp"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/fsm"
)

// people builds the Users page, which lists grants, local users, identity providers, console roles and recent denials.
func people(v *request) (*pageModel, error) {
	granted, err := v.grants()
	if err != nil {
		return nil, err
	}
	away, err := v.denials()
	if err != nil {
		return nil, err
	}
	providers, err := v.api.Providers(v.ctx(), api.Page(api.MaxPage, ""))
	if err != nil {
		return nil, err
	}
	local, err := v.localUsers(providers.Items)
	if err != nil {
		return nil, err
	}
	roles, err := v.administrators()
	if err != nil {
		return nil, err
	}
	return v.tables(&pageModel{
		Title: v.T("Users"),
		Lead:  v.T("Users are authenticated by an identity provider or an upstream proxy, or are anonymous."),
		Buttons: v.buttons(
			button{Name: v.T("Source of users"), Href: at("settings", "user.source", "set"), Needs: "admin"},
			v.signInLogButton(), button{Name: v.T("Sign out user"), Href: at("sign-user-out"), Needs: "admin"},
		),
	}, slices.Concat(granted, []table{local, v.providers(providers.Items)}, roles, away)...), nil
}

// administrators returns the table of console roles for users who sign in through single sign-on.
func (v *request) administrators() ([]table, error) {
	const key = "sign_in.roles"
	s, err := v.api.Setting(v.ctx(), key)
	t := table{
		Title: v.T("Roles"), Note: v.T("for console access with single sign-on"), Of: v.T("Users and groups"),
		Head:    []string{v.T("Role")},
		None:    v.T("No roles are assigned. Assign one to a group, e.g. group:bi-admins=admin."),
		Buttons: v.buttons(button{Name: v.T("Edit roles"), Href: at("settings", key, "set"), Needs: "admin"}),
	}
	for _, entry := range words(s.Value) {
		i := strings.LastIndexByte(entry, '=') // a group's name may contain one too
		t.Rows = append(t.Rows, row{Name: entry[:max(i, 0)], Cells: text(entry[i+1:])})
	}
	return []table{t}, err
}

// where returns the table cell that shows a provider's address.
func where(v *request, p api.Provider) cell {
	if p.Kind == "local" {
		return cell{Text: v.T("local users")}
	}
	return cell{Text: cmp.Or(p.Issuer+strings.Join(p.URLs, ", "), p.MetadataURL), Code: true}
}

// denials returns the table of users who were denied a document in the last 24 hours.
func (v *request) denials() ([]table, error) {
	all, err := v.api.TurnedAway(v.ctx(), api.Page(pageSize, ""), api.Soon())
	t := table{
		Title: v.T("Denied"), Note: v.T("in the last 24 hours"), Of: v.T("User"),
		Head: []string{v.T("Application"), v.T("Document"), v.T("Reason"), v.T("Count"), v.T("Last attempt")}, None: v.T("No entries."),
	}
	for _, a := range all.Items {
		name := a.User
		if name == "" {
			name = v.T("anonymous")
		}
		t.Rows = append(t.Rows, row{
			Key: strings.Join([]string{a.User, a.Application, a.Document, a.Reason}, "\n"), Name: name,
			Cells: text(a.Application, a.Document, sentence(a.Reason), strconv.Itoa(a.Count), v.When(a.Last)),
		})
	}
	t.Gathered = v.gatheredOf(all)
	return []table{t}, err
}

func signUserOutDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Sign out user"),
		Text: []string{v.T("All of the user's sessions end within two seconds, and unsaved work is lost. " +
			"The identity provider may sign the user in again without a password, so disable the account there too.")},
		Fields:  []field{{Name: "user", Label: v.T("User"), Value: v.Query("user"), Required: true}},
		Command: command("usher", "user", "sign-out", "USER"), Do: v.T("Sign out everywhere"), Danger: true, Back: at("people"),
	}, nil
}

func signUserOut(v *request, form url.Values) (*pageModel, error) {
	user := strings.TrimSpace(form.Get("user"))
	open, listErr := v.api.Sessions(v.ctx(), api.SessionFilter{User: user}, api.Page(1, ""))
	if err := v.api.SignOutUser(v.ctx(), user); err != nil {
		return nil, err
	}

	if listErr == nil && len(open.Items)+len(open.Missing) == 0 {
		return nil, &fieldError{"user", v.T("The sign-out is recorded, but no open session had this user name. Check its spelling and case.")}
	}
	return redirectTo(at("people")), nil
}

// providers returns the table of identity providers and their allowed users.
func (v *request) providers(all []api.Provider) table {
	t := table{
		Title: v.T("Identity providers"), Note: v.T("for user sign-in"), Of: v.T("Provider"),
		Head:    []string{v.T("Address"), v.T("Allowed users"), v.T("State")},
		None:    v.T("No identity providers. Add one so that users can sign in with their company account."),
		Buttons: v.buttons(button{Name: v.T("Add provider"), Href: at("new-provider"), Needs: "admin"}),
	}
	if !slices.ContainsFunc(all, func(p api.Provider) bool { return p.Kind == "local" }) {
		t.Buttons = append(t.Buttons,
			v.buttons(button{Name: v.T("Add provider for local users"), Href: at("new-local-provider"), Needs: "admin"})...)
	}
	for _, p := range all {
		state := cell{Text: v.T("not in use")}
		use := []button{{Name: v.T("Use for sign-in"), Href: at("providers", p.Name, "use"), Needs: "admin", Class: "quiet"}}
		remove := []button{{Name: v.T("Remove"), Href: at("providers", p.Name, "remove"), Needs: "admin", Class: "quiet"}}
		if p.InUse {
			state, use, remove = cell{Badge: badge{"on", "on", v.T("in use")}}, nil, nil
		}
		allow := cell{Text: strings.Join(p.Allow, ", ")}
		if slices.Contains(p.Allow, "everybody") {
			allow.More = v.T("anyone with an account at this provider")
		}
		if len(p.JWTIssuers) > 0 {
			allow.Text += "; " + v.T("sign_in.jwt also admits tokens from %s", excerpt.List(p.JWTIssuers, 5, ", "))
		}
		switch users := excerpt.List(p.LocalUsers, 5, ", "); {
		case users != "" && p.Kind == fsm.ProviderLDAP:
			state.More = v.T("These local users can sign in too: %s", users)
		case users != "" && !p.InUse:
			state.More = v.T("Its users can still sign in.")
		}
		edit := []button{{Name: v.T("Edit"), Href: at("providers", p.Name, "edit"), Needs: "admin", Class: "quiet"}}
		if p.Kind == "local" { // the local provider has nothing to edit
			edit = nil
		}
		t.Rows = append(t.Rows, row{
			Name: p.Name, Cells: []cell{where(v, p), allow, state},
			Buttons: v.buttons(slices.Concat(use, []button{
				{Name: v.T("Test"), Href: at("providers", p.Name, "test"), Needs: "admin", Class: "quiet"},
			}, edit, remove)...),
		})
	}
	return t
}

func providerDialog(v *request) (*dialog, error) {
	q := &dialog{
		Title: v.T("Add provider"), Do: v.T("Save"), Back: at("people"),
		Command: command("usher", "provider", "add", "NAME", "--issuer", "URL", "--client-id", "ID",
			"--secret-file", "FILE", "--allow", "WHO"),
		Fields: []field{
			{Name: "name", Label: v.T("Name"), Hint: "corp", Required: true},
			{
				Name: "issuer", Label: v.T("Issuer URL"), Hint: "https://login.example.com", Code: true, Required: true,
				Help: v.T("Must match the issuer in the provider's tokens."),
			},
			{
				Name: "client", Label: v.T("Client ID"), Required: true,
				Help: v.T("The ID under which this cluster is registered with the provider."),
			},
			{
				Name: "secret", Label: v.T("Client secret"), Kind: "password",
				Help: v.T("The secret is stored encrypted and is never shown."),
			},
			{
				Name: "allow", Label: v.T("Allowed users"), Kind: "area", Rows: 3,
				Help: v.T("One per line: group:NAME (members of a group), domain:corp.example (verified email addresses in a domain) or " +
					"everybody (all accounts at the provider)."),
			},
			{Name: "scopes", Label: v.T("Scopes (in addition to openid)"), Hint: "email, profile"},
			{Name: "name-claim", Label: v.T("User name claim"), Hint: "preferred_username"},
			{Name: "groups-claim", Label: v.T("Groups claim"), Hint: "groups"},
		},
	}
	name := v.r.PathValue("provider")
	if name == "" {
		q.Text = []string{v.T("First register this cluster as a web application with the identity provider."), v.callback("")}
		q.Links = settingLinks("sign_in.url")
		return q, nil
	}
	p, err := v.api.Provider(v.ctx(), name)
	if err != nil {
		return nil, err
	}
	switch p.Kind {
	case "":
	case "saml":
		return v.samlDialog(p), nil
	default:
		return v.ldapDialog(p), nil
	}
	q.Title, q.Command = v.T("Edit the provider %s", name), command("usher", "provider", "set", name, "--allow", "WHO")
	q.Text = []string{v.T("Unless you only admit more users, or change the secret or the scopes, all users must sign in again, " +
		"usually without entering a password."), v.callback(p.Callback)}
	for i, value := range []string{
		"", p.Issuer, p.ClientID, "", strings.Join(p.Allow, "\n"), strings.Join(p.Scopes, ", "), p.NameClaim, p.GroupsClaim,
	} {
		q.Fields[i].Value = value
	}
	q.Fields[0] = field{Name: "etag", Kind: "hidden", Value: p.Etag}
	if p.HasSecret {
		q.Fields[3].Help = v.T("Leave empty to keep the current value, which is never shown.")
	}
	return q, nil
}

// ldapDialog builds the edit form for an LDAP provider. The form does not change the provider's certificates.
func (v *request) ldapDialog(p api.Provider) *dialog {
	return &dialog{
		Title: v.T("Edit the provider %s", p.Name), Do: v.T("Save"), Back: at("people"),
		Command: command("usher", "provider", "set", p.Name, "--allow", "WHO"),
		Fields: []field{
			{Name: "etag", Kind: "hidden", Value: p.Etag},
			{
				Name: "urls", Label: v.T("LDAP servers"), Kind: "area", Rows: 2, Value: strings.Join(p.URLs, "\n"),
				Help: v.T("One per line, e.g. ldaps://dc1.corp.example. Servers are tried in this order."),
			},
			{Name: "bind", Label: v.T("Bind account"), Value: p.BindName},
			{
				Name: "secret", Label: v.T("Bind password"), Kind: "password",
				Help: v.T("Leave empty to keep the current value, which is never shown."),
			},
			{
				Name: "allow", Label: v.T("Allowed users"), Kind: "area", Rows: 3, Value: strings.Join(p.Allow, "\n"),
				Help: v.T("One per line, e.g. group:NAME."),
			},
			{Name: "base", Label: v.T("Base DN"), Value: p.BaseDN, Code: true, Help: v.T("Leave empty to use the directory's default.")},
			{
				Name: "filter", Label: v.T("User search filter"), Value: p.Filter, Hint: "(mail={name})", Code: true,
				Help: v.T("Leave empty to search by user name."),
			},
			{Name: "name-claim", Label: v.T("User name attribute"), Value: p.NameClaim},
		},
	}
}

// samlDialog builds the edit form for a SAML provider. Its metadata can be changed only from the command line.
func (v *request) samlDialog(p api.Provider) *dialog {
	return &dialog{
		Title: v.T("Edit the provider %s", p.Name), Do: v.T("Save"), Back: at("people"),
		Command: command("usher", "provider", "set", p.Name, "--allow", "WHO"), Text: []string{v.callback(p.Callback)},
		Fields: []field{
			{Name: "etag", Kind: "hidden", Value: p.Etag},
			{
				Name: "allow", Label: v.T("Allowed users"), Kind: "area", Rows: 3, Value: strings.Join(p.Allow, "\n"),
				Help: v.T("One per line, e.g. group:NAME."),
			},
			{Name: "name-claim", Label: v.T("User name attribute"), Value: p.NameClaim, Hint: "NameID"},
			{Name: "groups-claim", Label: v.T("Groups attribute"), Value: p.GroupsClaim, Hint: "groups"},
		},
	}
}

// callback returns the sentence that states the redirect URI to register with the provider.
func (v *request) callback(address string) string {
	if address == "" {
		if s, err := v.api.Setting(v.ctx(), "sign_in.url"); err == nil && s.Value != "" {
			address = strings.TrimSuffix(s.Value, "/") + "/usher/sign-in/callback"
		}
	}
	if address == "" {
		return v.T("The redirect URI is https://YOUR-HOST/usher/sign-in/callback. Set the host in sign_in.url.")
	}
	return v.T("The redirect URI is %s.", address)
}

func putProvider(v *request, form url.Values) (*pageModel, error) {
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
		change.ProviderSpec = p.ProviderSpec // preserve the fields that the form does not show
	}
	change.Allow, change.NameClaim = lines(form.Get("allow")), text("name-claim")
	switch change.Kind {
	case "saml":
		change.GroupsClaim = text("groups-claim")
	case "":
		change.Issuer, change.ClientID = text("issuer"), text("client")
		change.Scopes, change.GroupsClaim = words(form.Get("scopes")), text("groups-claim")
	default:
		change.URLs, change.BindName, change.BaseDN, change.Filter = lines(form.Get("urls")), text("bind"), text("base"), text("filter")
	}
	if len(change.Allow) == 0 {
		return nil, &fieldError{"allow", v.T("Specify who may sign in. An account at the provider is not enough.")}
	}

	options := []api.Option{only}
	if change.Secret == "" { // The form would lose the secret with a question.
		options = sparingPages(form, only)
	}
	_, err := v.api.PutProvider(v.ctx(), name, change, options...)
	return redirectTo(at("people")), err
}

func removeProviderDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("provider")
	return &dialog{
		Title:   v.T("Remove the provider %s?", name),
		Text:    []string{v.T("Users will not be able to sign in with this provider. Its secret will be deleted.")},
		Command: command("usher", "provider", "remove", name), Do: v.T("Remove"), Danger: true, Back: at("people"),
	}, nil
}

func removeProvider(v *request, _ url.Values) (*pageModel, error) {
	return redirectTo(at("people")), v.api.RemoveProvider(v.ctx(), v.r.PathValue("provider"))
}

func useProviderDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("provider")
	address, err := v.api.Setting(v.ctx(), "sign_in.url")
	current, currentErr := v.api.Setting(v.ctx(), string(fsm.SignInProvider))
	text := []string{v.T("The provider is tested first. If no one could sign in, nothing is changed.")}
	if currentErr == nil && current.Value != "" && current.Value != name {
		text = append(text, v.T("Users sign in with the provider %s now. This change signs everyone out.", current.Value))
	}

	return &dialog{
		Title: v.T("Require sign-in with %s?", name), Text: text,
		Fields: []field{{
			Name: "url", Label: v.T("Address at which users sign in"), Value: address.Value, Hint: "https://wiki.example.com",
			Help: v.T("You can leave it empty if exactly one host has HTTPS."),
		}},
		Command: command("usher", "provider", "use", name), Do: v.T("Use for sign-in"), Back: at("people"),
	}, err
}

func useProvider(v *request, form url.Values) (*pageModel, error) {
	use := api.ProviderUse{URL: strings.TrimSpace(form.Get("url"))}
	got, err := v.api.UseProvider(v.ctx(), v.r.PathValue("provider"), use, sparingPages(form)...)
	if err != nil {
		return nil, err
	}
	if got.Callback != "" {
		got.Warnings = append(got.Warnings, v.callback(got.Callback))
	}
	return v.warned(v.T("Users now sign in at %s", got.URL), at("people"), got.Warnings, got.Actions...), nil
}

func testProviderDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("provider")
	return &dialog{
		Title: v.T("Test the provider %s?", name),
		Text: []string{v.T("%s checks that the provider accepts this cluster's configuration. The test does not sign in any user.",
			v.Me.Node.Name)},
		Command: command("usher", "provider", "test", name), Do: v.T("Test"), Back: at("people"),
	}, nil
}

func testProvider(v *request, _ url.Values) (*pageModel, error) {
	got, err := v.api.TestProvider(v.ctx(), v.r.PathValue("provider"))
	if err != nil {
		return nil, err
	}
	q, err := testProviderDialog(v)
	if err != nil {
		return nil, err
	}
	q.Text, q.CancelLabel = nil, v.T("Back")
	q.Title, q.Do = v.T("The provider %s passed the test", v.r.PathValue("provider")), v.T("Test again")
	if !got.OK {
		q.Title, q.Preview = v.T("The provider %s failed the test", v.r.PathValue("provider")), []string{sentence(got.Problem)}
	}
	q.Preview = append(got.Steps, q.Preview...)
	if got.Callback != "" {
		q.Preview = append(q.Preview, v.T("This redirect URI must also be registered with the provider: %s", got.Callback))
	}
	for _, problem := range got.HostProblems {
		q.Preview = append(q.Preview, sentence(problem))
	}
	return v.dialogModel(q), nil
}
