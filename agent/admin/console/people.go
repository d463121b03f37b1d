package console

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// people builds the Users page, which lists grants, recent denials, console roles and identity providers.
func people(v *request) (*pageModel, error) {
	granted, err := v.grants()
	if err != nil {
		return nil, err
	}
	away, err := v.denials()
	if err != nil {
		return nil, err
	}
	by, err := v.providers()
	if err != nil {
		return nil, err
	}
	roles, err := v.administrators()
	if err != nil {
		return nil, err
	}
	return v.tables(&pageModel{
		Title: v.T("Users"), Lead: v.T("Users are authenticated by an identity provider or an upstream proxy, or are anonymous. See the setting user.source."),
		Buttons: v.buttons(v.signInLogButton(), button{Name: v.T("Sign out user"), Href: at("sign-user-out"), Needs: "admin"}),
	}, slices.Concat(granted, away, roles, []table{by})...), nil
}

// administrators returns the table of console roles for users who sign in through single sign-on.
func (v *request) administrators() ([]table, error) {
	const key = "sign_in.roles"
	s, err := v.api.Setting(v.ctx(), key)
	if hasStatus(err, http.StatusNotFound) { // some nodes run a version without this setting
		return nil, nil
	}
	t := table{
		Title: v.T("Roles"), Note: v.T("for console access with single sign-on"), Of: v.T("Setting"), Head: []string{v.T("Users and groups")},
		None: v.T("No roles are assigned. Assign one to a group, e.g. group:bi-admins=admin."), Buttons: v.buttons(button{Name: v.T("Edit roles"), Href: at("settings", key, "set"), Needs: "admin"}),
	}
	if s.Value != "" {
		t.Rows = []row{{Name: key, Cells: []cell{{Text: strings.ReplaceAll(s.Value, ",", ", "), Code: true}}}}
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
	t := table{Title: v.T("Denied"), Note: v.T("in the last 24 hours"), Of: v.T("User"), Head: []string{v.T("Document"), v.T("Reason"), v.T("Count"), v.T("Last attempt")}, None: v.T("No entries.")}
	for _, a := range all.Items {
		name := a.User
		if name == "" {
			name = v.T("anonymous")
		}
		t.Rows = append(t.Rows, row{Key: a.User + "\n" + a.Document + "\n" + a.Reason, Name: name, Cells: text(a.Document, sentence(a.Reason), strconv.Itoa(a.Count), v.When(a.Last))})
	}
	t.Gathered = gatheredOf(v, all)
	return []table{t}, err
}

func signUserOutDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Sign out user"), Text: []string{v.T("All of the user's sessions end within two seconds, and unsaved work is lost. The identity provider may sign the user in again without a password, so disable the account there too.")},
		Fields:  []field{{Name: "user", Label: v.T("User"), Value: v.Query("user"), Required: true}},
		Command: command("usher", "user", "sign-out", "USER"), Do: v.T("Sign out everywhere"), Danger: true, Back: at("people"),
	}, nil
}

func signUserOut(v *request, form url.Values) (*pageModel, error) {
	return redirectTo(at("people")), v.api.SignOutUser(v.ctx(), strings.TrimSpace(form.Get("user")))
}
