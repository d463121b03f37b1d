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

// people says who may open what, who did not get in and why, and by which providers users sign in.
func people(v *visit) (*sheet, error) {
	granted, err := v.grants()
	if err != nil {
		return nil, err
	}
	away, err := v.turnedAway()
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
	return v.tables(&sheet{
		Title: v.T("People"), Lead: v.T("Users are known by a provider that signs them in, by a proxy in front, or not at all: see the setting user.source."),
		Acts: v.acts(v.accessesAct(), act{Name: v.T("Sign a user out"), Href: at("sign-user-out"), Needs: "admin"}),
	}, slices.Concat(granted, away, roles, []table{by})...), nil
}

// administrators has who may operate the cluster with the company's account.
func (v *visit) administrators() ([]table, error) {
	const key = "sign_in.roles"
	s, err := v.api.Setting(v.ctx(), key)
	if hasStatus(err, http.StatusNotFound) { // not all servers know it yet
		return nil, nil
	}
	t := table{
		Title: v.T("Roles"), Note: v.T("in this console, with the company's account"), Of: v.T("Setting"), Head: []string{v.T("Who")},
		None: v.T("Nobody has one. Give a group a role, as group:bi-admins=admin."), Acts: v.acts(act{Name: v.T("Change roles"), Href: at("settings", key, "set"), Needs: "admin"}),
	}
	if s.Value != "" {
		t.Rows = []row{{Name: key, Cells: []cell{{Text: strings.ReplaceAll(s.Value, ",", ", "), Code: true}}}}
	}
	return []table{t}, err
}

// where has the provider's address, if there is one.
func where(v *visit, p api.Provider) cell {
	if p.Kind == "local" {
		return cell{Text: v.T("the cluster's own users")}
	}
	return cell{Text: cmp.Or(p.Issuer+strings.Join(p.URLs, ", "), p.MetadataURL), Code: true}
}

// turnedAway has who asked for a document in the last day and did not get in.
func (v *visit) turnedAway() ([]table, error) {
	all, err := v.api.TurnedAway(v.ctx(), api.Page(rowsAtOnce, ""), api.Soon())
	t := table{Title: v.T("Turned away"), Note: v.T("in the last 24 hours"), Of: v.T("User"), Head: []string{v.T("Document"), v.T("Why"), v.T("How often"), v.T("Last")}, None: v.T("Nobody.")}
	for _, a := range all.Items {
		name := a.User
		if name == "" {
			name = v.T("nobody known")
		}
		t.Rows = append(t.Rows, row{Key: a.User + "\n" + a.Document + "\n" + a.Reason, Name: name, Cells: text(a.Document, sentence(a.Reason), strconv.Itoa(a.Count), v.When(a.Last))})
	}
	t.Gathered = gatheredOf(v, all)
	return []table{t}, err
}

func askSignUserOut(v *visit) (*question, error) {
	return &question{
		Title: v.T("Sign a user out"), Text: []string{v.T("All their sessions end within two seconds; what is not saved is lost. The provider may sign them in again without a password: lock the account there.")},
		Fields:  []field{{Name: "user", Label: v.T("User"), Value: v.Query("user"), Must: true}},
		Command: command("usher", "user", "sign-out", "USER"), Do: v.T("Sign out everywhere"), Danger: true, Back: at("people"),
	}, nil
}

func signUserOut(v *visit, form url.Values) (*sheet, error) {
	return goTo(at("people")), v.api.SignOutUser(v.ctx(), strings.TrimSpace(form.Get("user")))
}
