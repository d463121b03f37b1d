package console

import (
	"cmp"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// showUser builds the page that shows what one person holds and can open.
func showUser(v *request) (*pageModel, error) {
	u, err := v.api.UserAccess(v.ctx(), v.r.PathValue("user"), api.InGroups(lines(v.Query("groups"))...))
	if err != nil {
		return nil, err
	}

	seats := table{Title: v.T("Seats"), Of: v.T("Seat"), Head: []string{v.T("Document"), v.T("Since")}, None: v.T("The user has none.")}
	for _, s := range u.Seats {
		seats.Rows = append(seats.Rows, row{Key: s.Kind + s.Document + s.Etag, Name: v.SeatKind(s.Kind), Cells: text(s.Document, v.When(s.Since))})
	}
	sessions := table{
		Title: v.T("Sessions"), Of: v.T("Application"), Head: []string{v.T("Documents"), v.T("Node")}, None: v.T("The user has none."),
	}
	for _, s := range u.Sessions {
		sessions.Rows = append(sessions.Rows, row{
			Key: s.ID, Name: s.Application, Href: at("sessions") + "?open=" + s.ID, More: s.Client,
			Cells: text(strings.Join(s.Documents, ", "), s.Node.Name),
		})
	}

	all := []table{v.narrow(v.places(u.Places)), seats, v.narrow(sessions)}
	if held := u.Tokens; held != nil {
		for _, list := range []table{v.apiTokens(held.API), v.userTokens(held.User), v.joinTokens(held.Join)} {
			list.None = v.T("The user has none.")
			all = append(all, v.narrow(list))
		}
	}

	s := &pageModel{Title: u.Name, Lead: v.aboutUser(u), Up: &link{v.T("Users"), at("people")}}
	if u.Local {
		s.Buttons = v.buttons(button{Name: v.T("Edit"), Href: at("users", u.Name, "edit"), Needs: "admin"})
	}
	return v.tables(s, all...), nil
}

func (v *request) aboutUser(u api.UserAccess) string {
	parts := []string{v.T("Groups: %s. Role: %s.", cmp.Or(strings.Join(u.Groups, ", "), v.T("none")), cmp.Or(u.Role, v.T("none")))}
	if u.Disabled {
		parts = append(parts, v.T("The user is disabled."))
	}
	if !u.LockedUntil.IsZero() {
		parts = append(parts, v.T("After too many wrong passwords, the account is locked until %s.", v.When(u.LockedUntil)))
	}
	for _, n := range u.Missing {
		parts = append(parts, v.T("The sessions of %s are missing.", n.Name))
	}
	for _, note := range u.Notes {
		parts = append(parts, sentence(note))
	}
	return strings.Join(parts, " ")
}

func (v *request) places(all []api.UserPlace) table {
	list := table{
		Title: v.T("Access"), Of: v.T("Application"), Head: []string{v.T("Document or path"), v.T("Grant")},
		None: v.T("The user can open nothing."),
	}
	for _, p := range all {
		by := cell{Text: v.T("needs no grant")}
		switch {
		case !p.Open:
			by = cell{Badge: badge{"warn", "warn", v.T("reserved for others")}}
		case p.Grant != "":
			by = cell{Text: p.Grant, Href: at("people", "grants", p.Grant)}
		}
		if p.Open && p.Limited {
			by.More = v.T("unless a rule or setting refuses")
		}

		what := cmp.Or(p.Document, p.Path, "*")
		list.Rows = append(list.Rows, row{Key: p.Application + " " + what, Name: p.Application, Cells: []cell{{Text: what, Code: true}, by}})
	}
	return list
}
