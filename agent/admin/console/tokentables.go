package console

import (
	"cmp"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// The tables of tokens include the suspended ones, so that a leaked token can be revoked before it becomes valid again.

func (v *request) apiTokens(all []api.Token) table {
	list := table{
		Title: v.T("API tokens"), Note: v.T("for administrators and API clients"), Of: v.T("Token"),
		Head: []string{v.T("Role"), v.T("Expires"), v.T("Last used"), v.T("Created by")},
	}
	for _, t := range all {
		used := cell{Text: v.T("unknown")}
		if t.LastUse != nil {
			used = cell{Text: v.Ago(t.LastUse.At), More: t.LastUse.From}
		}
		ends := cell{Text: cmp.Or(v.Day(t.Expires), v.T("no expiration"))}
		if t.EndsSoon(v.Now) {
			ends.Badge, ends.Text = badge{"warn", "warn", ends.Text}, ""
		}

		// The successor of a suspended token would be valid.
		rotate := button{Name: v.T("Rotate"), Href: at("tokens", t.ID, "rotate"), Needs: "admin", Class: "quiet", Off: t.State != api.TokenValid}
		scope := strings.Join(slices.Concat(t.Documents, t.Tags, t.Tasks), ", ")
		v.addToken(&list, t.State, at("tokens", t.ID, "revoke"), row{
			Name: t.Name, More: t.ID, Cells: []cell{{Text: t.Role, More: scope}, ends, used, {Text: v.Who(t.By)}}, Buttons: v.buttons(rotate),
		})
	}
	return list
}

func (v *request) joinTokens(all []api.JoinToken) table {
	list := table{Title: v.T("Join tokens"), Note: v.T("for new nodes"), Of: v.T("Token"), Head: []string{v.T("Uses"), v.T("Expires")}}
	for _, t := range all {
		v.addToken(&list, t.State, at("join-tokens", t.ID, "revoke"), row{
			Name: t.ID, Cells: text(v.T("%d of %d", t.Used, t.Uses), v.When(t.Expires)),
		})
	}
	return list
}

func (v *request) userTokens(all []api.UserToken) table {
	list := table{
		Title: v.T("User tokens"), Note: v.T("for programs that access applications"), Of: v.T("User"),
		Head: []string{v.T("Application"), v.T("Groups"), v.T("Expires")},
	}
	for _, t := range all {
		v.addToken(&list, t.State, at("user-tokens", t.ID, "revoke"), row{
			Name: t.User, More: strings.TrimSpace(t.ID + " " + t.Note), Cells: text(t.Application, strings.Join(t.Groups, ", "), v.Day(t.Expires)),
		})
	}
	return list
}

// addToken adds a token's row with the button that revokes it, unless the token has ended.
func (v *request) addToken(list *table, state, revoke string, r row) {
	if !api.Lasts(state) {
		return
	}
	if state == api.TokenSuspended {
		r.Cells[0].Badge = badge{"warn", "warn", v.T("suspended")}
	}

	r.Buttons = append(r.Buttons, v.buttons(button{Name: v.T("Revoke"), Href: revoke, Needs: "admin", Class: "quiet"})...)
	list.Rows = append(list.Rows, r)
}
