package console

import (
	"cmp"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// localUsers returns the table of the users whose passwords the cluster checks itself.
func (v *request) localUsers(providers []api.Provider) (table, error) {
	all, err := api.All(v.ctx(), v.api.Users)
	t := table{
		Title: v.T("Local users"), Of: v.T("User"), Head: []string{v.T("Groups"), v.T("Changed by")},
		None:    v.T("No local users. They sign in with a password, without an identity provider of your own."),
		Buttons: v.buttons(button{Name: v.T("New user"), Href: at("new-user"), Needs: "admin"}),
	}
	hasPasswordForm := func(p api.Provider) bool {
		return p.InUse && (p.Kind == fsm.ProviderLocal || p.Kind == fsm.ProviderLDAP)
	}
	if len(all.Items) > 0 && !slices.ContainsFunc(providers, hasPasswordForm) {
		t.Note = v.T("they cannot sign in until a provider for local users is in use")
	}
	for _, u := range all.Items {
		state, toggle := "", button{Name: v.T("Disable"), Href: at("users", u.Name, "disable"), Needs: "admin", Class: "quiet"}
		if u.Disabled {
			state, toggle.Name, toggle.Href = v.T("disabled"), v.T("Enable"), at("users", u.Name, "enable")
		} else if !u.LockedUntil.IsZero() {
			state = v.T("locked until %s", v.When(u.LockedUntil))
		}

		t.Rows = append(t.Rows, row{
			Name: u.Name, Href: at("people", "users", u.Name), More: state,
			Cells: []cell{{Text: strings.Join(u.Groups, ", ")}, {Text: v.Who(u.By), More: v.When(u.At)}},
			Buttons: v.buttons(
				button{Name: v.T("Edit"), Href: at("users", u.Name, "edit"), Needs: "admin", Class: "quiet"},
				toggle,
				button{Name: v.T("Remove"), Href: at("users", u.Name, "remove"), Needs: "admin", Class: "quiet"},
			),
		})
	}
	return v.narrow(t), err
}

func userDialog(v *request) (*dialog, error) {
	q := &dialog{
		Title: v.T("New user"), Command: command("usher", "user", "add", "NAME"), Do: v.T("Save"), Back: at("people"),
		Fields: []field{
			{Name: "name", Label: v.T("Name"), Required: true},
			{Name: "password", Label: v.T("Password"), Kind: "password", Required: true},
			{Name: "groups", Label: v.T("Groups"), Kind: "area", Help: v.T("One per line. Grants are checked against these groups.")},
			{
				Name: "role", Label: v.T("Role"), Kind: "select", Value: string(fsm.NoRole),
				Options: append([]option{{string(fsm.NoRole), v.T("none: opens applications only")}}, v.roles()...),
			},
		},
	}
	name := v.r.PathValue("user")
	if name == "" {
		return q, nil
	}
	u, err := v.api.User(v.ctx(), name)
	q.Title, q.Command = v.T("Edit %s", name), command("usher", "user", "set", name, "--group", "GROUP")
	q.Fields[0], q.Fields[2].Value = field{Name: "etag", Kind: "hidden", Value: u.Etag}, strings.Join(u.Groups, "\n")
	q.Fields[1].Required, q.Fields[1].Help = false, v.T("Leave empty to keep the password. A new one signs the user out.")
	q.Fields[3].Value = cmp.Or(u.Role, string(fsm.NoRole))
	return q, err
}

func putUser(v *request, form url.Values) (*pageModel, error) {
	name, only := v.r.PathValue("user"), api.IfMatch(form.Get("etag"))
	if name == "" {
		name, only = strings.TrimSpace(form.Get("name")), api.IfAbsent()
	}
	groups := lines(form.Get("groups"))
	stored, _ := v.api.User(v.ctx(), name) // A new user has none.

	// An unchanged role is left out, because it may come from a group, and must not become the user's own.
	change := api.UserChange{Groups: groups, Password: form.Get("password")}
	if role := form.Get("role"); role != cmp.Or(stored.Role, string(fsm.NoRole)) {
		change.Role = role
	}
	options := []api.Option{only}
	if change.Password == "" { // The form says what a new password does, and would lose the password with a question.
		options = sparingPages(form, only)
	}
	u, err := v.api.PutUser(v.ctx(), name, change, options...)
	return v.userSaved(u), err
}

func disableUserDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("user")
	if u, err := v.api.User(v.ctx(), name); err == nil { // The change itself reports any error.
		_, _ = v.api.PutUser(v.ctx(), name, api.UserChange{Groups: u.Groups, Disabled: new(true)}, api.Preview())
	}

	return &dialog{
		Title:   v.T("Disable the user %s?", name),
		Text:    []string{v.T("The user is signed out, and cannot sign in. The user's own tokens are suspended. Grants and roles stay.")},
		Command: command("usher", "user", "disable", name), Do: v.T("Disable"), Danger: true, Back: at("people"),
	}, nil
}

func enableUserDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("user")
	return &dialog{
		Title: v.T("Enable the user %s?", name), Text: []string{v.T("The user can sign in again, and suspended tokens are valid again.")},
		Command: command("usher", "user", "enable", name), Do: v.T("Enable"), Back: at("people"),
	}, nil
}

// setDisabled returns the action that disables or enables a user.
func setDisabled(disabled bool) func(*request, url.Values) (*pageModel, error) {
	return func(v *request, _ url.Values) (*pageModel, error) {
		u, err := v.api.User(v.ctx(), v.r.PathValue("user"))
		if err != nil {
			return nil, err
		}
		u, err = v.api.PutUser(v.ctx(), u.Name, api.UserChange{Groups: u.Groups, Disabled: &disabled}, api.IfMatch(u.Etag))
		return v.userSaved(u), err
	}
}

// userSaved returns a page with the rights that a change has taken from a user, or the list of users if there are none.
func (v *request) userSaved(u api.User) *pageModel {
	if len(u.Warnings) > 0 {
		return v.warned(v.T("The user %s is saved", u.Name), at("people"), u.Warnings)
	}
	return redirectTo(at("people"))
}

func removeUserDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("user")
	_, err := v.api.User(v.ctx(), name)
	_ = v.api.RemoveUser(v.ctx(), name, api.Preview()) // The change itself reports any error.
	return &dialog{
		Title: v.T("Remove the user %s?", name),
		Text:  []string{v.T("The user is signed out, and can no longer sign in.")},
		Fields: []field{
			{Name: "keep-access", Label: v.T("Leave the name in grants and roles"), Kind: "check"},
			{Name: "revoke-tokens", Label: v.T("Also revoke the other tokens that the user has created"), Kind: "check"},
		},
		Command: command("usher", "user", "remove", name), Do: v.T("Remove"), Danger: true, Back: at("people"),
	}, err
}

func removeUser(v *request, form url.Values) (*pageModel, error) {
	how := api.UserRemoval{KeepAccess: form.Get("keep-access") != "", RevokeTokens: form.Get("revoke-tokens") != ""}
	return redirectTo(at("people")), v.api.RemoveUserWith(v.ctx(), v.r.PathValue("user"), how)
}

func localProviderDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Add provider for local users"), Text: []string{v.T("While it is in use, local users sign in with their passwords.")},
		Fields:  []field{{Name: "name", Label: v.T("Name"), Value: "local", Required: true}},
		Command: command("usher", "provider", "add", "NAME", "--kind", "local"), Do: v.T("Save"), Back: at("people"),
	}, nil
}

func addLocalProvider(v *request, form url.Values) (*pageModel, error) {
	change := api.ProviderChange{ProviderSpec: api.ProviderSpec{Kind: "local"}}
	_, err := v.api.PutProvider(v.ctx(), strings.TrimSpace(form.Get("name")), change, api.IfAbsent())
	return redirectTo(at("people")), err
}
