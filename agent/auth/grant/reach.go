package grant

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/fsm"
)

// This file finds grants that open more than they name.

// set returns the grants that describe whom the policy admits, even if it requires none.
func (p policy) set() *Set {
	switch {
	case p.granted():
		// Patterns are compared as written. If two spellings mean the same documents, that only reports too much.
		return New(p.grants, p.name, NamesIn(p.View, func(pattern string) string { return pattern }))
	case p.needsUser():
		return openSet(fsm.ToSignedIn)
	}
	return openSet(fsm.ToAnyone)
}

// OpensOtherPaths reports whether a grant for paths also opens the addresses that name no document and no granted path.
func OpensOtherPaths(spec api.GrantSpec) bool {
	g := grant{path: spec.Path, reach: spec.Reach, to: spec.To}
	return len(g.unnamed()) > 0 && spec.Path != ""
}

// Overreach is a path grant without a recorded reach that admits users to more than their other grants do.
type Overreach struct {
	Grant, Application string
	Text, Next         string
}

// Overreaches returns all grants that are an Overreach.
func Overreaches(v fsm.View) (out []Overreach) {
	undecided := map[string]bool{}
	for _, g := range v.Grants() {
		undecided[g.Application] = undecided[g.Application] || g.Path != "" && g.Reach == ""
	}
	for _, a := range v.DefaultAndApplications() {
		name := fsm.ApplicationName(a)
		if undecided[name] {
			out = append(out, policyOf(v, a).overreaches()...)
		}
	}
	return out
}

func (p policy) overreaches() (out []Overreach) {
	if p.grantsAllPaths() { // There are no other addresses.
		return nil
	}
	s := p.set()
	// Two undecided grants to the same group must not excuse each other.
	intended := s.unnamed(func(g *grant) bool { return g.path == "" || g.reach != "" })
	for i := range s.all {
		g := &s.all[i]
		more := Outside(g.unnamed(), intended)
		if len(more) == 0 {
			continue
		}
		out = append(out, Overreach{
			Grant: g.name, Application: p.name,
			Text: fmt.Sprintf("grant %s names only %s, but also admits %s to every address of application %s that names no document "+
				"and no granted path", g.name, g.shown, excerpt.List(more, 10, ", "), p.name),
			Next: fmt.Sprintf("to narrow it, run usher grant set %s --reach path; to confirm it, run usher grant set %[1]s --reach "+
				"application; in a cluster file, give the grant that reach", g.name),
		})
	}
	return out
}

// grantsAllPaths reports whether the grants name every path of the application.
func (p policy) grantsAllPaths() bool {
	for _, prefix := range p.Prefixes(p.app) {
		if !slices.ContainsFunc(p.grants, func(g *fsm.Grant) bool { return g.Path != "" && covers(g.Path, prefix+"/*") }) {
			return false
		}
	}
	return true
}

// onlyPublicPaths reports whether the grants open some paths to anyone, and all else to no one.
func (p policy) onlyPublicPaths() bool {
	admitsUsers := func(g *fsm.Grant) bool {
		isPublic := g.Path != "" && slices.Contains(g.To, fsm.ToAnyone)
		return !isPublic || OpensOtherPaths(api.GrantSpec{Path: g.Path, To: g.To, Reach: g.Reach})
	}
	return !slices.ContainsFunc(p.grants, admitsUsers) && !p.grantsAllPaths()
}

// reachedBy finds the grants of the next policy that open more than an operator would expect from their patterns.
func (p policy) reachedBy(next policy) (out []api.Widening) {
	var changed []*fsm.Grant
	for _, g := range next.grants {
		if p.Grant(g.Name) != g {
			changed = append(changed, g)
		}
	}
	if len(changed) == 0 || next.grantsAllPaths() {
		return nil
	}
	reserved, after := p.isReserved(), next.set()
	// Those who get the whole application by the same change are admitted on purpose.
	intended := slices.Concat(p.set().unnamed(nil), after.unnamed(func(g *grant) bool { return g.document == "*" }))
	for _, g := range changed {
		more := Outside(after.unnamed(func(own *grant) bool { return own.name == g.Name }), intended)
		who, old := excerpt.List(more, 10, ", "), p.Grant(g.Name)
		switch {
		case len(more) == 0:
		case g.Document != "" && reserved && !next.describesDocuments():
			out = append(out, api.Widening{Text: fmt.Sprintf("grant %s admits %s to every address that names no document, which may be "+
				"all of them, because no %s is set for the application; to open only some pages, grant their paths",
				g.Name, who, settingPatterns)})
		case g.Path != "" && g.Reach == "" && old != nil && old.Reach == fsm.ReachPath:
			out = append(out, api.Widening{Text: fmt.Sprintf("grant %s no longer has the reach path, so it admits %s to other paths too",
				g.Name, who)})
		}
	}
	return out
}

// isReserved reports whether the application's pages are kept for some users as a whole or by their paths, rather than shared out by
// document.
func (p policy) isReserved() bool {
	has := func(is func(*fsm.Grant) bool) bool { return slices.ContainsFunc(p.grants, is) }
	whole := has(func(g *fsm.Grant) bool { return g.Document == "*" })
	byDocument := has(func(g *fsm.Grant) bool { return g.Document != "" })
	byPath := has(func(g *fsm.Grant) bool { return g.Path != "" })
	return !p.granted() || whole || byPath && !byDocument
}

// describesDocuments reports whether an operator or a preset has said which addresses name documents.
func (p policy) describesDocuments() bool {
	switch {
	case len(p.DocumentPatterns(p.app)) == 0:
		return false
	case p.app != nil:
		return p.app.HasSetting(settingPatterns)
	}
	return p.SettingRow(settingPatterns) != nil || strings.HasPrefix(fsm.EngineDriver.In(p.View), "qlik")
}

// openSet returns the Set that admits an entry of fsm.Grant.To to every address, as an application does that requires no grants.
func openSet(to string) *Set {
	return &Set{all: []grant{{document: "*", shown: "*", to: []string{to}}}}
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

// Outside returns the entries that name a user whom the list others does not.
func Outside(entries, others []string) []string {
	others = sorted(slices.Clone(others))
	return slices.DeleteFunc(slices.Clone(entries), func(to string) bool { return includes(others, []string{to}) })
}

func sorted(list []string) []string {
	slices.Sort(list)
	return slices.Compact(list)
}
