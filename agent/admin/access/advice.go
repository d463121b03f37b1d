package access

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
)

// This file finds grants that have less effect than their patterns suggest.

// mismatch explains why a grant misses the requests that it was written for, and which pattern would match them. It returns "" if it
// does not miss them.
func (s *site) mismatch(g *fsm.Grant) string { return cmp.Or(s.wrongPattern(g), s.missingApp(g)) }

// wrongPattern is like mismatch, but accepts the paths of an app that is not deployed yet.
func (s *site) wrongPattern(g *fsm.Grant) string {
	never := "grant " + g.Name + " can never match: "
	if why, next := grant.QueryAdvice(grant.PlaceOf(g)); why != "" {
		return never + why + "; " + next
	}
	if g.Path == "" {
		return grant.NeverMatches(s.v, g)
	}
	if query := grant.PlaceOf(g).LikelyQuery(); query != "" {
		return fmt.Sprintf("grant %s misses %s, because grants are not matched against the query %s; use the path %s for all its pages",
			g.Name, g.Path, query, strings.TrimSuffix(g.Path, query))
	}

	visits := s.visits(s.spots(grant.PlaceOf(g).In(s.Names)))
	if len(visits) == 0 {
		return cmp.Or(grant.NeverMatches(s.v, g), fmt.Sprintf("%sthe door passes no request for %s to the engines of application %s",
			never, g.Path, g.Application))
	}

	_, isDeployed := s.appOf(visits[0]) // An app may have the same name as the prefix.
	prefix := s.strippedFrom(g.Path)
	if isDeployed || prefix == "" {
		return ""
	}
	return fmt.Sprintf("grant %s misses %s, because %s removes %s before grants are checked; use the path %s",
		g.Name, g.Path, fsm.DoorStripPrefix, prefix, "/"+strings.TrimPrefix(g.Path[len(prefix):], "/"))
}

// missingApp explains that the path of a grant is in an app that is not deployed. It returns "" for other grants.
func (s *site) missingApp(g *fsm.Grant) string {
	if g.Path == "" {
		return ""
	}
	visits := s.visits(s.spots(grant.PlaceOf(g).In(s.Names)))
	if len(visits) == 0 {
		return ""
	}
	app, isDeployed := s.appOf(visits[0])
	if app == "" || isDeployed {
		return ""
	}

	text := fmt.Sprintf("grant %s matches nothing until an app %s is deployed, because every path begins with its app's name%s",
		g.Name, app, otherSpelling(s.apps(), app))
	for _, own := range s.app.DocumentHosts() {
		name, _ := url.PathUnescape(own.Value) // The setting has been validated.
		text += fmt.Sprintf("; for %s%s, use the path /%s%[2]s", own.Key, g.Path, name)
	}
	return text
}

// appOf returns the app that an example of a pattern is for. The name is "" if the pattern does not spell it out, or if the application
// does not serve apps.
func (s *site) appOf(at visit) (name string, isDeployed bool) {
	if s.v.ApplicationKind() != fsm.ServesApps || len(at.Access.Documents) == 0 {
		return "", false
	}
	name = string(at.Access.Documents[0])
	if strings.Contains(name, projection.Filler) {
		return "", false
	}
	return name, slices.ContainsFunc(s.apps(), func(app string) bool { return grant.Key(s.Names, app) == name })
}

// strippedFrom returns the prefix that the doors remove from a pattern of paths, if that was copied from an address bar. It returns ""
// if they pass the path on unchanged at some host.
func (s *site) strippedFrom(path string) (prefix string) {
	for _, typed := range s.Typed(strings.TrimRight(path, "/*") + "/") { // The prefix may lack its slash, as in /tools and /tools*.
		reading, ok := s.Read(typed)
		switch {
		case !ok:
		case reading.Target == typed.Target:
			return ""
		default:
			prefix, _ = url.PathUnescape(strings.TrimSuffix(typed.Target, reading.Target))
		}
	}
	return prefix
}

// otherGrantWarnings describes how the application's other grants keep a grant from reserving or opening what it names.
func (s *site) otherGrantWarnings(g *fsm.Grant, subject string) (out []string) {
	p := grant.PlaceOf(g).In(s.Names)
	visits := slices.DeleteFunc(s.visits(s.spots(p)), func(at visit) bool { return !p.Contains(&at.Access) })
	if s.Grants() == nil || len(visits) == 0 {
		return nil
	}

	for _, text := range []string{s.reservesNothing(g, p, visits), s.lacksDocument(g, p, visits[0])} {
		if text != "" {
			out = append(out, subject+text)
		}
	}
	return out
}

// openFolder explains that a path which ends in a slash leaves the pages below it to other users. It returns "" if it does not.
func (s *site) openFolder(g *fsm.Grant) string {
	folder := grant.PlaceOf(g).SlashedFolder()
	isDecided := func(other *fsm.Grant) bool { return other.Path == folder+"/*" }
	if folder == "" || slices.ContainsFunc(s.grants, isDecided) {
		return ""
	}

	below := s.visits(pathSpots(folder + "/?*"))
	if !slices.ContainsFunc(below, func(at visit) bool { return at.admitsOthers(g) }) {
		return ""
	}
	return fmt.Sprintf("grant %s leaves the pages below %s open to other users; use the path %s/* to reserve them, "+
		"or %[3]s for this one address", g.Name, g.Path, folder)
}

// outside returns the entries that name a user whom a grant does not.
func (s *site) outside(g *fsm.Grant, entries ...string) []string {
	var grantees []string
	for _, to := range g.To {
		grantees = append(grantees, s.Names.Entry(to))
	}
	return grant.Outside(entries, grantees)
}

// admitsOthers reports whether a request is open to users whom a grant does not name. A grant of either kind may keep them out.
func (at visit) admitsOthers(g *fsm.Grant) bool {
	return !slices.ContainsFunc(at.admitted(), func(entries []string) bool { return len(at.site.outside(g, entries...)) == 0 })
}

// reservesNothing names a wider grant that admits other users to the examples of a grant, and says how to keep them out.
func (s *site) reservesNothing(g *fsm.Grant, p grant.Pattern, visits []visit) string {
	if !slices.ContainsFunc(visits, func(at visit) bool { return at.admitsOthers(g) }) {
		return ""
	}

	for _, wider := range s.grants {
		isSameKind := (wider.Path == "") == (g.Path == "")
		if !isSameKind || !grant.PlaceOf(wider).In(s.Names).Encloses(p) {
			continue
		}

		others := slices.DeleteFunc(slices.Clone(wider.To), func(to string) bool { return len(s.outside(g, s.Names.Entry(to))) == 0 })
		if len(others) == 0 {
			continue
		}

		next := "replace grant " + wider.Name + " with grants that do not cover it"
		if spots := s.spots(p); g.Path == "" && len(spots) == 2 && spots[1].Path != "/*" { // The document has a folder of its own.
			next = "grant the path " + spots[1].Path + " to the same users, or " + next
		}
		return fmt.Sprintf("does not reserve %s, because grant %s admits %s there too; to reserve it, %s",
			g.Document+g.Path, wider.Name, excerpt.List(others, 10, ", "), next)
	}
	return ""
}

// lacksDocument names the users of a path grant who have no grant for the document that the path is in. first is an example of the path.
func (s *site) lacksDocument(g *fsm.Grant, p grant.Pattern, first visit) string {
	if g.Path == "" || len(first.Access.Documents) == 0 {
		return ""
	}

	// If the pattern leaves the document open, any granted one will do.
	visits := []visit{first}
	for _, other := range s.grants {
		if other.Document != "" {
			visits = append(visits, s.visits(s.spots(p)[0].Within(s.spots(grant.PlaceOf(other).In(s.Names))))...)
		}
	}
	refused := slices.DeleteFunc(slices.Clone(g.To), func(to string) bool {
		user, _ := personOf(s.Names.Entry(to))
		return slices.ContainsFunc(visits, func(at visit) bool { return at.decide(s.known(user)).Document == nil })
	})
	if len(refused) == 0 {
		return ""
	}

	document := string(first.Access.Documents[0])
	text := fmt.Sprintf("alone does not open %s to %s, because ", g.Path, excerpt.List(refused, 10, ", "))
	if strings.Contains(document, projection.Filler) {
		return text + "users also need a grant for the document that an address names"
	}
	text += "users also need a grant for the document " + document
	if spots := s.Spots(document); len(spots) == 2 && !slices.Contains(p.Globs(), spots[1].Path) {
		text += "; to open only this part, first grant the path " + spots[1].Path + " to the users of that document, " +
			"and then grant the document to " + excerpt.List(refused, 10, ", ")
	}
	return text
}
