package safeguard

import (
	"slices"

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
			out = append(out, question(l.T("%q is one name, not a list: to give several, repeat the flag, or use one line for each", name))...)
		}
	}
	return out
}

// FirstGrant asks if the named grant closes its application to everyone else. documents returns the keys of all documents.
func (t Trial) FirstGrant(name string, documents func() []string) []api.Caution {
	g := t.After.Grant(name)
	wasClosed := t.Before.Access(t.Before.Application(g.Application)) == fsm.AccessGranted
	if wasClosed || t.After.Access(t.After.Application(g.Application)) != fsm.AccessGranted {
		return nil
	}
	return lockout(t.T("this is the first grant of application %s, %s", g.Application, t.firstGrantEffect(g, documents)))
}

// firstGrantEffect says whom an application's first grant locks out, and names the documents that become inaccessible.
func (t Trial) firstGrantEffect(g *fsm.Grant, documents func() []string) string {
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
	if names := grant.Closed(g.Application, g.Document, documents(), grant.ApplicationsOf(t.After).Named); len(names) > 0 {
		closed = t.T("the documents %s", excerpt.List(names, 10, ", "))
	}
	return t.T("%s. Until you add more grants, no one can open %s. Open connections to the application are closed once", denies, closed)
}
