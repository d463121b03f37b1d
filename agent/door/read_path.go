package door

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// The door's own paths. Paths under peers.PathPrefix are for agents and engines and are never accepted from users.
const (
	ownPath     = "/usher/" // default of Settings.OwnPath
	statusWord  = "status"
	leaveWord   = "leave"
	leftWord    = "left"
	statusAlias = "/QvAjaxZfc/QvsStatus.aspx"
	keysWord    = "keys"
)

// target identifies what serves a request.
type target uint8

const (
	toEngine target = iota
	toStatus
	toLeave
	toLeft
	toKeys
	toServer // an OPTIONS request for the door itself
	toSignIn // a page of package signin
	toWorker // a service worker script, which the door replaces
	toPortal
	toPortalPath // a redirect to the portal
	toMount      // a redirect from / to the application's prefix
	toPrefix     // a redirect that adds a trailing slash
	toHTTPS      // a redirect to HTTPS, or an ACME challenge
	toRoot       // the root of a private CA, or the instructions for it
	toConsole    // the console or the admin API
	toNotFound   // a private path, or an unknown page under the door's own path
)

// targetOf routes a user's request by its path. The door's own paths match in any case and percent-encoding, so engines that
// normalize paths cannot serve them.
func (d *Door) targetOf(r *request) target {
	if r.Path[0] == '*' || r.lastHop { // "OPTIONS *", or OPTIONS with Max-Forwards: 0
		return toServer
	}
	if r.atConsole() {
		return r.consoleTarget()
	}
	if r.mount != "" && string(r.Path) == "/" { // see ApplicationSettings.RedirectRoot
		return toMount
	}
	if r.asksForKeysAtPrefix() {
		return toKeys
	}
	if r.prefix != nil {
		if len(r.Path) == len(r.prefix) {
			return toPrefix
		}
		r.Path = r.Path[len(r.prefix):] // from here on, use the path that engines see
	}
	r.plainPath = isPlain(r.Path)
	// The first test skips the costly isPrivate for most paths. It cannot miss peers.PathPrefix, which never satisfies isPlain.
	if (!r.plainPath || beginsWith(r.Path, d.private)) && d.isPrivate(r.Path) {
		return toNotFound
	}
	if r.mount != "" && r.set.Portal != nil {
		if to := r.portalTargetBelow(r.Path[len(r.mount)-len(r.prefix):]); to != toEngine {
			return to
		}
	}
	if r.prefix != nil {
		return toEngine // the door has no other pages under a prefix
	}
	p := r.Path
	if !r.plainPath && bytes.IndexByte(p, '%') >= 0 {
		begin := len(r.scratch)
		r.scratch = appendUnescaped(r.scratch, p, false)
		p = r.scratchSince(begin)
	}
	if !foldedPrefix(p, r.set.OwnPath) {
		if bytes.EqualFold(p, []byte(statusAlias)) {
			return toStatus
		}
		if r.asksForWorker() {
			return toWorker
		}
		if r.hostPath != "" {
			r.addHostPath()
			return toEngine
		}
		if r.set.Portal != nil {
			return r.portalTarget(p)
		}
		return toEngine
	}
	switch word := p[len(r.set.OwnPath):]; {
	case bytes.EqualFold(word, []byte(statusWord)):
		return toStatus
	case bytes.EqualFold(word, []byte(leaveWord)):
		return toLeave
	case bytes.EqualFold(word, []byte(leftWord)):
		return toLeft
	case bytes.EqualFold(word, []byte(keysWord)):
		return toKeys
	case isRootPage(word):
		return toRoot
	case r.set.Portal != nil && r.readPortalPage(word):
		return toPortal
	}
	r.signIn = r.pagesSignIn()
	if r.signIn != nil {
		if r.signInPage = signin.Route(p[len(r.set.OwnPath):]); r.signInPage != "" {
			return toSignIn
		}
	}
	return toNotFound
}

// isPrivate reports whether an engine might interpret a raw path as being under /.well-known/usher/ or another private prefix. It
// allocates only for ambiguous paths.
func (d *Door) isPrivate(raw []byte) bool { return isPrivate(raw, d.private) }

func isPrivate(raw []byte, private []string) bool {
	if readsOneWay(raw) && (len(private) == 0 || bytes.IndexByte(raw, '%') < 0 && !beginsWith(raw, private)) {
		return false
	}
	if namesSessionCalls(raw) {
		return true
	}
	p, err := url.PathUnescape(string(raw))
	for range 2 { // check each further decoding too, because some engines decode twice
		if err != nil {
			return false
		}
		folded := foldPath(p)
		if below(folded, peers.PathPrefix) || slices.ContainsFunc(private, func(prefix string) bool { return below(folded, prefix) }) {
			return true
		}
		p, err = url.PathUnescape(p)
	}
	return false
}

// namesSessionCalls reports whether any part of a path may lead to the engine calls that read and write the states of all users. An
// engine may strip a base path of its own, tolerate malformed escapes, or route a path without resolving its dot segments.
func namesSessionCalls(p []byte) bool {
	const calls = peers.PathPrefix + "/sessions"
	for range 4 { // check several rounds of decoding, because each proxy behind the door may decode once
		if text := string(p); strings.Contains(foldPath(text), calls) ||
			strings.Contains(foldPath(strings.ReplaceAll(text, "..", ".")), calls) {
			return true
		}
		if bytes.IndexByte(p, '%') < 0 {
			break
		}
		p = unescapeLeniently(p)
	}
	return false
}

// unescapeLeniently decodes the valid escapes in p and keeps all others.
func unescapeLeniently(p []byte) []byte {
	out := make([]byte, 0, len(p))
	for i := 0; i < len(p); i++ {
		c := p[i]
		if c == '%' && wellEscaped(p[i:min(i+3, len(p))]) {
			c, i = unhexPair(p[i+1:]), i+2
		}
		out = append(out, c)
	}
	return out
}

func beginsWith(p []byte, prefixes []string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return foldedPrefix(p, prefix) })
}

// readsOneWay reports whether no engine can interpret p as being under peers.PathPrefix. Such a path has no dot segments, double
// slashes, backslashes or path parameters, and escapes only characters that do not occur in the door's paths.
func readsOneWay(p []byte) bool {
	for i := 1; i < len(p); i++ {
		switch c := p[i]; {
		case c == '\\' || c == ';':
			return false
		case (c == '/' || c == '.') && p[i-1] == '/':
			return false
		case c == '%':
			if e := unhexPair(p[i+1:]); e < 0x80 && e != ' ' && e != '(' && e != ')' && e != '&' && e != ',' {
				return false
			}
		}
	}
	return true
}

func below(p, prefix string) bool {
	rest, ok := strings.CutPrefix(p, prefix)
	return ok && (rest == "" || rest[0] == '/')
}

// foldPath normalizes a path as the most lenient engine would: it ignores case and ;parameters, treats backslashes as slashes, and
// resolves dot segments.
func foldPath(p string) string {
	p = strings.ReplaceAll(p, `\`, "/")
	if strings.Contains(p, ";") {
		segments := strings.Split(p, "/")
		for i, s := range segments {
			segments[i], _, _ = strings.Cut(s, ";")
		}
		p = strings.Join(segments, "/")
	}
	return strings.ToLower(path.Clean("/" + p))
}

// foldedPrefix reports whether p begins with prefix, ignoring case. prefix must be lowercase.
func foldedPrefix(p []byte, prefix string) bool {
	if len(p) < len(prefix) {
		return false
	}
	for i := range len(prefix) {
		c := p[i]
		if 'A' <= c && c <= 'Z' {
			c += 'a' - 'A'
		}
		if c != prefix[i] {
			return false
		}
	}
	return true
}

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
	page     string   // if set, the query parameter names a document only in paths that contain this lowercase text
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

// WithQlikViewData adds the pattern of QlikView's data requests if patterns has that of its links. A link only loads a static page,
// which then gets all data from QvsViewClient.aspx?view=NAME. Earlier presets and manuals gave only the first pattern, and no setting
// reliably identifies QlikView, but that path does. The new pattern comes first, so that adding ?document cannot choose another home.
func WithQlikViewData(patterns []Pattern) []Pattern {
	at := slices.IndexFunc(patterns, func(p Pattern) bool { return p.kind == inQuery && strings.EqualFold(p.name, "document") })
	if at < 0 {
		return patterns
	}
	return append([]Pattern{{kind: inQuery, name: "view", page: "/qvsviewclient", names: patterns[at].names}}, patterns...)
}

// appliesTo reports whether the pattern applies to a decoded path.
func (p *Pattern) appliesTo(path []byte) bool {
	for i := range path {
		if foldedPrefix(path[i:], p.page) {
			return true
		}
	}
	return false
}

// appendName appends the decoded document name in its original case, or nothing if the request names no document.
func (p *Pattern) appendName(dst []byte, q *http1.Request) []byte {
	switch p.kind {
	case inQuery:
		if p.page != "" && !p.appliesTo(appendUnescaped(dst, q.Path, false)[len(dst):]) {
			return dst
		}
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
		name := typed
		if set.Names.IgnoreCase {
			begin = len(r.scratch)
			r.scratch = set.Names.Fold(append(r.scratch, typed...), begin)
			if name = r.scratchSince(begin); !bytes.Equal(typed, name) {
				r.otherKey = r.documentKey(typed)
			}
		}
		r.document = r.documentKey(name)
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

// wellEscaped reports whether two hexadecimal digits follow each "%".
func wellEscaped(b []byte) bool {
	for i := range b {
		if b[i] == '%' && (i+2 >= len(b) || !isHex(b[i+1]) || !isHex(b[i+2])) {
			return false
		}
	}
	return true
}

func isHex(c byte) bool {
	return '0' <= c && c <= '9' || 'a' <= c && c <= 'f' || 'A' <= c && c <= 'F'
}

// appendUnescaped decodes b, whose percent-encoding must be valid, and appends it to dst.
func appendUnescaped(dst, b []byte, query bool) []byte {
	for i := 0; i < len(b); i++ {
		switch c := b[i]; {
		case c == '%':
			dst = append(dst, unhexPair(b[i+1:]))
			i += 2
		case c == '+' && query:
			dst = append(dst, ' ')
		default:
			dst = append(dst, c)
		}
	}
	return dst
}

// appendQueryEscaped is like url.QueryEscape but appends to dst.
func appendQueryEscaped(dst, b []byte) []byte {
	const digits = "0123456789ABCDEF"
	for _, c := range b {
		switch {
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9', c == '-', c == '_', c == '.', c == '~':
			dst = append(dst, c)
		case c == ' ':
			dst = append(dst, '+')
		default:
			dst = append(dst, '%', digits[c>>4], digits[c&15])
		}
	}
	return dst
}

// unhexPair reads two hexadecimal digits, which have been checked.
func unhexPair(p []byte) byte {
	digit := func(c byte) byte {
		if c <= '9' {
			return c - '0'
		}
		return c&^0x20 - 'A' + 10
	}
	return digit(p[0])<<4 | digit(p[1])
}
