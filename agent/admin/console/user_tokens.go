package console

import (
	"net/url"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// userTokens are those by which programs come to the door.
func userTokens(v *visit) (table, error) {
	tokens, err := v.api.UserTokens(v.ctx(), api.Page(api.MaxPage, ""))
	list := table{
		Title: v.T("Tokens of users"), Note: v.T("for programs at the door"), Of: v.T("User"), Head: []string{v.T("Application"), v.T("Groups"), v.T("Good until")},
		None: v.T("There is none. Where users sign in, a program needs one."), Acts: v.acts(act{Name: v.T("New token for a program"), Href: at("new-user-token"), Needs: "admin"}),
	}
	for _, t := range tokens.Items {
		if t.State == api.TokenValid {
			list.Rows = append(list.Rows, row{
				Name: t.User, More: strings.TrimSpace(t.ID + " " + t.Note), Cells: text(t.Application, strings.Join(t.Groups, ", "), v.Day(t.Expires)),
				Acts: v.acts(act{Name: v.T("Revoke"), Href: at("user-tokens", t.ID, "revoke"), Needs: "admin", Colour: "quiet"}),
			})
		}
	}
	return list, err
}

func askUserToken(v *visit) (*question, error) {
	return &question{
		Title: v.T("New token for a program"), Text: []string{v.T("It is shown once. Whoever has it counts as this user at one application, until it ends.")}, Back: at("access"), Do: v.T("Make it"),
		Fields: []field{
			{Name: "user", Label: v.T("User"), Hint: "ada@corp.example", Must: true},
			{Name: "groups", Label: v.T("Groups"), Help: v.T("For grants, one on each line."), Kind: "area"},
			{Name: "application", Label: v.T("Application"), Value: "default", Must: true},
			{Name: "note", Label: v.T("For whom or what")},
			{Name: "ttl", Label: v.T("Good for"), Kind: "select", Value: "2160h", Options: v.lives()},
		},
		Command: command("usher", "user-token", "create", "USER"),
	}, nil
}

func newUserToken(v *visit, form url.Values) (*sheet, error) {
	ttl, err := v.life(form)
	if err != nil {
		return nil, err
	}
	t, err := v.api.CreateUserToken(v.ctx(), api.UserTokenSpec{
		User: form.Get("user"), Groups: lines(form.Get("groups")), Application: strings.TrimSpace(form.Get("application")), Note: strings.TrimSpace(form.Get("note")), TTL: ttl,
	})
	return v.secret(v.T("The token of %s", t.User), v.T("Copy it now: it is never shown again."), at("access"), t.Secret), err
}

func askRevokeUserToken(v *visit) (*question, error) {
	return &question{
		Title: v.T("Revoke this token?"), Text: []string{v.T("The program that uses it is out at once, and its session ends.")},
		Command: command("usher", "user-token", "revoke", v.r.PathValue("token")), Do: v.T("Revoke it"), Leave: v.T("Keep it"), Danger: true, Back: at("access"),
	}, nil
}

func revokeUserToken(v *visit, _ url.Values) (*sheet, error) {
	_, err := v.api.RevokeUserToken(v.ctx(), v.r.PathValue("token"))
	return goTo(at("access")), err
}
