package console

import (
	"cmp"
	"context"

	"github.com/ushercluster/usher/agent/api"
)

// findAll builds the global search page, which covers nodes, tasks, documents, settings and sessions.
func findAll(v *request) (*pageModel, error) {
	text := v.Query("search")
	s := &pageModel{Title: v.T("Search")}
	if text == "" {
		return v.tables(s), nil
	}
	var out []table
	var missing []string
	var asking bool
	rows, err := 0, error(nil)
	add := func(t table, more error) {
		if len(t.Rows) > 0 {
			out, rows = append(out, t), rows+len(t.Rows)
		}
		err = cmp.Or(err, more)
	}
	add(searchList(v, text, v.api.Nodes, table{Title: v.T("Nodes"), Of: v.T("Node")}, func(n api.Node) row { return row{Name: n.Name, Href: at("nodes", n.Name)} }))
	add(searchList(v, text, v.api.Tasks, table{Title: v.T("Tasks"), Of: v.T("Task")}, func(t api.Task) row { return row{Name: t.Name, Href: at("tasks", t.Name), More: v.Does(t.TaskSpec)} }))
	add(searchList(v, text, v.api.Documents, table{Title: v.T("Documents"), Of: v.T("Document")}, func(d api.Document) row { return row{Name: d.Key, Href: at("documents", d.Key)} }))
	add(searchList(v, text, v.api.Settings, table{Title: v.T("Settings"), Of: v.T("Setting")}, func(s api.Setting) row {
		return row{Name: s.Key, Href: settingAt(s.Key), More: s.Help}
	}))
	sessions := func(ctx context.Context, opts ...api.Option) (api.List[api.Session], error) {
		l, err := v.api.Sessions(ctx, api.SessionFilter{}, append(opts, api.Soon())...)
		missing, asking = names(l.Missing), l.Gathering
		return l, err
	}
	add(searchList(v, text, sessions, table{Title: v.T("Sessions"), Of: v.T("User")}, func(s api.Session) row {
		return row{Name: v.UserOf(s), Href: at("sessions") + "?open=" + s.ID, More: v.T("on %s", s.Node.Name)}
	}))
	switch {
	case len(missing) > 0:
		s.Lead = v.T("Sessions on these nodes are not included yet: %s", v.Some(missing))
	case asking:
		s.Lead = v.T("Collecting data from the nodes.")
	case rows == 1 && v.r.Header.Get(partsHeader) == "":
		return redirectTo(out[0].Rows[0].Href), err
	}
	if s.Title = v.T("No results for %s", text); rows > 0 {
		s.Title = v.T("Results for %s", text)
	}
	return v.tables(s, out...), err
}

// searchList searches one list and returns the first few matches as a table.
func searchList[T any](v *request, text string, list func(context.Context, ...api.Option) (api.List[T], error), t table, make func(T) row) (table, error) {
	const few = 8
	l, err := list(v.ctx(), api.Search(text), api.Page(few, ""))
	for _, item := range l.Items {
		t.Rows = append(t.Rows, make(item))
	}
	return t, err
}
