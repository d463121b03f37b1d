package door

import (
	"bytes"
	"net/http"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/signin"
)

// If an application has grants, the entry door authorizes every request, on both the fast and the slow path. The owner trusts that
// decision; see readAgent.

const codeNotGranted = "not_granted"

// authorize checks the request against the application's grants and records any denial in r. It returns the grants' answer. rules
// may be nil.
func (r *request) authorize(rules balancer.Rules) grant.Answer {
	if !r.readAccess() && !r.readLoosely(rules, r.readAccessAgain) {
		r.refused = page.AmbiguousURL
		return grant.Answer{}
	}
	known := len(r.user) > 0
	switch {
	case r.grants != nil: // already set from the sign-in cookie
	case known:
		r.grants = r.conn.holder(r.set.Grants, r.user)
	case r.refused != nil: // the request is refused or still awaits authentication, so there is no user to check yet
		return grant.Answer{}
	default:
		r.grants = r.set.Grants.Nobody()
	}
	a := r.grants.Judge(&r.access)
	if a.Document != nil && len(r.access.Documents) > 1 {
		r.document = r.documentKey(a.Document) // report the document that was denied
	}
	switch {
	case a.By != "": // a grant allows the request
	case !known && r.set.SignIn != nil: // the user may get access by signing in
		r.refused = page.SignInRequired
	case !known && r.set.User.readsToken(): // 401 makes the client fetch a token (RFC 6750 3)
		r.refused = r.notGranted(a)
		r.refused.Status = http.StatusUnauthorized
	case r.refused != nil: // A recheck with the provider is due and may return new groups, so postpone the denial until after it.
		r.denied = r.notGranted(a)
	default:
		r.refused = r.notGranted(a)
	}
	return a
}

// mayReadNotFoundPage reports whether the engine is a library, and may send its page for missing files to this user.
func (r *request) mayReadNotFoundPage() bool {
	a := &r.set.Application
	if a.NotFoundPath == "" {
		return false
	}
	return r.set.Grants == nil || r.grants != nil && r.grants.Judge(&a.notFound).By != ""
}

// holder returns the grants of a user identified by a header or token. Such users have no groups. The connection caches the last
// result.
func (c *clientConn) holder(set *grant.Set, user []byte) *grant.Holder {
	c = c.cacheOwner()
	c.mu.Lock()
	defer c.mu.Unlock()
	if h := c.granted; h == nil || h.Of() != set || h.User() != string(user) {
		c.granted = set.Holder(string(user), nil)
	}
	return c.granted
}

// notGranted returns an error page that names the user, the denied resource and what to do next.
func (r *request) notGranted(a grant.Answer) *page.Problem {
	a.Document = bytes.Clone(a.Document) // it points into the request's buffers
	user, application := string(r.user), r.set.Application.Name
	title := func(l locale.Locale) string {
		what, next := deniedResource(l, a, application), "\n"+l.T("Contact your administrator to request access.")
		if user == "" {
			return l.T("You are not signed in and do not have access to %s.", what) + next
		}
		return l.T("You are signed in as %s and do not have access to %s.", user, what) + next
	}
	var english locale.Locale
	var links []page.Link
	if r.set.Portal != nil {
		links = append(links, page.Link{Text: "See what you can open", To: r.portalPath() + "?all=1", Window: "_top"})
	}
	if r.set.SignIn != nil {
		links = append(links, page.Link{Text: "Sign out and use another account", To: r.set.OwnPath + signin.SignOutPath})
	}
	return &page.Problem{
		Status: http.StatusForbidden, Code: codeNotGranted, Heading: "Access denied", Links: links, Title: title(english), TitleIn: title,
		Reason: "No grant gives the user access to " + deniedResource(english, a, "") + ".",
	}
}

// deniedResource describes what a user may not open. It names the application unless that is "".
func deniedResource(l locale.Locale, a grant.Answer, application string) string {
	var what string
	switch {
	case a.Document != nil:
		what = l.T("the document “%.128s”", a.Document)
	case a.Path:
		what = l.T("this address")
	case application != "":
		return l.T("the application “%s”", application)
	default:
		return l.T("this application")
	}
	if application == "" {
		return what
	}
	return l.T("%s in “%s”", what, application)
}

// asksForIcon reports whether the request is for an icon that browsers fetch on their own. The pattern /{document} makes it a
// document, but the user did not ask for it, so its denial is not recorded.
func (r *request) asksForIcon() bool {
	return r.isPlainGET() && len(r.Query) == 0 &&
		slices.Contains([]string{"/favicon.ico", "/apple-touch-icon.png", "/apple-touch-icon-precomposed.png"}, string(r.Path))
}

// logDenied logs which user was denied access to what.
func (x *exchange) logDenied() {
	e := x.d.log.Info().Str(fieldLogUser, x.user).Bytes(fieldLogClient, x.req.client.addr.Text).Str("path", unescapedPath(x.req.Path))
	if len(x.req.access.Documents) > 0 {
		names := make([]string, len(x.req.access.Documents))
		for i, name := range x.req.access.Documents {
			names[i] = string(name)
		}
		e = e.Strs("documents", names)
	}
	e.Msg("no grant allows this request: run usher route explain to see what is missing")
}

// renamesPath reports whether some frameworks use this header instead of the path in the request line.
func renamesPath(name []byte) bool {
	return sameName(name, "x-original-url") || sameName(name, "x-rewrite-url")
}

// Authorization by grants parses a request more strictly than routing does. It considers everything that might name a document, and
// it refuses requests that different engines could interpret differently.

// readAccess stores the requested path and documents in r.access. It returns false if the request is ambiguous.
func (r *request) readAccess() bool {
	plain, path := r.plainPath, r.Path
	if !plain {
		if bytes.IndexByte(path, '%') >= 0 {
			begin := len(r.scratch)
			r.scratch = appendUnescaped(r.scratch, path, false)
			path = r.scratchSince(begin)
		}
		if hasEncodedSlash(r.Path) && !r.loose || !r.isUnambiguous(path) {
			return false
		}
	}
	// Most engines treat a backslash as a slash, but not all, so a path with a backslash is checked in both readings.
	slashed, twoWays := path, !plain && bytes.IndexByte(path, '\\') >= 0
	if twoWays {
		slashed = bytes.ReplaceAll(path, []byte(`\`), []byte("/"))
	}
	for i := range r.set.Session.Documents {
		p, ok := &r.set.Session.Documents[i], true
		switch p.kind {
		case inPath:
			if name := p.nameIn(slashed); twoWays {
				ok = r.addDocument(name) && r.addDocument(p.nameIn(path))
			} else if len(name) > 0 { // name needs no check for ambiguity, because the whole path was checked above
				r.access.Documents = append(r.access.Documents, r.grantKey(name, plain))
			}
		case inQuery:
			ok = !p.appliesTo(slashed) || r.addQueryDocuments(p.name)
		case inHeader:
			for f := 0; ok && f < r.Len(); f++ {
				ok = p.name == "Host" || !sameField(r.Name(f), p.name) || r.addDocument(bytes.TrimSpace(r.Value(f)))
			}
		}
		if !ok {
			return false
		}
	}
	r.access.Path = r.grantKey(slashed, plain)

	// A grant for the index file must protect it under both of its addresses.
	if r.set.Application.IndexFile != "" && r.set.Grants != nil && bytes.HasSuffix(r.access.Path, []byte("/")) {
		index := grant.Request{Path: slices.Concat(r.access.Path, []byte(r.set.Application.IndexFile))}
		if r.set.Grants.Reserves(&index) {
			r.access.Path = index.Path
		}
	}

	// A loose reading is only accepted where no grant is for a part of the application.
	meanings, isComplete := r.meaningsOf(r.access.Path, plain)
	r.access.Aliases, r.access.Rewritten = meanings[1:], r.rewritings
	return isComplete || r.loose
}

// readAccessAgain is readAccess for a request that has already been read.
func (r *request) readAccessAgain() bool {
	r.access.Documents = r.access.Documents[:0]
	return r.readAccess()
}

// readLoosely repeats a read that has found the request ambiguous, and now accepts spellings such as //, ; and %2F. It returns false if
// the spelling could change a decision: that of a grant or a rule, or the choice of the application or the document by the host.
func (r *request) readLoosely(rules balancer.Rules, read func() bool) bool {
	if !r.set.Grants.IsUniform() || r.hostPath != "" || r.hostHasPaths() {
		return false
	}
	if rules != nil && rules.GuardAccess(r.set.Application.Name) {
		return false
	}

	r.loose = true
	r.ambiguous = read()
	r.loose = false
	return r.ambiguous
}

// mayLeaveFolder reports whether any engine might find a dot segment in a decoded path or name, as in ..; or %2e%2e. Control characters
// and invalid UTF-8 can hide one.
func mayLeaveFolder(b []byte) bool {
	for range 2 { // Some engines decode again.
		b = unescapeLeniently(b)
	}
	if hasEncoded(b) || !utf8.Valid(b) || bytes.ContainsFunc(b, unicode.IsControl) {
		return true
	}

	for segment := range bytes.FieldsFuncSeq(b, func(c rune) bool { return c == '/' || c == '\\' }) {
		name, _, _ := bytes.Cut(segment, []byte(";"))
		if bytes.IndexByte(name, '.') >= 0 && len(bytes.Trim(name, ". ")) == 0 { // Windows drops trailing dots and spaces.
			return true
		}
	}
	return false
}

// addDocument adds a decoded document name, unless it is empty, to the requested documents. It returns false if the name is ambiguous.
func (r *request) addDocument(name []byte) bool {
	if len(name) == 0 {
		return true
	}
	if !r.isUnambiguous(name) {
		return false
	}
	r.access.Documents = append(r.access.Documents, r.grantKey(name, false))
	return true
}

// grantKey normalizes a name as grant.Key does. plain means that the name satisfies isPlain.
func (r *request) grantKey(name []byte, plain bool) []byte {
	switch {
	case plain && !r.set.Session.Names.IgnoreCase:
		return name
	case !plain && !norm.NFC.IsNormal(name):
		name = norm.NFC.Bytes(name)
	}
	begin := len(r.scratch)
	r.scratch = r.set.Session.Names.Fold(append(r.scratch, name...), begin)
	key := r.scratchSince(begin)
	for i, c := range key {
		if c == '\\' {
			key[i] = '/'
		}
	}
	return key
}

// isPlain reports whether every engine takes a raw path literally. That is true of most paths: they have only letters, digits and a
// few punctuation marks, and no adjacent dots or slashes.
func isPlain(path []byte) bool {
	last := letterByte
	for _, c := range path {
		kind := pathBytes[c]
		if kind == otherByte || kind == markByte && last == markByte {
			return false
		}
		last = kind
	}
	return len(path) > 0 && path[len(path)-1] != '.'
}

type pathByte uint8

const (
	otherByte  pathByte = iota // may have a special meaning
	letterByte                 // a letter, a digit, or punctuation without a special meaning
	markByte                   // dot or slash
)

var pathBytes = func() (kinds [256]pathByte) {
	for c := range len(kinds) {
		switch {
		case c == '.', c == '/':
			kinds[c] = markByte
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9', c == '-', c == '_', c == '~':
			kinds[c] = letterByte
		}
	}
	return kinds
}()

// hasEncodedSlash reports whether a raw path contains an encoded slash, which only some engines treat as part of a name.
func hasEncodedSlash(raw []byte) bool {
	for i := range raw {
		if raw[i] == '%' {
			if c := unhexPair(raw[i+1:]); c == '/' || c == '\\' {
				return true
			}
		}
	}
	return false
}

// isUnambiguous reports whether all engines interpret a decoded path or name the same way. It must have no dot segments, double
// slashes, semicolon parameters, control characters, or escapes that could be decoded again. If names are case-insensitive, the
// engines run on Windows, which also drops trailing dots and spaces from names.
func (r *request) isUnambiguous(b []byte) bool {
	if r.loose {
		return !mayLeaveFolder(b)
	}

	begin := 0 // start of the current segment
	for i := 0; i <= len(b); i++ {
		if i == len(b) || b[i] == '/' || b[i] == '\\' {
			segment := b[begin:i]
			if len(segment) == 0 && 0 < i && i < len(b) || string(segment) == "." || string(segment) == ".." {
				return false
			}
			if n := len(segment); n > 0 && r.set.Session.Names.IgnoreCase && (segment[n-1] == '.' || segment[n-1] == ' ') {
				return false
			}
			begin = i + 1
			continue
		}
		switch c := b[i]; {
		case c < ' ', c == 0x7f, c == ';', c == 0xc2 && i+1 < len(b) && b[i+1] < 0xa0, // U+0080 to U+009F
			c == '%' && isEncoded(b[i+1:]):
			return false
		}
	}
	return utf8.Valid(b)
}

// isEncoded reports whether b, the text after a %, forms an escape: two hex digits or, on Windows, u and four hex digits.
func isEncoded(b []byte) bool {
	digits := 2
	if len(b) > 0 && b[0]|0x20 == 'u' {
		b, digits = b[1:], 4
	}
	return len(b) >= digits && !slices.ContainsFunc(b[:digits], func(c byte) bool { return !isHex(c) })
}

func hasEncoded(b []byte) bool {
	for i, c := range b {
		if c == '%' && isEncoded(b[i+1:]) {
			return true
		}
	}
	return false
}

// nameIn returns the document name in a decoded path, or nil. The other segments are matched case-insensitively.
func (p *Pattern) nameIn(path []byte) (name []byte) {
	rest, more := path[1:], true
	for i, want := range p.segments {
		if !more {
			return nil
		}
		var segment []byte
		segment, rest, more = p.cut(i, rest)
		switch {
		case i == p.at:
			name = segment
		case want != "*" && !sameWord(segment, want):
			return nil
		}
	}
	return name
}

// addQueryDocuments adds the values of all query parameters called name to the requested documents. It also splits at semicolons, as
// some engines do.
func (r *request) addQueryDocuments(name string) bool {
	query, more := r.Query, true
	for more {
		var pair []byte
		pair, query, more = bytes.Cut(query, []byte("&"))
		for whole, parts := bytes.IndexByte(pair, ';') < 0, true; parts; {
			var part []byte
			part, pair, parts = bytes.Cut(pair, []byte(";"))
			key, value, _ := bytes.Cut(part, []byte("="))
			if bytes.IndexByte(key, '%') >= 0 || bytes.IndexByte(key, '+') >= 0 {
				key = []byte(plainName(string(key)))
			}
			if hasEncoded(key) && !r.loose {
				return false
			}
			if !isParameter(key, name) {
				continue
			}
			// Refuse the URL as ambiguous, because engines disagree on whether a semicolon ends the value and on what a malformed escape
			// means.
			if !whole && !r.loose || !wellEscaped(value) {
				return false
			}
			begin := len(r.scratch)
			r.scratch = appendUnescaped(r.scratch, value, true)
			if !r.addDocument(r.scratchSince(begin)) {
				return false
			}
		}
	}
	return true
}

// isParameter reports whether an engine might treat a decoded key as the parameter name. Some engines ignore case, read name[] as a
// list, or equate a_name with a.name.
func isParameter(key []byte, name string) bool {
	list, _, _ := bytes.Cut(key, []byte("["))
	return sameWord(list, name) || sameField(list, name) || sameField(key, name)
}

// sameWord compares case-insensitively.
func sameWord(b []byte, word string) bool {
	return string(b) == word || len(b) <= 3*len(word) && strings.EqualFold(string(b), word) // converting a short slice does not allocate
}

// sameField compares header names as engines do. See foldName.
func sameField(name []byte, as string) bool {
	if len(name) != len(as) {
		return false
	}
	for i, c := range name {
		if foldByte(c) != foldByte(as[i]) {
			return false
		}
	}
	return true
}
