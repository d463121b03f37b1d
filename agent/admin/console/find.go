package console

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// finder is what stands around a list: what to search, states with their counts, and how many rows there are. The page's
// address says what was asked for: ?search=, ?sort=, ?state= and ?rows=.
type finder struct {
	Hint        string // in the search field
	States      []chip
	Shown, Rows int
	More        string         // address with more rows; "": all are there
	Able        bool           // the list can be searched: not where nodes of an older version have a part in it
	counts      map[string]int // by state
	sort        string
	v           *visit
}

// chip is a state by which a list can be narrowed.
type chip struct {
	Name, Href string
	Count      int
	Here, Bad  bool
}

// rowsAtOnce is how many rows a list has, and gets more.
const rowsAtOnce = 50

// find asks for the rows of a list that the page's address names.
func find[T any](v *visit, list func(context.Context, ...api.Option) (api.List[T], error), sort, hint string, also ...api.Option) ([]T, *finder, error) {
	rows := v.rowsWanted()
	f := &finder{Hint: hint, sort: cmp.Or(v.Query("sort"), sort), v: v}
	also = slices.Clip(append(slices.Clone(also), api.Page(rows, ""), api.Search(v.Query("search"))))
	l, err := list(v.ctx(), append(also, api.Sort(f.sort), api.InState(v.Query("state")))...)
	if hasStatus(err, http.StatusBadRequest) && v.Query("sort")+v.Query("state") != "" { // a bookmark may name a node that is gone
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
		f.Able, f.Rows, f.counts = true, l.Totals.Rows, l.Totals.States
		f.States = []chip{f.chip("", v.T("All"), l.Totals.All)}
	}
	return l.Items, f, nil
}

// rowsWanted is how many the page's address asks for.
func (v *visit) rowsWanted() int {
	rows, err := strconv.Atoi(v.Query("rows"))
	if err != nil || rows < 1 || rows > api.MaxPage {
		return rowsAtOnce
	}
	return rows
}

// moreRows is the address with more; "" when a page has no room for them.
func (v *visit) moreRows() string {
	if rows := v.rowsWanted(); rows < api.MaxPage {
		return v.With("rows", strconv.Itoa(min(rows+rowsAtOnce, api.MaxPage)))
	}
	return ""
}

// narrow is find for a list that the API gives whole. A short one stays as it is.
func (v *visit) narrow(t table) table {
	if len(t.Rows) <= rowsAtOnce {
		return t
	}
	words := strings.Fields(strings.ToLower(v.Query("search")))
	t.Rows = slices.DeleteFunc(t.Rows, func(r row) bool {
		text := strings.ToLower(r.Name + "\n" + r.More)
		return slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(text, w) })
	})
	t.None, t.Finder = v.T("No results for %s", v.Query("search")), v.first(len(t.Rows))
	t.Finder.Able, t.Finder.Hint, t.Rows = true, t.Of, t.Rows[:t.Finder.Shown]
	return t
}

// first says how many of so many rows are shown.
func (v *visit) first(rows int) *finder {
	f := &finder{Shown: min(rows, v.rowsWanted()), Rows: rows, v: v}
	if f.Shown < rows {
		f.More = v.moreRows()
	}
	return f
}

// hasStatus reports whether the API has refused so.
func hasStatus(err error, status int) bool {
	var p *api.Problem
	return errors.As(err, &p) && p.Status == status
}

func (f *finder) chip(state, name string, count int) chip {
	return chip{Name: name, Href: f.v.With("state", state), Count: count, Here: f.v.Query("state") == state}
}

// state adds a state to choose; a bad one is marked if anything is in it.
func (f *finder) state(state, name string, bad bool) {
	if f.Able {
		c := f.chip(state, name, f.counts[state])
		c.Bad = bad && c.Count > 0
		f.States = append(f.States, c)
	}
}

// names are the states of a list whose states are names.
func (f *finder) names() []string { return slices.Sorted(maps.Keys(f.counts)) }

// fullest are the n names with the most rows, and the chosen one, in the order of names.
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

// column is the head of a table's column.
type column struct {
	Name, Href string
	Order      string // ascending or descending; "": it is not sorted by this one
	Num        bool
}

// Column sorts by a column of the API.
func (f *finder) Column(key, name string) column {
	c := column{Name: name}
	if f.Able {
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

// NumberColumn is a column of numbers: the highest come first.
func (f *finder) NumberColumn(key, name string) column {
	c := f.Column(key, name)
	c.Num = true
	if f.Able && c.Order != "descending" {
		c.Href = f.v.With("sort", "-"+key)
	}
	return c
}

// TimeColumn is a column of times: the latest come first.
func (f *finder) TimeColumn(key, name string) column {
	c := f.NumberColumn(key, name)
	c.Num = false
	return c
}

// Text is what was searched.
func (f *finder) Text() string { return f.v.Query("search") }

// Kept is what a new search keeps of the address.
func (f *finder) Kept() map[string]string {
	out := map[string]string{}
	for _, name := range []string{"sort", "state", "folder", "deleted"} {
		if value := f.v.Query(name); value != "" {
			out[name] = value
		}
	}
	return out
}
