package admin

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// askedNodes is what nodes have answered so far to a question for sessions. A page may look at it while a thousand answers
// come in, so little is done under its lock.
type askedNodes struct {
	nodes []api.Ref // by name

	mu        sync.Mutex
	rows      []keyed[*api.Session] // are only appended
	best      firstOf[string]       // keys
	totals    api.Totals
	uncounted bool               // by one of them, so that the totals are too low
	more      bool               // one of them has more rows
	told      map[peer.ID]bool   // who has answered; false where that was of no use
	last      map[peer.ID]string // the key of what each told last that has more
}

// newAskedNodes makes one for whoever needs so many rows at most.
func newAskedNodes(nodes []api.Ref, needed int) *askedNodes {
	slices.SortFunc(nodes, byName)
	n := len(nodes)
	return &askedNodes{
		nodes: nodes, best: firstOf[string]{most: needed, compare: strings.Compare},
		totals: api.Totals{States: make(map[string]int, n)}, told: make(map[peer.ID]bool, n), last: map[peer.ID]string{},
	}
}

// bound is a key from which on no more rows are needed; "" while there are too few.
func (a *askedNodes) bound() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	key, full := a.best.last()
	a.more = a.more || full // who leaves rows out does not say so
	return key
}

// add takes a node's answer, whose items are rows, or the error in its place. It returns how many are still to come.
func (a *askedNodes) add(q sessionQuery, node api.Ref, part api.List[api.Session], rows []keyed[*api.Session], err error) int {
	older := part.Totals == nil // it neither searches nor sorts, nor counts
	usable := err == nil && (!older || len(q.words) == 0 && q.column == "")
	a.mu.Lock()
	defer a.mu.Unlock()
	a.told[node.ID] = usable
	left := len(a.nodes) - len(a.told)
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

// first are so many of the rows, sorted. Next is not "" if a node has more than it told.
func (a *askedNodes) first(n int) api.List[api.Session] { return a.firstBut(n, nil) }

// firstBut is first without the rows of the nodes in but.
func (a *askedNodes) firstBut(n int, but map[peer.ID]string) api.List[api.Session] {
	out := api.List[api.Session]{Items: []api.Session{}}
	a.mu.Lock()
	rows := a.rows
	for _, node := range a.nodes {
		if !a.told[node.ID] {
			out.Missing = append(out.Missing, node)
		}
	}
	if !a.uncounted { // better none than too few
		out.Totals = &api.Totals{All: a.totals.All, Rows: a.totals.Rows, States: maps.Clone(a.totals.States)}
	}
	if a.more {
		out.Next = "more"
	}
	a.mu.Unlock()
	first := firstOf[keyed[*api.Session]]{most: max(n, 1), compare: byKey[*api.Session]}
	for _, r := range rows {
		if _, left := but[r.row.Node.ID]; !left {
			first.add(r)
		}
	}
	for _, r := range first.sorted() {
		out.Items = append(out.Items, *r.row)
	}
	return out
}
