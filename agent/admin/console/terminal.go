package console

import (
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// askTerminal asks whether a terminal gets the user's rights. usher login leads here with the hash of its secret, the machine,
// and when it was started.
func askTerminal(v *visit) (*question, error) {
	if v.Me.Kind != "user" {
		return nil, &api.Problem{
			Status: http.StatusForbidden, Code: api.CodeDenied, Detail: v.T("A token gives no rights to a terminal"), Next: v.T("Sign out, and sign in with the company's account."),
		}
	}
	login := v.r.FormValue("login")
	about := strings.SplitN(login, ",", 3)
	if len(about) != 3 {
		return nil, &api.Problem{Status: http.StatusBadRequest, Code: api.CodeInvalid, Detail: v.T("This address is not whole"), Next: v.T("Copy all that usher login shows.")}
	}
	started, _ := time.Parse(time.RFC3339, about[2]) // else it is not named
	return &question{
		Title:  v.T("Give the terminal on %s your rights for 8 hours?", about[1]),
		Text:   []string{v.T("It was started at %s. Say yes only if you have just started usher login there yourself.", v.When(started))},
		Fields: []field{{Name: "login", Kind: "hidden", Value: login}}, Do: v.T("Give it my rights"), Leave: v.T("No"), Danger: true, Back: root,
	}, nil
}

func grantTerminal(v *visit, form url.Values) (*sheet, error) {
	hash, _, _ := strings.Cut(form.Get("login"), ",")
	grant, err := v.api.GrantTerminal(v.ctx(), hash)
	return v.secret(v.T("For the terminal"), v.T("Copy this, and paste it where usher login waits for it."), root, grant.Text), err
}
