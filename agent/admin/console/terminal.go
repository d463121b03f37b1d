package console

import (
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// terminalDialog asks the user to authorize a terminal. usher login prints a URL for this form that contains the hash of its secret,
// the machine's name and its start time.
func terminalDialog(v *request) (*dialog, error) {
	if v.Me.Kind != "user" {
		return nil, &api.Problem{
			Status: http.StatusForbidden, Code: api.CodeDenied, Detail: v.T("You cannot authorize a terminal while signed in with a token"), Next: v.T("Sign out, then sign in with your company account."),
		}
	}
	login := v.r.FormValue("login")
	about := strings.SplitN(login, ",", 3)
	if len(about) != 3 {
		return nil, &api.Problem{Status: http.StatusBadRequest, Code: api.CodeInvalid, Detail: v.T("This URL is incomplete"), Next: v.T("Copy the entire URL that usher login prints.")}
	}
	started, _ := time.Parse(time.RFC3339, about[2]) // an invalid time is left out of the text
	return &dialog{
		Title:  v.T("Authorize the terminal on %s to act as you for 8 hours?", about[1]),
		Text:   []string{v.T("The request was made at %s. Authorize it only if you just ran usher login on that machine yourself.", v.When(started))},
		Fields: []field{{Name: "login", Kind: "hidden", Value: login}}, Do: v.T("Authorize"), Danger: true, Back: root,
	}, nil
}

func grantTerminal(v *request, form url.Values) (*pageModel, error) {
	hash, _, _ := strings.Cut(form.Get("login"), ",")
	grant, err := v.api.GrantTerminal(v.ctx(), hash)
	return v.secret(v.T("Authorization code"), v.T("Copy this code and paste it at the usher login prompt."), root, grant.Text), err
}
