package safeguard

import (
	"cmp"
	"fmt"
	"slices"
	"sync"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm"
)

// Lists asks about the names that were probably meant as several. Stored names are accepted, so that they block no other change.
func Lists(l locale.Locale, names, stored []string) (out []api.Caution) {
	for _, name := range names {
		if grant.LooksLikeList(name) && !slices.Contains(stored, name) {
			out = append(out, question(l.T("%q is one name, not a list: to give several, enter each separately, without commas", name))...)
		}
	}
	return out
}

// isMoved reports whether a grant is new, or has another pattern or application than before. The rules for patterns accept all other
// grants, so that the users of a stored one can always be changed.
func (t Trial) isMoved(g *fsm.Grant) bool {
	old := t.Before.Grant(g.Name)
	isKept := old != nil && old.Application == cmp.Or(g.Application, fsm.DefaultApplication) && grant.PlaceOf(old) == grant.PlaceOf(g)
	return !isKept && !t.IsRestore
}

// uselessGrant refuses a grant that would not protect what it seems to.
func (t Trial) uselessGrant() *Refusal {
	known := sync.OnceValue(func() grant.Applications { return grant.ApplicationsOf(t.After) })
	for _, put := range commandsOf[*fsm.PutGrant](t) {
		if !t.isMoved(&put.Grant) {
			continue
		}
		if why, next := t.faultOf(&put.Grant, known); why != "" {
			return &Refusal{Section: "grants", Name: put.Grant.Name, Text: why, Next: next}
		}
	}
	return nil
}

// faultOf says what is wrong with a grant as its command has it, and how to correct that. It returns "" if nothing is.
func (t Trial) faultOf(g *fsm.Grant, known func() grant.Applications) (why, next string) {
	place := grant.PlaceOf(g)
	if why, next := grant.ListAdvice(place); why != "" {
		return why + ", so it may protect nothing", next
	}

	// These patterns may be meant literally, so a caller who has not opted in to questions only gets the grant's warning.
	if why, next := grant.QueryAdvice(place); why != "" && t.TakesQuestions {
		return "the grant would match no request, because " + why, next
	}
	if named, document := grant.KeyIn(t.After, g); named != "" && t.TakesQuestions {
		return "the grant would protect nothing, because its document begins with the name of an application",
			fmt.Sprintf("use the application %s and the document %s", named, document)
	}

	if folder := place.SlashedFolder(); folder != "" {
		return fmt.Sprintf("the path %s ends in a slash, so it is unclear whether the pages below it are meant", g.Path),
			fmt.Sprintf("write %s/* for the folder and everything in it, or %[1]s for this one address", folder)
	}

	// A file that names the default application may come before the machines that have its engines.
	isInDefault := g.Application == "" || g.Application == fsm.DefaultApplication && !t.IsFile
	if isInDefault && known().DefaultUnused {
		return "the grant would protect nothing, because application default has no engine",
			"name its application, which is one of: " + excerpt.List(known().Named, 10, ", ")
	}
	return "", ""
}

// firstGrants asks about each application that the change closes to everyone whom its first grants do not name.
func (t Trial) firstGrants() (out []api.Caution) {
	for _, old := range t.Before.ApplicationsAndDefault() {
		name := fsm.ApplicationName(old)
		if t.Before.Access(old) == fsm.AccessGranted || t.After.Access(t.After.Application(name)) != fsm.AccessGranted {
			continue
		}

		switch grants := t.After.GrantsOf(name); {
		case len(grants) == 0 || len(t.Before.GrantsOf(name)) > 0: // The caller has set sign_in.access.
		case len(grants) == 1:
			out = append(out, lockout(t.T("this is the first grant of application %s, %s", name, t.firstGrantEffect(grants[0])))...)
		default:
			text := t.T("these are the first grants of application %s, so it denies all access that they do not give", name)
			out = append(out, lockout(text)...)
		}
	}
	return out
}

// firstGrantEffect says whom an application's first grant locks out, and names the documents that become inaccessible.
func (t Trial) firstGrantEffect(g *fsm.Grant) string {
	denies := t.T("so it denies access to everyone except %s", grant.Who(g.To))
	isPublic := slices.Contains(g.To, fsm.ToAnyone)
	opensOnlyPath := g.Path != "" && g.Reach == fsm.ReachPath
	source := fsm.UserSource.In(t.After.For(t.After.Application(g.Application)))

	switch {
	case source == fsm.SourceNone && !isPublic:
		return t.T("which has no sign-in (user.source is none), so it locks everyone out until you run usher provider use")
	case isPublic && g.Path != "" && !grant.OpensOtherPaths(api.GrantSpec{Path: g.Path, To: g.To, Reach: g.Reach}):
		return t.T("so it refuses every user at all addresses except %s, until you add a grant for the users", g.Path)
	case opensOnlyPath:
		return t.T("%s, who can open %s. Until you add more grants, everything else is closed", denies, g.Path)
	case isPublic && g.Document == "*":
		return t.T("so it admits anyone, even without a sign-in")
	case g.Document == "*":
		return denies
	case isPublic && g.Document != "":
		denies = t.T("so it opens the document, and every address that names no document, to anyone")
	default:
		denies = t.T("%s, who can also open every address that names no document", denies)
	}

	closed := t.T("other documents")
	if names := grant.Closed(g.Application, g.Document, t.Documents(), grant.ApplicationsOf(t.After).Named); len(names) > 0 {
		closed = t.T("the documents %s", excerpt.List(names, 10, ", "))
	}
	return t.T("%s. Until you add more grants, no one can open %s. Open connections to the application are closed once", denies, closed)
}
