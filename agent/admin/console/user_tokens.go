package console

import (
	"net/url"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// userTokens returns the table of tokens with which programs authenticate at the door.
func userTokens(v *request) (table, error) {
	tokens, err := v.api.UserTokens(v.ctx(), api.Page(api.MaxPage, ""))
	list := table{
		Title: v.T("User tokens"), Note: v.T("for programs that access applications"), Of: v.T("User"), Head: []string{v.T("Application"), v.T("Groups"), v.T("Expires")},
		None: v.T("No user tokens. A program needs one to access an application that requires sign-in."), Buttons: v.buttons(button{Name: v.T("New user token"), Href: at("new-user-token"), Needs: "admin"}),
	}
	for _, t := range tokens.Items {
		if t.State == api.TokenValid {
			list.Rows = append(list.Rows, row{
				Name: t.User, More: strings.TrimSpace(t.ID + " " + t.Note), Cells: text(t.Application, strings.Join(t.Groups, ", "), v.Day(t.Expires)),
				Buttons: v.buttons(button{Name: v.T("Revoke"), Href: at("user-tokens", t.ID, "revoke"), Needs: "admin", Class: "quiet"}),
			})
		}
	}
	return list, err
}

func userTokenDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("New user token"), Text: []string{v.T("The token is shown only once. Until it expires, anyone who has it can access one application as this user.")}, Back: at("access"), Do: v.T("Create token"),
		Fields: []field{
			{Name: "user", Label: v.T("User"), Hint: "ada@corp.example", Required: true},
			{Name: "groups", Label: v.T("Groups"), Help: v.T("One per line. Grants are checked against these groups."), Kind: "area"},
			{Name: "application", Label: v.T("Application"), Value: "default", Required: true},
			{Name: "note", Label: v.T("Note")},
			{Name: "ttl", Label: v.T("Valid for"), Kind: "select", Value: "2160h", Options: v.lifetimes()},
		},
		Command: command("usher", "user-token", "create", "USER"),
	}, nil
}

func newUserToken(v *request, form url.Values) (*pageModel, error) {
	ttl, err := v.parseLifetime(form)
	if err != nil {
		return nil, err
	}
	t, err := v.api.CreateUserToken(v.ctx(), api.UserTokenSpec{
		User: form.Get("user"), Groups: lines(form.Get("groups")), Application: strings.TrimSpace(form.Get("application")), Note: strings.TrimSpace(form.Get("note")), TTL: ttl,
	})
	return v.secret(v.T("Token for %s", t.User), v.T("Copy the token now. It will not be shown again."), at("access"), t.Secret), err
}

func revokeUserTokenDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Revoke this token?"), Text: []string{v.T("The program that uses this token loses access immediately, and its session ends.")},
		Command: command("usher", "user-token", "revoke", v.r.PathValue("token")), Do: v.T("Revoke"), Danger: true, Back: at("access"),
	}, nil
}

func revokeUserToken(v *request, _ url.Values) (*pageModel, error) {
	_, err := v.api.RevokeUserToken(v.ctx(), v.r.PathValue("token"))
	return redirectTo(at("access")), err
}
