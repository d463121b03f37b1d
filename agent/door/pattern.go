package door

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// Pattern says where a request names its document. The forms are
//
//	/doc/{document}/...    a path segment; segments may be *, and "..." (or nothing) may follow
//	/tree/{document}...    the rest of the path, for documents in folders
//	?app={document}        a query parameter
//	X-Doc: {document}      a header field
type Pattern struct {
	kind     patternKind
	name     string   // name of the query parameter or header
	segments []string // path segments; "*" matches any, and "" is the document
	at       int      // index of the document in segments
	rest     bool     // the document is the last segment and all that follows it
	names    document.Names
}

type patternKind byte

const (
	inPath patternKind = iota + 1
	inQuery
	inHeader
)

const documentMark = "{document}"

// maxDocumentKey bounds a key in memory and in reports; longer ones are hashed.
const maxDocumentKey = 128

// ParsePattern parses a document pattern.
func ParsePattern(s string) (Pattern, error) {
	if strings.Count(s, documentMark) != 1 {
		return Pattern{}, fmt.Errorf("pattern %q: {document} must occur exactly once", s)
	}
	switch {
	case strings.HasPrefix(s, "/"):
		return parsePathPattern(s)
	case strings.HasPrefix(s, "?"):
		name, rest, _ := strings.Cut(s[1:], "=")
		if rest != documentMark || name == "" || strings.ContainsAny(name, "&;{}# \t") {
			return Pattern{}, fmt.Errorf("pattern %q: a query parameter is written ?name={document}", s)
		}
		return Pattern{kind: inQuery, name: name}, nil
	}
	name, rest, ok := strings.Cut(s, ":")
	if !ok || strings.TrimSpace(rest) != documentMark || !isToken(name) {
		return Pattern{}, fmt.Errorf("pattern %q: begin with / for a path, ? for a query parameter, or write Name: {document}", s)
	}
	return Pattern{kind: inHeader, name: http.CanonicalHeaderKey(name)}, nil
}

func parsePathPattern(s string) (Pattern, error) {
	p := Pattern{kind: inPath, at: -1, rest: strings.HasSuffix(s, documentMark+"...")}
	segments := strings.Split(strings.TrimSuffix(strings.TrimSuffix(s[1:], "..."), "/"), "/")
	for i, seg := range segments {
		switch {
		case seg == documentMark:
			p.at = i
			seg = ""
		case seg == "" || strings.ContainsAny(seg, "{}?#") || seg != "*" && strings.Contains(seg, "*"):
			return Pattern{}, fmt.Errorf("pattern %q: segment %q must be plain text, * or {document}", s, seg)
		}
		p.segments = append(p.segments, seg)
	}
	if p.at < 0 {
		return Pattern{}, fmt.Errorf("pattern %q: {document} must be a whole segment", s)
	}
	return p, nil
}

// String returns the pattern in the syntax of ParsePattern.
func (p Pattern) String() string {
	switch p.kind {
	case inQuery:
		return "?" + p.name + "=" + documentMark
	case inHeader:
		return p.name + ": " + documentMark
	}
	var b strings.Builder
	for i, seg := range p.segments {
		b.WriteByte('/')
		if i == p.at {
			seg = documentMark
		}
		b.WriteString(seg)
	}
	if p.rest {
		b.WriteString("...")
	}
	return b.String()
}

// In returns the pattern adapted to how engines compare names. If document names are case-insensitive, so is the rest of the
// pattern.
func (p Pattern) In(names document.Names) Pattern {
	p.names, p.name, p.segments = names, names.Key(p.name), slices.Clone(p.segments)
	for i, s := range p.segments {
		p.segments[i] = names.Key(s)
	}
	return p
}

// appendName appends the decoded document name in its original case, or nothing if the request names no document.
func (p *Pattern) appendName(dst []byte, q *http1.Request) []byte {
	switch p.kind {
	case inQuery:
		return appendParameter(dst, q.Query, p.name, p.names)
	case inHeader:
		for i := range q.Len() {
			if bytes.EqualFold(q.Name(i), []byte(p.name)) && p.name != "Host" { // Host never names a document
				return append(dst, bytes.TrimSpace(q.Value(i))...)
			}
		}
		return dst
	}
	begin := len(dst)
	rest, more := q.Path[1:], true
	for i, want := range p.segments {
		if !more {
			return dst[:begin]
		}
		var segment []byte
		segment, rest, more = p.cut(i, rest)
		at := len(dst)
		dst = appendUnescaped(dst, segment, false)
		switch {
		case i == p.at:
		case want != "*" && string(p.names.Fold(dst, at)[at:]) != want:
			return dst[:begin]
		default:
			dst = dst[:at]
		}
	}
	return dst
}

// cut returns the part of a path that the pattern's i-th segment stands for, and what follows it.
func (p *Pattern) cut(i int, path []byte) (segment, rest []byte, more bool) {
	if p.rest && i == p.at {
		return bytes.TrimRight(path, "/"), nil, false
	}
	return cutSegment(path)
}

// cutSegment is bytes.Cut at a slash. For short segments, a loop is cheaper than that call.
func cutSegment(path []byte) (segment, rest []byte, more bool) {
	for i, c := range path {
		if c == '/' {
			return path[:i], path[i+1:], true
		}
	}
	return path, nil, false
}

// appendParameter appends the first decoded value of a query parameter. It skips malformed pairs. names says how parameter names
// are compared.
func appendParameter(dst, query []byte, name string, names document.Names) []byte {
	for begin, more := len(dst), true; more; dst = dst[:begin] {
		var pair []byte
		pair, query, more = bytes.Cut(query, []byte("&"))
		k, v, _ := bytes.Cut(pair, []byte("="))
		if !wellEscaped(k) || !wellEscaped(v) {
			continue
		}
		if dst = names.Fold(appendUnescaped(dst, k, true), begin); string(dst[begin:]) == name {
			return appendUnescaped(dst[:begin], v, true)
		}
	}
	return dst
}

// readDocument finds the document that the request names.
func (r *request) readDocument() {
	set := &r.set.Session
	for i := range set.Documents {
		begin := len(r.scratch)
		r.scratch = set.Documents[i].appendName(r.scratch, r.Request)
		typed := r.scratchSince(begin)
		if len(typed) == 0 {
			continue
		}
		if set.Names.IgnoreCase {
			begin = len(r.scratch)
			r.scratch = set.Names.Fold(append(r.scratch, typed...), begin)
			if !bytes.Equal(typed, r.scratch[begin:]) {
				r.otherKey = r.documentKey(typed)
			}
		}
		r.document = r.documentKey(r.scratchSince(begin))
		return
	}
}

// boundKey returns key, or overwrites it with its hash if it is longer than maxDocumentKey.
func boundKey(key []byte) []byte {
	if len(key) <= maxDocumentKey {
		return key
	}
	sum := sha256.Sum256(key)
	return hex.AppendEncode(append(key[:0], "sha256-"...), sum[:])
}

func isToken(s string) bool {
	for i := range len(s) {
		c := s[i]
		alnum := '0' <= c && c <= '9' || 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z'
		if !alnum && strings.IndexByte("!#$%&'*+-.^_`|~", c) < 0 {
			return false
		}
	}
	return s != ""
}
