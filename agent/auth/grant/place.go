package grant

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm"
)

// Place is a pattern of documents or of paths, as it is written in a grant. The zero value stands for the addresses that name no document
// and no granted path.
type Place struct{ Document, Path string }

// PlaceOf returns the pattern of a grant.
func PlaceOf(g *fsm.Grant) Place { return Place{g.Document, g.Path} }

// Everywhere returns the place that contains every request to an application.
func Everywhere() Place { return Place{Document: "*"} }

// Pattern is a Place that is normalized for one application. The zero value only works with Encloses.
type Pattern struct {
	Place
	g *grant
}

// In normalizes p, which must not be the zero value.
func (p Place) In(names Names) Pattern {
	return Pattern{p, &New([]*fsm.Grant{{Document: p.Document, Path: p.Path}}, "", names).all[0]}
}

// Contains reports whether a request is for a path or a document of the pattern.
func (p Pattern) Contains(q *Request) bool {
	isNamed := func(name []byte) bool { return p.g.matchesDocument(trimSlashes(name)) }
	return p.Place == Everywhere() || p.g.matchesPath(withoutSlash(q.Path), false) || slices.ContainsFunc(q.Documents, isNamed)
}

// Encloses reports whether p contains every request that other does, and more.
func (p Pattern) Encloses(other Pattern) bool {
	if p.Place == Everywhere() {
		return other.Place != p.Place
	}
	return p.g != nil && other.g != nil && p.g.includes(other.g) && !other.g.includes(p.g)
}

// Overlaps returns places that are in both p and another pattern of its kind.
func (p Pattern) Overlaps(other Pattern) (out []Place) {
	for _, a := range p.Globs() {
		for _, b := range other.Globs() {
			if both, ok := Overlap(a, b); ok && p.Path != "" {
				out = append(out, Place{Path: both})
			} else if ok {
				out = append(out, Place{Document: both})
			}
		}
	}
	return out
}

// Globs returns the normalized pattern. A pattern such as /reports/* has a second one, for the folder itself.
func (p Pattern) Globs() []string {
	if folder, ok := strings.CutSuffix(p.g.path, "/*"); ok {
		return []string{p.g.path, cmp.Or(folder, "/")}
	}
	return []string{p.g.document + p.g.path}
}

// includes reports whether g matches all documents or paths that other does.
func (g *grant) includes(other *grant) bool {
	if other.path == "" {
		return covers(g.document, other.document) && g.document != ""
	}
	has := func(path string) bool { return covers(g.path, path) || g.folder != "" && covers(g.folder, path) }
	return g.path != "" && has(other.path) && (other.folder == "" || has(other.folder))
}

// Reserves reports whether a request needs a grant for its path.
func (s *Set) Reserves(q *Request) bool { return s.nobody.namesPath(withoutSlash(q.Path)) }

// Overlap returns a pattern with * and ? that matches only texts which both a and b match. It reports false if there is no such text.
func Overlap(a, b string) (string, bool) {
	// Most pairs differ before their first wildcard, and need no search.
	isLiteral := func(c byte) bool { return c != '*' && c != '?' }
	for i := 0; i < min(len(a), len(b)) && isLiteral(a[i]) && isLiteral(b[i]); i++ {
		if a[i] != b[i] {
			return "", false
		}
	}

	failed := map[[2]int]bool{} // Without it, many wildcards would take exponential time.

	var from func(a, b []rune) (string, bool)
	from = func(a, b []rune) (string, bool) {
		at := [2]int{len(a), len(b)}
		if len(a)+len(b) == 0 || failed[at] {
			return "", !failed[at]
		}
		for _, s := range overlapSteps(a, b) {
			if rest, ok := from(a[s.ofA:], b[s.ofB:]); ok {
				return s.text + rest, true
			}
		}
		failed[at] = true
		return "", false
	}
	return from([]rune(a), []rune(b))
}

// overlapStep adds text to an overlap, and consumes some characters of each pattern.
type overlapStep struct {
	text     string
	ofA, ofB int
}

// overlapSteps returns the ways in which the overlap of two patterns can begin.
func overlapSteps(a, b []rune) (steps []overlapStep) {
	x, y := string(a[:min(1, len(a))]), string(b[:min(1, len(b))])

	// A * takes the other pattern's next character, which may be a wildcard too, or else it ends.
	if x == "*" && y != "" {
		steps = append(steps, overlapStep{y, 0, 1})
	}
	if y == "*" && x != "" {
		steps = append(steps, overlapStep{x, 1, 0})
	}

	switch {
	case x == "*":
		return append(steps, overlapStep{"", 1, 0})
	case y == "*":
		return append(steps, overlapStep{"", 0, 1})
	case x == "" || y == "":
		return nil
	case x == y || y == "?":
		return []overlapStep{{x, 1, 1}}
	case x == "?":
		return []overlapStep{{y, 1, 1}}
	}
	return nil
}

// queryStart finds a question mark that probably begins a query: before a *, or between a folder or a file's extension and a name. It
// misses the wildcards in /??/admin/*, /*.xls? and /.?*.
var queryStart = regexp.MustCompile(`[^.](\?\*.*)|(?:/|\.[[:alpha:]]+)(\?[^?/].*)`)

// addressEnd finds a query or a fragment that has no plausible reading as a pattern, unlike those of /202?/month=01/* and /C#/*.
var addressEnd = regexp.MustCompile(`(/|\.[[:alpha:]]+)(\?\w+=|#!?/)`)

// LikelyQuery returns the end of a path that looks like a query without a "=", such as ?Salaries, or "". Unlike the result of BeyondPath,
// it is no reason to refuse a grant, because the wildcard may be meant.
func (p Place) LikelyQuery() string {
	if found := queryStart.FindStringSubmatch(p.Path); found != nil {
		return found[1] + found[2]
	}
	return ""
}

// The names of documents and folders may contain commas and spaces, so those make a list, such as "/hr/*, /pay/*", only before a path's
// slash or after a wildcard. A file such as report.* is no expression, and neither is a name with brackets but without a range.
var (
	listOfPaths      = regexp.MustCompile(`^/.*([; ]/|\*, )|,/`)
	listOfDocuments  = regexp.MustCompile(`^([^/].*)?\*,`)
	expressionSyntax = regexp.MustCompile(`[|{]|[/(]\.[*+]|\.\+|\[\^|\[[^\]]*(a-z|A-Z|0-9)`)
)

// ListAdvice explains why a pattern that is a list or a regular expression protects nothing, and what to do instead. It returns "" for
// other patterns.
func ListAdvice(p Place) (why, next string) {
	switch pattern := p.Document + p.Path; {
	case listOfPaths.MatchString(pattern) || listOfDocuments.MatchString(pattern):
		why = fmt.Sprintf("%q looks like a list, but a grant has one pattern", pattern)
	case strings.Contains(pattern, "/.*"): // As a pattern, it reserves only hidden files, and as an expression everything.
		why = fmt.Sprintf("%q looks like a regular expression, but matches only names that begin with a dot", pattern)
		return why, "write /* for everything in a folder, or /.?* for those names"
	case expressionSyntax.MatchString(pattern):
		why = fmt.Sprintf("%q looks like a regular expression, but only * and ? are wildcards", pattern)
	default:
		return "", ""
	}
	return why, "add one grant for each folder or document; if a name really has such a character, write the wildcard ? instead"
}

// BeyondPath returns the query or the fragment that a pattern has, such as ?title=Salaries, or "". Grants are matched against neither. A
// question mark without a later "=" is taken for the wildcard, and the name of a document may contain "#".
func (p Place) BeyondPath() string {
	if at := strings.IndexByte(p.Path, '#'); at >= 0 {
		return p.Path[at:]
	}
	if _, query, _ := strings.Cut(p.Document+p.Path, "?"); strings.Contains(query, "=") {
		return "?" + query
	}
	return ""
}

// SlashedFolder returns a path without its final slash, or "" if it has none or is the root. Such a path matches one address, although
// other proxies take it for a folder.
func (p Place) SlashedFolder() string {
	if folder := strings.TrimRight(p.Path, `/\`); folder != p.Path {
		return folder
	}
	return ""
}

// KeyIn splits the document of a grant if it is a key, such as apps:sales, where a name belongs. Otherwise application is "".
func KeyIn(v fsm.View, g *fsm.Grant) (application, document string) {
	application, document, isKey := strings.Cut(g.Document, ":")
	mayBeMeant := cmp.Or(g.Application, fsm.DefaultApplication) == fsm.DefaultApplication || application == g.Application
	if !isKey || !mayBeMeant || v.Application(application) == nil {
		return "", ""
	}
	return application, cmp.Or(document, "*")
}
