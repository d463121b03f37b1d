package grant

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Engines returns the sorted, distinct names of the engines on all nodes.
func Engines(v fsm.View) []string {
	var out []string
	for _, n := range v.Nodes() {
		out = append(out, n.Engines...)
	}
	for _, e := range v.SharedEngines() {
		if slices.ContainsFunc(v.Nodes(), e.Application.Selects) {
			out = append(out, e.Name)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// served returns the names of the applications that have an engine.
func served(v fsm.View) map[string]bool {
	out, owners := map[string]bool{}, v.Owners()
	for _, engine := range Engines(v) {
		out[fsm.ApplicationName(fsm.OwnerOf(owners, engine))] = true
	}
	return out
}

// NobodyGranted explains why the grants of application a admit no user. A nil a means the default application. It returns "" if the
// grants admit some user or do not apply.
func NobodyGranted(v fsm.View, a *fsm.Application) string {
	if v.Access(a) != fsm.AccessGranted {
		return ""
	}
	switch p := policyOf(v, a); {
	case len(p.grants) == 0:
		return fmt.Sprintf("no user can access application %s: its %s is %s, but it has no grant", p.name, settingAccess, fsm.AccessGranted)
	case !slices.ContainsFunc(p.grants, func(g *fsm.Grant) bool { return len(g.To) > 0 }):
		return fmt.Sprintf("no user can access application %s: its grants name nobody", p.name)
	case fsm.UserSource.In(p.View) == fsm.SourceNone &&
		!slices.ContainsFunc(p.grants, func(g *fsm.Grant) bool { return slices.Contains(g.To, fsm.ToAnyone) }):
		return fmt.Sprintf("no user can access application %s: its grants name users, but its %s is none", p.name, settingSource)
	}
	return ""
}

// PublicOnly explains that the grants of application a open only some public paths. It returns "" if they open more, or do not apply.
func PublicOnly(v fsm.View, a *fsm.Application) string {
	if v.Access(a) != fsm.AccessGranted {
		return ""
	}
	if p := policyOf(v, a); len(p.grants) > 0 && p.onlyPublicPaths() {
		return fmt.Sprintf("application %s refuses every user except at its public paths, because it has no other grant", p.name)
	}
	return ""
}

// Lockout is an application whose configuration refuses every user.
type Lockout struct {
	Application *fsm.Application // nil for the default one
	NoEngine    bool             // if false, the cause is that its grants admit no user
	Text        string
}

// Lockouts lists the applications that refuse every user. It omits those in maintenance, those whose last app has been removed,
// and the default one if it has no engines.
func Lockouts(v fsm.View) []Lockout {
	var out []Lockout
	has := served(v)
	if has[fsm.DefaultApplication] && !hasNoAppLeft(v, nil) {
		if why := NobodyGranted(v, nil); why != "" {
			out = append(out, Lockout{Text: why})
		}
	}
	for _, a := range v.Applications() {
		switch why := NobodyGranted(v, a); {
		case a.Maintenance != "":
		case !has[a.Name] && len(a.EngineURLs) > 0:
			out = append(out, Lockout{a, true, fmt.Sprintf("application %s has no engine: no node runs its engine URLs", a.Name)})
		case !has[a.Name]:
			out = append(out, Lockout{
				a, true,
				fmt.Sprintf("application %s has no engine: %s matches none that is available to it", a.Name, strings.Join(a.Engines, ", ")),
			})
		case why != "" && !hasNoAppLeft(v, a):
			out = append(out, Lockout{a, false, why})
		}
	}
	return out
}

// hasNoAppLeft reports whether an application serves apps, and there is none. Their grants have gone with them, which keeps nobody out.
func hasNoAppLeft(v fsm.View, a *fsm.Application) bool {
	l := v.Library(api.AppsLibrary)
	return l != nil && l.Files == 0 && v.For(a).ApplicationKind() == fsm.ServesApps
}

// Refusal explains why the configuration refuses every user of some application. It returns "" if it does not.
func Refusal(v fsm.View) (why string, causes peer.Causes) {
	if why := AllClosed(v); why != "" {
		return why, peer.Causes{peer.CauseClosed}
	}

	var texts []string
	for _, l := range Lockouts(v) {
		texts = append(texts, l.Text)
		causes = append(causes, peer.CauseLockout+fsm.ApplicationName(l.Application))
	}
	return strings.Join(texts, "; "), causes
}

// AllClosed returns what Refusal says if all engines are closed, and otherwise "".
func AllClosed(v fsm.View) string {
	has := served(v)
	hasOnlyClosed := len(has) == 1 && has[fsm.ClosedEngines]
	if hasOnlyClosed && len(slices.DeleteFunc(Engines(v), v.BeforeFirstApp)) > 0 {
		return "all engines are closed by " + fsm.SettingClosed
	}
	return ""
}

// NeverMatches explains why the prefixes or the document patterns of its application let no request match a grant. It returns "" if they
// let one.
func NeverMatches(v fsm.View, g *fsm.Grant) string {
	a := v.Application(g.Application)
	if g.Path != "" {
		prefixes := v.Prefixes(a)
		if slices.ContainsFunc(prefixes, func(prefix string) bool { return canBeginWith(g.Path+"/", prefix+"/") }) {
			return ""
		}
		return fmt.Sprintf("grant %s can never match: the paths of application %s begin with %s/; use the path %[3]s%s",
			g.Name, g.Application, prefixes[0], g.Path)
	}
	patterns := v.DocumentPatterns(a)
	takesFolders := func(pattern string) bool { return pattern[0] != '/' || strings.HasSuffix(pattern, "}...") }
	switch {
	case g.Document == "*": // This grant covers the whole application, so it always matches.
	case len(patterns) == 0:
		return fmt.Sprintf("grant %s can never match, and admits its users to all of application %s, whose %s is empty",
			g.Name, g.Application, settingPatterns)
	case strings.Contains(strings.Trim(g.Document, "/"), "/") && !slices.ContainsFunc(patterns, takesFolders):
		return fmt.Sprintf("grant %s can never match: %s of application %s uses a single path segment as the document name; end a "+
			"pattern with {document}... to include folders", g.Name, settingPatterns, g.Application)
	}
	return ""
}

// QueryAdvice explains why a pattern with a query or a fragment matches no request, and what to grant instead. It returns "" for others.
func QueryAdvice(p Place) (why, next string) {
	beyond := p.BeyondPath()
	rest := strings.TrimSuffix(p.Document+p.Path, beyond)
	switch {
	case beyond == "":
		return "", ""
	case beyond[0] == '#':
		return "browsers do not send the fragment " + beyond,
			"grant the paths from which the page loads its data; for a # in a name, write the wildcard ?"
	}

	why = "grants are not matched against the query " + beyond
	if p.Path == "" {
		return why, "use the document " + rest
	}
	first, _, _ := strings.Cut(beyond, "&")
	parameter, value, _ := strings.Cut(first, "=")
	return why, fmt.Sprintf("use the path %s for all its pages, or add %s={document} to %s and grant the document %s; one page cannot "+
		"be reserved under a grant for the whole application, so also replace any such grant with grants for the other documents",
		rest, parameter, settingPatterns, value)
}

// Closed returns the documents that would become inaccessible if an application's first grant had the given pattern, namely all
// that it does not match. keys lists the keys of all documents, and applications the names of all applications except the default
// one.
func Closed(application, pattern string, keys, applications []string) []string {
	var out []string
	for _, key := range keys {
		of, name := Applications{Named: applications}.Split(key, fsm.DefaultApplication)
		if of == application && !matches(pattern, []byte(name), false) {
			out = append(out, name)
		}
	}
	return out
}
