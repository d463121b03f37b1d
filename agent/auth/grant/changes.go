package grant

import (
	"cmp"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// Open returns the Set that admits an entry of fsm.Grant.To to every address, as an application does that requires no grants.
func Open(to string) *Set {
	return &Set{all: []grant{{document: "*", shown: "*", to: []string{to}}}}
}

// Changes lists the addresses at which two sets of grants decide differently. Each user who gains or loses access somewhere matches an
// entry of the result. A user who matches an entry can still be unaffected, because of a grant to another of their groups.
// hasDocuments says whether the door finds documents in the application's addresses.
func Changes(before, after *Set, hasDocuments bool) []api.AccessChange {
	gained, lost := after.beyond(before, hasDocuments), before.beyond(after, hasDocuments)
	var out []api.AccessChange
	for at, to := range gained {
		out = append(out, api.AccessChange{Document: at.document, Path: at.path, Admits: to, Refuses: lost[at]})
	}
	for at, to := range lost {
		if gained[at] == nil {
			out = append(out, api.AccessChange{Document: at.document, Path: at.path, Refuses: to})
		}
	}
	slices.SortFunc(out, func(a, b api.AccessChange) int { // Descending order puts the unnamed addresses last.
		return cmp.Or(strings.Compare(b.Document, a.Document), strings.Compare(b.Path, a.Path))
	})
	return out
}

// place is a pattern of documents or of paths. The zero value stands for the addresses that name no document and no granted path.
type place struct{ document, path string }

// beyond returns the entries that s may admit to each place although other refuses them.
func (s *Set) beyond(other *Set, hasDocuments bool) map[place][]string {
	out := map[place][]string{}
	add := func(at place, admitted, already []string) {
		if more := outside(admitted, already); len(more) > 0 {
			out[at] = sorted(append(out[at], more...))
		}
	}
	for _, g := range s.without(other) {
		switch {
		case g.path != "":
			add(place{path: g.shown}, g.to, other.admitsToAllOf(g))
		case hasDocuments || g.document == "*":
			add(place{document: g.shown}, g.to, other.admitsToAllOf(g))
		}
	}
	for _, g := range other.without(s) {
		// A path that s does not reserve is open to everyone whom s admits to unnamed addresses.
		if g.path != "" && !slices.ContainsFunc(s.all, func(own grant) bool { return own.includes(g) }) {
			add(place{path: g.shown}, s.unnamed(nil), other.admitsToAllOf(g))
		}
	}
	add(place{}, s.unnamed(nil), slices.Concat(other.unnamed(nil), out[place{document: "*"}]))
	return out
}

// without returns the grants of s that other does not have.
func (s *Set) without(other *Set) (out []*grant) {
	byName := map[string]*grant{}
	for i := range other.all {
		byName[other.all[i].name] = &other.all[i]
	}
	for i := range s.all {
		g, same := &s.all[i], byName[s.all[i].name]
		if same == nil || same.document != g.document || same.path != g.path || !slices.Equal(same.to, g.to) {
			out = append(out, g)
		}
	}
	return out
}

// admitsToAllOf returns the entries that s certainly admits to everything that the pattern of g matches. g may belong to another Set.
func (s *Set) admitsToAllOf(g *grant) (to []string) {
	reserved := false
	for i := range s.all {
		own := &s.all[i]
		if own.includes(g) {
			to = append(to, own.to...)
		}
		reserved = reserved || own.mayOverlap(g)
	}
	if g.path != "" && !reserved {
		return s.unnamed(nil)
	}
	return to
}

// includes reports whether g matches all documents or paths that other does.
func (g *grant) includes(other *grant) bool {
	if other.path == "" {
		return covers(g.document, other.document) && g.document != ""
	}
	has := func(path string) bool { return covers(g.path, path) || g.folder != "" && covers(g.folder, path) }
	return g.path != "" && has(other.path) && (other.folder == "" || has(other.folder))
}

// mayOverlap reports whether two grants for paths can match the same path. In doubt, it reports true.
func (g *grant) mayOverlap(other *grant) bool {
	if g.path == "" || other.path == "" {
		return false
	}
	start := func(g *grant) string {
		path := strings.ToLower(cmp.Or(g.folder, g.path))
		return path[:strings.IndexAny(path+"*", "*?")]
	}
	return strings.HasPrefix(start(g), start(other)) || strings.HasPrefix(start(other), start(g))
}

// unnamed returns the sorted entries that s admits to addresses that name no document and no granted path. If only is not nil, it selects
// the grants to consider.
func (s *Set) unnamed(only func(*grant) bool) (out []string) {
	for i := range s.all {
		if g := &s.all[i]; only == nil || only(g) {
			out = append(out, g.unnamed()...)
		}
	}
	return sorted(out)
}

func (g *grant) unnamed() []string {
	return slices.DeleteFunc(slices.Clone(g.to), func(to string) bool { return !g.opensUnnamed(to != fsm.ToAnyone) })
}

// outside returns the entries that name a user whom the list others does not.
func outside(entries, others []string) []string {
	others = sorted(slices.Clone(others))
	return slices.DeleteFunc(slices.Clone(entries), func(to string) bool { return includes(others, []string{to}) })
}

func sorted(list []string) []string {
	slices.Sort(list)
	return slices.Compact(list)
}
