package grant

import (
	"bytes"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Request holds what a user wants to access, as UTF-8 normalized with Key.
type Request struct {
	Documents [][]byte // all documents that the request names
	Path      []byte   // decoded
	Aliases   [][]byte // what else a server may take Path for; they can only deny the request
	Rewritten int      // how many of the first aliases are other spellings; the rest are index files and their folders
}

// Answer is the decision on a Request.
type Answer struct {
	By       string // the grant that allows the request; "" if it is denied
	Document []byte // if denied, the document for which the user has no grant
	Path     bool   // denied because of the path
}

// Judge authorizes a request without allocating. It ignores slashes around a document's name and at the end of a path, as most
// engines do.
func (h *Holder) Judge(q *Request) Answer {
	by := ""
	for _, document := range q.Documents {
		if by = h.document(trimSlashes(document)); by == "" {
			return Answer{Document: document}
		}
	}

	if h.set.paths && h.lacksAlias(q) {
		return Answer{Path: true}
	}

	// A pattern such as /*.css must not open /secret.csv?.css, which some servers take for /secret.csv.
	answer := h.judgePath(q, q.Path, by)
	isDenied := func(alias []byte) bool { return h.judgePath(q, alias, by).By == "" }
	if answer.By != "" && slices.ContainsFunc(q.Aliases[:q.Rewritten], isDenied) && !h.set.hasOddName(q.Path) {
		return Answer{Path: true}
	}
	return answer
}

// hasOddName reports whether a grant that covers the path has other spellings itself, such as /C#/* or /Acme Inc./*. It would open nothing
// if those had to be granted too.
func (s *Set) hasOddName(path []byte) bool {
	return slices.ContainsFunc(s.all, func(g grant) bool {
		hasOddEnd := strings.Contains(g.path+"/", "./") || strings.Contains(g.path+"/", " /")
		isOdd := hasOddEnd || strings.ContainsAny(g.path, "#%\u0130\u0131\u017f")
		return isOdd && g.matchesPath(withoutSlash(path), false)
	})
}

// judgePath is Judge for one path. by is the grant for the documents of q.
func (h *Holder) judgePath(q *Request, path []byte, by string) Answer {
	if asked := withoutSlash(path); h.namesPath(asked) {
		// If any grant covers the path, the user needs a grant for that path. If they have one, Answer.By names it, unless a
		// document's grant was found above.
		if path := h.path(asked); path == "" || by == "" {
			return Answer{By: path, Path: path == ""}
		}
	}
	if len(q.Documents) == 0 {
		by = h.any
	}
	return Answer{By: by}
}

// lacksAlias reports whether a grant reserves an alias of the path, and the user has none for it. A grant that covers the path too
// does not tell them apart: if / is public, a grant for /* must not close it because of /index.html.
func (h *Holder) lacksAlias(q *Request) bool {
	for _, alias := range q.Aliases {
		alias = withoutSlash(alias)
		if !h.namesPath(alias) || h.path(alias) != "" {
			continue
		}

		for i := range h.set.all {
			if g := &h.set.all[i]; g.matchesPath(alias, true) && !g.matchesPath(withoutSlash(q.Path), true) {
				return true
			}
		}
	}
	return false
}

func (h *Holder) document(name []byte) string {
	if h.many != nil {
		return h.many.documents.find(name)
	}
	for i := h.next(0); i < len(h.set.all); i = h.next(i + 1) {
		if g := &h.set.all[i]; g.matchesDocument(name) {
			return g.name
		}
	}
	return ""
}

func (h *Holder) path(path []byte) string {
	if h.many != nil {
		return h.many.paths.find(path)
	}
	for i := h.next(0); i < len(h.set.all); i = h.next(i + 1) {
		if g := &h.set.all[i]; g.matchesPath(path, false) {
			return g.name
		}
	}
	return ""
}

// namesPath reports whether any grant covers path. It always ignores case, so that on a case-insensitive engine a restricted path
// cannot be reached with a different spelling.
func (h *Holder) namesPath(path []byte) bool {
	switch {
	case !h.set.paths:
		return false
	case h.many != nil:
		return h.many.named.find(path) != ""
	}
	for i := range h.set.all {
		if h.set.all[i].matchesPath(path, true) {
			return true
		}
	}
	return false
}

// matchesDocument reports whether the grant matches a document. It compares the literal prefix first, because most patterns are a
// plain name, optionally followed by *.
func (g *grant) matchesDocument(name []byte) bool {
	n := g.literal
	if g.document == "" || len(name) < n || string(name[:n]) != g.document[:n] {
		return false
	}
	return g.document[n:] == "*" || matches(g.document[n:], name[n:], false)
}

// matchesPath reports whether the grant matches a path. The pattern /reports/* also matches /reports itself.
func (g *grant) matchesPath(path []byte, anyCase bool) bool {
	// The search rules out most grants, and is much faster than a match that begins with a wildcard.
	if g.path == "" || !anyCase && !bytes.Contains(path, g.needle) {
		return false
	}
	return matches(g.path, path, anyCase) || g.folder != "" && matches(g.folder, path, anyCase)
}

// trimSlashes removes leading and trailing slashes. bytes.Trim would cost more than the matching that follows.
func trimSlashes(name []byte) []byte {
	for len(name) > 0 && name[0] == '/' {
		name = name[1:]
	}
	for len(name) > 0 && name[len(name)-1] == '/' {
		name = name[:len(name)-1]
	}
	return name
}

// withoutSlash removes a trailing slash from any path but "/".
func withoutSlash[T string | []byte](path T) T {
	if n := len(path); n > 1 && path[n-1] == '/' {
		return path[:n-1]
	}
	return path
}

// matches is an allocation-free version of glob.Matches for UTF-8 bytes. * matches any number of characters, and ? matches one.
func matches(pattern string, name []byte, anyCase bool) bool {
	i, j, star, taken := 0, 0, -1, 0 // star is the position of the last *, and taken the end of its match in name.
	for j < len(name) {
		if i < len(pattern) && pattern[i] == '*' {
			if i == len(pattern)-1 {
				return true
			}
			star, taken = i, j
			i++
			continue
		}
		switch p, n := matchOne(pattern[i:], name[j:], anyCase); {
		case n > 0:
			i, j = i+p, j+n
		case star >= 0:
			taken = next(name, taken)
			i, j = star+1, taken
		default:
			return false
		}
	}
	for i < len(pattern) && pattern[i] == '*' {
		i++
	}
	return i == len(pattern)
}

// matchOne matches the start of pattern against the start of name. It returns the bytes consumed from each, or zeros on a mismatch.
func matchOne(pattern string, name []byte, anyCase bool) (ofPattern, ofName int) {
	switch {
	case pattern == "":
		return 0, 0
	case pattern[0] == '?':
		return 1, next(name, 0)
	case !anyCase && pattern[0] == name[0]:
		return 1, 1
	case !anyCase:
		return 0, 0
	}
	p, ofPattern := utf8.DecodeRuneInString(pattern)
	n, ofName := utf8.DecodeRune(name)
	if unicode.ToLower(p) != unicode.ToLower(n) {
		return 0, 0
	}
	return ofPattern, ofName
}

// next returns the offset of the character that follows the one at i.
func next(b []byte, i int) int {
	for i++; i < len(b) && !utf8.RuneStart(b[i]); i++ {
	}
	return i
}

// many indexes grants for checking thousands of names. Only patterns whose literal prefix matches a name are tried.
type many struct {
	documents, paths index // patterns of the holder's own grants
	named            index // path patterns of all grants, case-insensitive
}

// ForMany returns a copy of h that is indexed for authorizing thousands of documents. Building it costs as much as authorizing a
// few.
func (h *Holder) ForMany() *Holder {
	out := *h
	out.many = &many{named: index{anyCase: true}}
	for i := h.next(0); i < len(h.set.all); i = h.next(i + 1) {
		g := &h.set.all[i]
		out.many.documents.add(g.document, g)
		out.many.paths.addPath(g)
	}
	for i := range h.set.all {
		out.many.named.addPath(&h.set.all[i])
	}
	return &out
}

// index holds patterns by their literal prefix, which ends at the first * or ?.
type index struct {
	anyCase bool
	lengths []int // distinct prefix lengths
	begins  map[string][]indexed
}

type indexed struct {
	pattern string
	grant   string // the grant's name
}

func (x *index) addPath(g *grant) {
	x.add(g.path, g)
	x.add(g.folder, g)
}

// add adds a pattern of grant g. It ignores an empty pattern.
func (x *index) add(pattern string, g *grant) {
	if pattern == "" {
		return
	}
	begin := pattern
	if i := strings.IndexAny(begin, "*?"); i >= 0 {
		begin = begin[:i]
	}
	if x.anyCase {
		begin = strings.ToLower(begin)
	}
	if x.begins == nil {
		x.begins = map[string][]indexed{}
	}
	if !slices.Contains(x.lengths, len(begin)) {
		x.lengths = append(x.lengths, len(begin))
	}
	x.begins[begin] = append(x.begins[begin], indexed{pattern, g.name})
}

// find returns the name of a grant that matches name, or "" if there is none.
func (x *index) find(name []byte) string {
	folded := name
	if x.anyCase && len(x.lengths) > 0 {
		folded = bytes.ToLower(name)
	}
	for _, n := range x.lengths {
		if n > len(folded) {
			continue
		}
		for _, i := range x.begins[string(folded[:n])] {
			if matches(i.pattern, name, x.anyCase) {
				return i.grant
			}
		}
	}
	return ""
}
