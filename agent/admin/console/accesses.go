package console

import "github.com/ushercluster/usher/agent/api"

// accessesPage is the sign-in log: sign-ins, opened documents and denials. Live updates stop once all nodes have responded, because
// each refresh makes every node read its log files.
type accessesPage struct {
	*request
	Filter   api.AccessFilter
	Rows     []api.Access
	Gathered gathered
	More     string // URL of the page with older rows
}

func accesses(v *request) (*pageModel, error) {
	p := &accessesPage{request: v, Filter: api.AccessFilter{Kind: v.Query("kind"), User: v.Query("user"), Document: v.Query("document"), Since: v.Query("since")}}
	l, err := v.api.Accesses(v.ctx(), p.Filter, api.Page(pageSize, v.Query("before")), api.Soon())
	if err != nil {
		return nil, err
	}
	p.Rows, p.Gathered = l.Items, gatheredOf(v, l)
	if l.Renewing { // the text changes when the refresh ends, which updates open pages
		p.Gathered.Summary += " " + v.T("Collecting data from the nodes.")
	}
	if l.Next != "" && !l.Gathering {
		p.More = v.With("before", l.Next)
	}
	return &pageModel{
		Title: v.T("Sign-in log"), Lead: v.T("Sign-ins, opened documents and denied requests at all doors, newest first."), Up: &link{v.T("Audit log"), at("audit")},
		Static: !l.Gathering && !l.Renewing, Parts: []string{"accesses"}, Data: p,
	}, nil
}

func (v *request) signInLogButton() button {
	return button{Name: v.T("Sign-in log"), Href: at("audit", "access"), Needs: "operator", Page: true}
}

// Kinds returns the choices for the event filter.
func (p *accessesPage) Kinds() []option {
	all := []option{{"", p.T("All")}}
	for _, kind := range []string{api.AccessSignedIn, api.AccessOpened, api.AccessRefused} {
		all = append(all, option{kind, p.KindBadge(kind).Text})
	}
	return all
}

// KindBadge returns the badge for a kind of event.
func (p *accessesPage) KindBadge(kind string) badge {
	switch kind {
	case api.AccessSignedIn:
		return badge{"", "ok", p.T("signed in")}
	case api.AccessOpened:
		return badge{"", "ok", p.T("opened")}
	case api.AccessRefused:
		return badge{"warn", "warn", p.T("denied")}
	}
	return badge{"warn", "warn", p.word(kind)}
}
