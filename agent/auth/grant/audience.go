package grant

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm"
)

// Admitted returns whom Judge admits to q: the users who match an entry of each list. There is at least one list. Entries for which
// exists returns false are left out.
func (s *Set) Admitted(q *Request, exists func(to string) bool) [][]string {
	var lists [][]string
	require := func(applies func(*grant) bool) {
		to := []string{}
		for i := range s.all {
			if applies(&s.all[i]) {
				to = append(to, s.all[i].to...)
			}
		}
		slices.Sort(to)
		lists = append(lists, slices.DeleteFunc(slices.Compact(to), func(to string) bool { return !exists(to) }))
	}
	for _, name := range q.Documents {
		require(func(g *grant) bool { return g.matchesDocument(trimSlashes(name)) })
	}
	if path := withoutSlash(q.Path); s.nobody.namesPath(path) {
		require(func(g *grant) bool { return g.matchesPath(path, false) })
	}
	if len(lists) == 0 {
		lists = append(lists, slices.DeleteFunc(append([]string{}, s.unnamed(nil)...), func(to string) bool { return !exists(to) }))
	}
	return withoutImplied(lists)
}

// withoutImplied removes each sorted list that includes all users of another one.
func withoutImplied(lists [][]string) (out [][]string) {
	for _, list := range lists {
		if !slices.ContainsFunc(out, func(kept []string) bool { return includes(list, kept) }) {
			out = append(slices.DeleteFunc(out, func(kept []string) bool { return includes(kept, list) }), list)
		}
	}
	return out
}

// Includes reports whether a list from Admitted names all users of an entry.
func Includes(list []string, entry string) bool { return includes(list, []string{entry}) }

// includes reports whether a sorted list names all users of another one.
func includes(list, other []string) bool {
	has := func(to string) bool {
		_, found := slices.BinarySearch(list, to)
		return found
	}
	lacks := func(to string) bool { return !has(to) && (to == fsm.ToAnyone || !has(fsm.ToSignedIn)) }
	return has(fsm.ToAnyone) || !slices.ContainsFunc(other, lacks)
}

// IsUniform reports whether every grant is for the whole application, so that no decision depends on the address.
func (s *Set) IsUniform() bool {
	return !slices.ContainsFunc(s.all, func(g grant) bool { return g.document != "*" })
}

// Varies reports whether a grant decides for only a part of what a pattern of documents or of paths matches. The other pattern is empty,
// and both are normalized with Key.
func (s *Set) Varies(document, path string) bool {
	if document == "*" {
		path = "/*"
	}

	var everywhere []*grant // the grants that apply to all of the pattern
	for i := range s.all {
		if g := &s.all[i]; g.document != "" && covers(g.document, document) || g.path != "" && covers(g.path, path) {
			everywhere = append(everywhere, g)
		}
	}

	splits := func(whole, pattern string) bool {
		wildcard := strings.IndexAny(whole, "*?")
		return wildcard >= 0 && pattern != "" && canBeginWith(pattern, whole[:wildcard]) && !covers(pattern, whole)
	}
	return slices.ContainsFunc(s.all, func(g grant) bool {
		// A grant makes no difference if a wider one of its kind admits its users anyway.
		overrides := func(wider *grant) bool { return wider.includes(&g) && len(Outside(g.to, wider.to)) == 0 }
		return (splits(document, g.document) || splits(path, g.path)) && !slices.ContainsFunc(everywhere, overrides)
	})
}

// HasRules reports whether a rule can refuse users of an application. nil is the default application.
func HasRules(v fsm.View, a *fsm.Application) bool { return len(policy{View: v, app: a}.rules()) > 0 }
