package admin

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// sessionResults accumulates the nodes' responses to a session query. A console page may read it while a thousand responses arrive, so
// little work is done under its lock.
type sessionResults struct {
	nodes []api.Ref // sorted by name

	mu        sync.Mutex
	rows      []keyed[*api.Session] // append-only
	best      topN[string]          // the lowest sort keys so far
	totals    api.Totals
	uncounted bool               // a node sent no totals, so the sums are too low
	more      bool               // some node has more rows
	finished  map[peer.ID]bool   // nodes whose query has finished; false if the result was unusable
	last      map[peer.ID]string // the last sort key from each node that has more rows
}

// newSessionResults returns an accumulator for a caller that needs at most the given number of rows.
func newSessionResults(nodes []api.Ref, needed int) *sessionResults {
	slices.SortFunc(nodes, byName)
	n := len(nodes)
	return &sessionResults{
		nodes: nodes, best: topN[string]{limit: needed, compare: strings.Compare},
		totals: api.Totals{States: make(map[string]int, n)}, finished: make(map[peer.ID]bool, n), last: map[peer.ID]string{},
	}
}

// bound returns the sort key from which on no more rows are needed, or "" while there are too few rows.
func (a *sessionResults) bound() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	key, full := a.best.last()
	a.more = a.more || full // A node that omits rows because of the bound does not report a next page.
	return key
}

// add records a node's response or error. rows holds the items of part with their sort keys. It returns the number of nodes that
// are still pending.
func (a *sessionResults) add(q sessionQuery, node api.Ref, part api.List[api.Session], rows []keyed[*api.Session], err error) int {
	older := part.Totals == nil // Older releases do not search, sort or count.
	usable := err == nil && (!older || len(q.words) == 0 && q.column == "")
	a.mu.Lock()
	defer a.mu.Unlock()
	a.finished[node.ID] = usable
	left := len(a.nodes) - len(a.finished)
	if !usable {
		return left
	}
	if older {
		a.uncounted, part.Totals = true, &api.Totals{}
	}
	a.totals.All += part.Totals.All
	a.totals.States[node.Name] += part.Totals.All
	if q.state != "" && q.state != node.Name {
		return left
	}
	a.totals.Rows += part.Totals.Rows
	a.rows = append(a.rows, rows...)
	for _, r := range rows {
		a.best.add(r.key)
	}
	a.best.tighten()
	if n := len(rows); part.Next != "" && n > 0 {
		a.more, a.last[node.ID] = true, rows[n-1].key
	}
	return left
}

// first returns the first n rows in sort order. Next is not empty if some node has more rows than it sent.
func (a *sessionResults) first(n int) api.List[api.Session] { return a.firstExcept(n, nil) }

// firstExcept is like first, but omits the rows of the given nodes.
func (a *sessionResults) firstExcept(n int, except map[peer.ID]string) api.List[api.Session] {
	out := api.List[api.Session]{Items: []api.Session{}}
	a.mu.Lock()
	rows := a.rows
	for _, node := range a.nodes {
		if !a.finished[node.ID] {
			out.Missing = append(out.Missing, node)
		}
	}
	if !a.uncounted { // Omit totals that would be too low.
		out.Totals = &api.Totals{All: a.totals.All, Rows: a.totals.Rows, States: maps.Clone(a.totals.States)}
	}
	if a.more {
		out.Next = "more"
	}
	a.mu.Unlock()
	first := topN[keyed[*api.Session]]{limit: max(n, 1), compare: byKey[*api.Session]}
	for _, r := range rows {
		if _, left := except[r.row.Node.ID]; !left {
			first.add(r)
		}
	}
	for _, r := range first.sorted() {
		out.Items = append(out.Items, *r.row)
	}
	return out
}
