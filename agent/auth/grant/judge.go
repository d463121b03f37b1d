package grant

import (
	"unicode"
	"unicode/utf8"
)

// Request is what somebody asks for: UTF-8, in the form of Key.
type Request struct {
	Documents [][]byte // all that it names
	Path      []byte   // decoded
}

// Answer says who was right.
type Answer struct {
	By       string // the grant that admits the request; "": it is refused
	Document []byte // if refused: the document that was not granted
	Path     bool   // or it was the path
}

// Judge decides on a request. It allocates nothing. Slashes around a document's name and at the end of a path do not count: most
// engines pass over them.
func (h *Holder) Judge(q *Request) Answer {
	by := ""
	for _, document := range q.Documents {
		if by = h.document(trimSlashes(document)); by == "" {
			return Answer{Document: document}
		}
	}
	if asked := withoutSlash(q.Path); h.namesPath(asked) {
		if path := h.path(asked); path == "" || by == "" {
			return Answer{By: path, Path: path == ""}
		}
	}
	if len(q.Documents) == 0 {
		by = h.any
	}
	return Answer{By: by}
}

func (h *Holder) document(name []byte) string {
	if h.many != nil {
		return h.many.documents.find(name)
	}
	for i := h.next(0); i < len(h.set.all); i = h.next(i + 1) {
		if g := &h.set.all[i]; g.fitsDocument(name) {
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
		if g := &h.set.all[i]; g.fitsPath(path, false) {
			return g.name
		}
	}
	return ""
}

// namesPath reports whether a grant is of that path. Here the case of letters never counts: engines that ignore it must not open
// under another spelling what is granted to few.
func (h *Holder) namesPath(path []byte) bool {
	switch {
	case !h.set.paths:
		return false
	case h.many != nil:
		return h.many.named.find(path) != ""
	}
	for i := range h.set.all {
		if h.set.all[i].fitsPath(path, true) {
			return true
		}
	}
	return false
}

// fitsDocument compares the beginning at once: most patterns are a name, or one with * behind it.
func (g *grant) fitsDocument(name []byte) bool {
	n := g.literal
	if g.document == "" || len(name) < n || string(name[:n]) != g.document[:n] {
		return false
	}
	return g.document[n:] == "*" || fits(g.document[n:], name[n:], false)
}

// fitsPath takes /reports for /reports/*, too: it is where that folder begins.
func (g *grant) fitsPath(path []byte, anyCase bool) bool {
	return g.path != "" && fits(g.path, path, anyCase) || g.folder != "" && fits(g.folder, path, anyCase)
}

// trimSlashes is bytes.Trim, which costs more than what comes after it.
func trimSlashes(name []byte) []byte {
	for len(name) > 0 && name[0] == '/' {
		name = name[1:]
	}
	for len(name) > 0 && name[len(name)-1] == '/' {
		name = name[:len(name)-1]
	}
	return name
}

// withoutSlash is a path without the slash at its end.
func withoutSlash[T string | []byte](path T) T {
	if n := len(path); n > 1 && path[n-1] == '/' {
		return path[:n-1]
	}
	return path
}

// fits is rules.Matches for UTF-8 in bytes, without an allocation: * stands for any characters, and ? for one.
func fits(pattern string, name []byte, anyCase bool) bool {
	i, j, star, taken := 0, 0, -1, 0 // where the last * stands, and how far it reached
	for j < len(name) {
		if i < len(pattern) && pattern[i] == '*' {
			if i == len(pattern)-1 {
				return true
			}
			star, taken = i, j
			i++
			continue
		}
		switch p, n := fitsOne(pattern[i:], name[j:], anyCase); {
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

// fitsOne compares what both begin with, and returns how many bytes of each that takes; 0 when it differs.
func fitsOne(pattern string, name []byte, anyCase bool) (ofPattern, ofName int) {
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

// next is where the character behind that at i begins.
func next(b []byte, i int) int {
	for i++; i < len(b) && !utf8.RuneStart(b[i]); i++ {
	}
	return i
}
