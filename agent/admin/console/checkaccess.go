package console

import (
	"cmp"
	"errors"
	"net/url"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// checkAccessPage is the "Check access" page, which tests whether a user may open a document or path.
type checkAccessPage struct {
	*view
	Application field
}

func checkAccess(v *request) (*pageModel, error) {
	p := &checkAccessPage{view: &v.view}
	s := &pageModel{
		Title: v.T("Check access"), Lead: v.T("Enter a user, groups and a document to see which grant applies."),
		Up: &link{v.T("Users"), at("people")}, Parts: []string{"may"}, Data: p,
	}
	known, err := v.knownApplications()
	if err != nil {
		return nil, err
	}
	p.Application = v.applicationField(known)
	application, document := known.Split(strings.TrimSpace(v.Query("document")), p.Application.Value)
	path := strings.TrimSpace(v.Query("path"))
	p.Application.Value = application

	// A submitted form without a document or a path asks about the application's start page.
	switch {
	case document+path == "" && !v.r.URL.Query().Has("user"):
		return s, nil
	case application == "":
		s.Title = v.T("Choose an application")
		return s, nil
	}
	host, err := v.hostOf(application)
	if err != nil {
		return nil, err
	}
	user := strings.TrimSpace(v.Query("user"))
	r, err := v.api.ExplainRoute(v.ctx(), api.RouteQuery{Document: document, Path: path, User: user}, "", api.AtHost(host),
		api.InGroups(lines(v.Query("groups"))...))
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeInvalid { // An error page would lose the form.
		s.Title, s.Lead = v.T("This address cannot be checked"), sentence(p.Detail)+" "+sentence(p.Next)
		return s, nil
	}
	if err != nil {
		return nil, err
	}
	who, what := cmp.Or(user, v.T("An anonymous user")), cmp.Or(document, path, "/")
	switch {
	case known.DefaultUnused && r.Application == fsm.DefaultApplication:
		s.Title, s.Lead = v.T("Choose an application"), sentence(r.Refused)
	case r.Refused != "":
		s.Title, s.Lead = v.T("%s may not open %s", who, what), sentence(r.Refused)
		to := fsm.ToAnyone
		if user != "" {
			to = fsm.ToUser + user
		}
		s.Buttons = v.buttons(button{
			Name: v.T("Grant access"),
			Href: at("new-grant") + "?" +
				url.Values{"document": {document}, "path": {path}, "to": {to}, "application": {r.Application}}.Encode(), Needs: "admin",
			Class: "main",
		})
	case r.Grant != "":
		s.Title, s.Lead = v.T("%s may open %s", who, what), v.T("Allowed by the grant %s.", r.Grant)
		s.Buttons = v.buttons(button{Name: v.T("View grant"), Href: at("people", "grants", r.Grant), Page: true})
	default:
		s.Title, s.Lead = v.T("%s may open %s", who, what),
			v.T("No grant is needed: anyone with access to the application %s can open everything in it.", r.Application)
	}
	if user != "" {
		all := at("people", "users", user) + "?" + url.Values{"groups": {v.Query("groups")}}.Encode()
		s.Buttons = append(s.Buttons, button{Name: v.T("Show all access"), Href: all, Page: true})
	}
	for _, warning := range r.Warnings {
		s.Lead += " " + sentence(warning)
	}
	return s, nil
}

// hostOf returns a host name that is routed to the application, or "" for the default application.
func (v *request) hostOf(application string) (string, error) {
	if application == "" || application == fsm.DefaultApplication {
		return "", nil
	}
	a, err := v.api.Application(v.ctx(), application)
	if err != nil || len(a.Hosts) == 0 {
		return "", err
	}
	return strings.Replace(a.Hosts[0], "*", "any", 1), nil
}
