package console

import "github.com/ushercluster/usher/agent/api"

// accessesPage says who signed in, opened documents or was refused, and why. It follows the cluster only until all nodes have
// answered: every look has them read their files.
type accessesPage struct {
	*visit
	Filter   api.AccessFilter
	Rows     []api.Access
	Gathered gathered
	More     string // address with older rows
}

func accesses(v *visit) (*sheet, error) {
	p := &accessesPage{visit: v, Filter: api.AccessFilter{Kind: v.Query("kind"), User: v.Query("user"), Document: v.Query("document"), Since: v.Query("since")}}
	l, err := v.api.Accesses(v.ctx(), p.Filter, api.Page(rowsAtOnce, v.Query("before")), api.Soon())
	if err != nil {
		return nil, err
	}
	p.Rows, p.Gathered = l.Items, gatheredOf(v, l)
	if l.Renewing { // an open page learns by this that it has ended
		p.Gathered.Said += " " + v.T("Collecting data from the nodes.")
	}
	if l.Next != "" && !l.Gathering {
		p.More = v.With("before", l.Next)
	}
	return &sheet{
		Title: v.T("Sign-in log"), Lead: v.T("Sign-ins, opened documents and denied requests at all doors, newest first."), Up: &link{v.T("Audit log"), at("audit")},
		Still: !l.Gathering && !l.Renewing, Parts: []string{"accesses"}, Data: p,
	}, nil
}

func (v *visit) accessesAct() act {
	return act{Name: v.T("Sign-in log"), Href: at("audit", "access"), Needs: "operator", Page: true}
}

// Kinds of rows to choose from.
func (p *accessesPage) Kinds() []option {
	all := []option{{"", p.T("All")}}
	for _, kind := range []string{api.AccessSignedIn, api.AccessOpened, api.AccessRefused} {
		all = append(all, option{kind, p.KindMark(kind).Text})
	}
	return all
}

// KindMark is what happened.
func (p *accessesPage) KindMark(kind string) mark {
	switch kind {
	case api.AccessSignedIn:
		return mark{"", "ok", p.T("signed in")}
	case api.AccessOpened:
		return mark{"", "ok", p.T("opened")}
	case api.AccessRefused:
		return mark{"warn", "warn", p.T("denied")}
	}
	return mark{"warn", "warn", p.word(kind)}
}
