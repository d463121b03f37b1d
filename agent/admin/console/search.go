package console

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// finder holds the controls of a list: search field, filters with their counts, sorting and pagination. The query parameters
// search, sort, state and rows hold the user's selection.
type finder struct {
	Hint        string // placeholder of the search field
	States      []chip
	Shown, Rows int
	More        string         // URL that shows more rows; empty if there is none
	Searchable  bool           // whether the list is searchable
	counts      map[string]int // number of rows in each state
	sort        string
	v           *view
}

// chip is a link that filters a list by state.
type chip struct {
	Name, Href string
	Count      int
	Here, Bad  bool
}

// pageSize is the initial number of rows in a list, and the number that "Show more" adds.
const pageSize = 50

// find fetches the rows of a list, applying the search, sort order and filter in the page's URL.
func find[T any](
	v *request, list func(context.Context, ...api.Option) (api.List[T], error), sort, hint string, also ...api.Option,
) ([]T, *finder, error) {
	rows := v.rowsWanted()
	f := &finder{Hint: hint, sort: cmp.Or(v.Query("sort"), sort), v: &v.view}
	also = slices.Clip(append(slices.Clone(also), api.Page(rows, ""), api.Search(v.Query("search"))))
	l, err := list(v.ctx(), append(also, api.Sort(f.sort), api.InState(v.Query("state")))...)
	// A bookmark may have a filter or sort order that is no longer valid, such as a removed node. Show the default list instead of
	// an error.
	if hasStatus(err, http.StatusBadRequest) && v.Query("sort")+v.Query("state") != "" {
		f.sort = sort
		l, err = list(v.ctx(), append(also, api.Sort(sort))...)
	}
	if err != nil {
		return nil, nil, err
	}
	f.Shown, f.Rows = len(l.Items), len(l.Items)
	if l.Next != "" {
		f.More = v.moreRows()
	}
	if l.Totals != nil {
		f.Searchable, f.Rows, f.counts = true, l.Totals.Rows, l.Totals.States
		f.States = []chip{f.chip("", v.T("All"), l.Totals.All)}
	}
	return l.Items, f, nil
}

// rowsWanted returns the number of rows requested in the page's URL.
func (v *view) rowsWanted() int {
	rows, err := strconv.Atoi(v.Query("rows"))
	if err != nil || rows < 1 || rows > api.MaxPage {
		return pageSize
	}
	return rows
}

// moreRows returns the URL that shows more rows, or "" if the page already shows the maximum.
func (v *view) moreRows() string {
	if rows := v.rowsWanted(); rows < api.MaxPage {
		return v.With("rows", strconv.Itoa(min(rows+pageSize, api.MaxPage)))
	}
	return ""
}

// narrow adds search and pagination to a table whose rows the API returns all at once. It leaves a short table unchanged.
func (v *request) narrow(t table) table {
	if len(t.Rows) <= pageSize {
		return t
	}
	t.Rows = slices.DeleteFunc(t.Rows, v.misses)
	t.None, t.Finder = v.T("No results for %s", v.Query("search")), v.first(len(t.Rows))
	t.Finder.Searchable, t.Finder.Hint, t.Rows = true, t.Of, t.Rows[:t.Finder.Shown]
	return t
}

// first returns the pagination controls for a list with the given total number of rows. They say how many rows are shown, and link to
// more if there are any.
func (v *view) first(rows int) *finder {
	f := &finder{Shown: min(rows, v.rowsWanted()), Rows: rows, v: v}
	if f.Shown < rows {
		f.More = v.moreRows()
	}
	return f
}

// hasStatus reports whether err is an API error with the given HTTP status.
func hasStatus(err error, status int) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Status == status
}

func (f *finder) chip(state, name string, count int) chip {
	return chip{Name: name, Href: f.v.With("state", state), Count: count, Here: f.v.Query("state") == state}
}

// state adds a filter for a state. If bad is true, the filter is highlighted whenever it matches any rows.
func (f *finder) state(state, name string, bad bool) {
	if f.Searchable {
		c := f.chip(state, name, f.counts[state])
		c.Bad = bad && c.Count > 0
		f.States = append(f.States, c)
	}
}

// names returns the values by which the list can be filtered, in alphabetical order. For the list of sessions, these are node names.
func (f *finder) names() []string { return slices.Sorted(maps.Keys(f.counts)) }

// fullest returns the n filter values with the most rows, plus the selected one, in alphabetical order.
func (f *finder) fullest(n int) []string {
	all := f.names()
	slices.SortStableFunc(all, func(a, b string) int { return cmp.Compare(f.counts[b], f.counts[a]) })
	out := all[:min(n, len(all))]
	if chosen := f.v.Query("state"); slices.Contains(all[len(out):], chosen) {
		out = append(out, chosen)
	}
	slices.Sort(out)
	return out
}

// column is the heading of a table column.
type column struct {
	Name, Href string
	Order      string // "ascending" or "descending"; empty if the list is not sorted by this column
	Num        bool
}

// Column returns a heading that sorts the list by the API's sort key when it is clicked.
func (f *finder) Column(key, name string) column {
	c := column{Name: name}
	if f.Searchable {
		c.Href = f.v.With("sort", key)
		switch f.sort {
		case key:
			c.Order, c.Href = "ascending", f.v.With("sort", "-"+key)
		case "-" + key:
			c.Order = "descending"
		}
	}
	return c
}

// NumberColumn is like Column for numbers. The first click sorts the highest first.
func (f *finder) NumberColumn(key, name string) column {
	c := f.Column(key, name)
	c.Num = true
	if f.Searchable && c.Order != "descending" {
		c.Href = f.v.With("sort", "-"+key)
	}
	return c
}

// TimeColumn is like Column for times. The first click sorts the newest first.
func (f *finder) TimeColumn(key, name string) column {
	c := f.NumberColumn(key, name)
	c.Num = false
	return c
}

// Text returns the current search text.
func (f *finder) Text() string { return f.v.Query("search") }

// None returns the text for a list without rows. empty is the text for one that nothing narrows.
func (f *finder) None(empty string) string {
	if f.Text()+f.v.Query("state") != "" {
		return f.v.T("No matching entries.")
	}
	return empty
}

// Kept returns the query parameters that a new search preserves.
func (f *finder) Kept() map[string]string {
	out := map[string]string{}
	for _, name := range []string{"sort", "state", "folder", "deleted", "application", "period"} {
		if value := f.v.Query(name); value != "" {
			out[name] = value
		}
	}
	return out
}

// gathered describes the completeness and age of a list that is collected from all nodes. The zero value displays nothing.
type gathered struct {
	Pending bool   // collection is still in progress, so an empty list is inconclusive
	Missing string // message that lists the nodes that did not respond in time
	Summary string // message that collection is in progress, or when it happened; empty for fresh data
}

func (v *view) gatheredOf[T any](l api.List[T]) gathered {
	if l.Gathering {
		return gathered{Pending: true, Summary: v.T("Collecting data from the nodes.")}
	}
	var out gathered
	if len(l.Missing) > 0 {
		out.Missing = v.T("These nodes did not respond:") + " " + v.Some(names(l.Missing))
	}
	if age := l.Age.D(); age > time.Second {
		out.Summary = v.T("Collected from all nodes at %s.", v.Second(v.Now.Add(-age)))
	}
	return out
}

// findAll builds the global search page, which covers nodes, applications, tasks, documents, settings and sessions.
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
	add(searchList(v, "nodes", v.api.Nodes, table{Title: v.T("Nodes"), Of: v.T("Node")}, func(n api.Node) row {
		return row{Name: n.Name, Href: at("nodes", n.Name)}
	}))
	add(searchApplications(v), nil)
	add(searchList(v, "tasks", v.api.Tasks, table{Title: v.T("Tasks"), Of: v.T("Task")}, func(t api.Task) row {
		return row{Name: t.Name, Href: at("tasks", t.Name), More: v.Does(t)}
	}))
	add(searchList(v, "documents", v.api.Documents, table{Title: v.T("Documents"), Of: v.T("Document")}, func(d api.Document) row {
		return row{Name: d.Key, Href: at("documents", d.Key)}
	}))
	add(searchList(v, "settings", v.api.Settings, table{Title: v.T("Settings"), Of: v.T("Setting")}, func(s api.Setting) row {
		return row{Name: s.Key, Href: settingAt(s.Key), More: s.Help}
	}))
	sessions := func(ctx context.Context, opts ...api.Option) (api.List[api.Session], error) {
		l, err := v.api.Sessions(ctx, api.SessionFilter{}, append(opts, api.Soon())...)
		missing, asking = names(l.Missing), l.Gathering
		return l, err
	}
	add(searchList(v, "sessions", sessions, table{Title: v.T("Sessions"), Of: v.T("User")}, func(s api.Session) row {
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

// searchApplications returns the applications whose name or hosts have all words of the search.
func searchApplications(v *request) table {
	t := table{Title: v.T("Applications"), Of: v.T("Application")}
	all, _ := api.All(v.ctx(), v.api.Applications) // A token that may not list them finds none.
	for _, a := range all.Items {
		if r := (row{Name: a.Name, Href: at("applications", a.Name), More: strings.Join(a.Hosts, ", ")}); !v.misses(r) {
			t.Rows = append(t.Rows, r)
		}
	}
	return t
}

// misses reports whether a row lacks a word of the search.
func (v *request) misses(r row) bool {
	text := strings.ToLower(r.Name + "\n" + r.More)
	return slices.ContainsFunc(strings.Fields(strings.ToLower(v.Query("search"))), func(w string) bool { return !strings.Contains(text, w) })
}

// searchList searches one list and returns the first few matches as a table. If there are more, it links to the list's own page.
func searchList[T any](
	v *request, page string, list func(context.Context, ...api.Option) (api.List[T], error), t table, make func(T) row,
) (table, error) {
	const few = 8
	text := v.Query("search")
	l, err := list(v.ctx(), api.Search(text), api.Page(few, ""))
	for _, item := range l.Items {
		t.Rows = append(t.Rows, make(item))
	}

	if l.Next != "" {
		t.Buttons = []button{{Name: v.T("Show all results"), Href: at(page) + "?search=" + url.QueryEscape(text), Page: true}}
	}
	return t, err
}
