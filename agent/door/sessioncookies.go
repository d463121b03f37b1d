package door

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
)

// Names of our cookies: "usher" in cleartext. Over TLS there are two that say the same, with the prefix that
// keeps other hosts and cleartext from setting them (RFC 6265bis 4.1.3.2): "__Host-usher", whose SameSite the
// settings say, and "__Host-usher-cross", which browsers also send when another site sends the user here by POST, as
// sign-in by SAML does, and from a frame in another site's page.
const (
	cookieName   = "usher"
	hostPrefix   = "__Host-"
	crossSuffix  = "-cross"
	documentHash = 8 // hexadecimal digits
)

// maxDocumentCookies bounds the cookies of one browser in document scope.
const maxDocumentCookies = 16

// documentCookie is the name of the cookie of one document.
func documentCookie(document string) string {
	sum := sha256.Sum256([]byte(document))
	name := cookieName + "-" + hex.EncodeToString(sum[:documentHash/2])
	if strings.HasPrefix(name, cookie.Reserved) {
		return cookieName + "-" + hex.EncodeToString(sum[documentHash/2:documentHash])
	}
	return name
}

// cookieKind says what a cookie is worth. The order is that in which they are believed.
type cookieKind uint8

const (
	hostCookie     cookieKind = iota // set over TLS
	crossCookie                      // the same, for requests that other sites cause
	plainCookie                      // set in cleartext
	reservedCookie                   // of a sign-in, or the console's; no engine may see it
)

// sessionCookie is one of ours as it came in.
type sessionCookie struct {
	name  []byte // as in cleartext
	kind  cookieKind
	as    cookieKind // in which way a reserved one was set
	value []byte

	field, start, end int // it is this part of the value of that field
}

// readSessionCookie reads a pair of a Cookie field; false when it is not ours.
func readSessionCookie(pair []byte) (c sessionCookie, ok bool) {
	name, value, _ := bytes.Cut(pair, []byte("="))
	name, secure := bytes.CutPrefix(trimBlank(name), []byte(hostPrefix))
	hash, ok := bytes.CutPrefix(name, []byte(cookieName))
	if !ok {
		return c, false
	}
	if c.kind = plainCookie; secure {
		c.kind = hostCookie
		if rest, cross := bytes.CutSuffix(hash, []byte(crossSuffix)); cross {
			c.kind, hash, name = crossCookie, rest, name[:len(name)-len(crossSuffix)]
		}
	}
	if c.name, c.value = name, bytes.Trim(value, " \t\""); len(hash) == 0 {
		return c, true
	}
	if len(hash) != 1+documentHash || hash[0] != '-' {
		return c, false
	}
	for _, d := range hash[1:] {
		if (d < '0' || d > '9') && (d < 'a' || d > 'f') {
			return c, false
		}
	}
	if bytes.HasPrefix(name, []byte(cookie.Reserved)) {
		c.kind, c.as = reservedCookie, c.kind
	}
	return c, true
}

// is reports whether it is the reserved one of that name, set in that way.
func (c *sessionCookie) is(name string, as cookieKind) bool {
	return c.kind == reservedCookie && c.as == as && string(c.name) == name
}

// trimBlank cuts off spaces and tabs: bytes.Trim costs several times that.
func trimBlank(b []byte) []byte {
	for len(b) > 0 && (b[0] == ' ' || b[0] == '\t') {
		b = b[1:]
	}
	for len(b) > 0 && (b[len(b)-1] == ' ' || b[len(b)-1] == '\t') {
		b = b[:len(b)-1]
	}
	return b
}

// readCookies notes in a Cookie field our cookies, and the one that tells who is asking.
func (r *request) readCookies(field int) fieldAction {
	if r.cookieFields++; r.cookieFields > 1 {
		r.cookieLine = nil
	} else if r.recallCookies(field) {
		return stripOurCookies
	}
	found := passField
	for line, start := r.Value(field), 0; start <= len(line); {
		end := len(line)
		if i := bytes.IndexByte(line[start:], ';'); i >= 0 {
			end = start + i
		}
		if c, ok := readSessionCookie(line[start:end]); ok {
			c.field, c.start, c.end = field, start, end
			r.cookies = append(r.cookies, c)
			found = stripOurCookies
		}
		if r.set.User.cookie != "" {
			r.readUserCookie(line[start:end])
		}
		start = end + 1
	}
	return found
}

// appendOthers appends what remains of a Cookie field without ours: every other cookie byte for
// byte, in order.
func (r *request) appendOthers(dst []byte, field int) []byte {
	line, at, first, start := r.Value(field), 0, true, len(dst)
	add := func(pairs []byte) {
		if first {
			pairs = bytes.TrimLeft(pairs, " \t")
		} else {
			dst = append(dst, ';')
		}
		dst, first = append(dst, pairs...), false
	}
	for i := range r.cookies {
		c := &r.cookies[i]
		if c.field != field {
			continue
		}
		if c.start > at {
			add(line[at : c.start-1])
		}
		at = c.end + 1
	}
	if at <= len(line) {
		add(line[at:])
	}
	return dst[:start+len(bytes.TrimRight(dst[start:], " \t"))] // HTTP/2 forbids a value that ends in white space
}

// otherCookies are the Cookie fields that go on.
func (r *request) otherCookies() []string {
	var lines []string
	for i := r.Find("cookie", 0); i >= 0; i = r.Find("cookie", i+1) {
		line := r.Value(i)
		if r.actions[i] == stripOurCookies {
			begin := len(r.scratch)
			r.scratch = r.appendOthers(r.scratch, i)
			if line = r.scratchSince(begin); len(line) == 0 {
				continue
			}
		}
		lines = append(lines, string(line))
	}
	return lines
}

// sessionOf is what the first good cookie of that name says. There may be several: a browser sends
// what it got on several paths. Its engine may have been given to another application: see Settings.has.
func (d *Door) sessionOf(r *request, name string) (cookie.Token, bool) {
	if k := r.cookieLine; k != nil && k.name == name && k.secure == r.client.secure && !r.WebSocket {
		return k.session, true
	}
	for kind := hostCookie; kind <= plainCookie; kind++ {
		if !r.believes(kind) {
			continue
		}
		for i := range r.cookies {
			c := &r.cookies[i]
			if c.kind != kind || string(c.name) != name {
				continue
			}
			if t, err := r.conn.token(d.sealer, name, c.value); err == nil {
				return t, true
			}
		}
	}
	return cookie.Token{}, false
}

// believes reports whether cookies of a kind count. Browsers send those of TLS over TLS alone, so that they count
// whatever a proxy says, or forgets to say, of the connection. Those of cleartext do not count over TLS, because
// others can plant them.
func (r *request) believes(kind cookieKind) bool {
	switch kind {
	case hostCookie:
		return true
	case crossCookie:
		return !r.WebSocket || r.knownOrigin() // a page of another site must not speak in the user's session
	case plainCookie:
		return !r.client.secure
	}
	return false
}

// takesHostCookies reports whether the browser is asked over TLS, and so keeps cookies that are for TLS alone.
func (r *request) takesHostCookies() bool {
	return r.client.secure || r.inFrame() || slices.ContainsFunc(r.cookies, func(c sessionCookie) bool { return c.kind <= crossCookie })
}

// setCookieField is a Set-Cookie field of ours.
func setCookieField(kind cookieKind, sameSite http.SameSite, name, value string, maxAge int) string {
	c := http.Cookie{Name: name, Value: value, Path: "/", MaxAge: maxAge, HttpOnly: true, Secure: kind != plainCookie, SameSite: sameSite}
	switch {
	case kind == hostCookie:
		c.Name = hostPrefix + name
	case kind == crossCookie:
		// Where browsers keep no cookies of framed sites, they keep those that are Partitioned: for each site that
		// frames this one anew.
		c.Name, c.SameSite, c.Partitioned = hostPrefix+name+crossSuffix, http.SameSiteNoneMode, true
	case sameSite == http.SameSiteNoneMode:
		c.SameSite = http.SameSiteLaxMode // browsers throw None away in cleartext
	}
	return c.String()
}

// sessionCookies are the session cookies of one request, and what its answer sets.
//
// In browser scope there is one, "usher", or that of the application: see Settings.sessionCookie. In document scope each document has its
// own beside it, and "usher" says which session the browser used last, for requests
// that name no document.
type sessionCookies struct {
	x       *exchange
	changed bool   // by bind: the browser gets a cookie of ours
	evicted string // name of the cookie that had to go
}

// set makes the browser keep a session until it is closed. How long the session lasts is up to its
// owner.
func (sc *sessionCookies) set(h http.Header, name, value string) {
	sameSite := sc.x.set.Session.SameSite
	if !sc.x.req.takesHostCookies() {
		h.Add("Set-Cookie", setCookieField(plainCookie, sameSite, name, value, 0))
		return
	}
	h.Add("Set-Cookie", setCookieField(hostCookie, sameSite, name, value, 0))
	if sameSite != http.SameSiteStrictMode || sc.x.req.inFrame() { // strict asks for the contrary, but for sites that are named
		h.Add("Set-Cookie", setCookieField(crossCookie, sameSite, name, value, 0))
	}
}

// clear makes the browser forget the cookies of that name that it sent.
func (sc *sessionCookies) clear(h http.Header, name string) {
	for kind := hostCookie; kind <= plainCookie; kind++ {
		if slices.ContainsFunc(sc.x.req.cookies, func(c sessionCookie) bool { return c.kind == kind && string(c.name) == name }) {
			h.Add("Set-Cookie", setCookieField(kind, sc.x.set.Session.SameSite, name, "", -1))
		}
	}
}

// names are those of the cookies that came and count, each once.
func (sc *sessionCookies) names() []string {
	var names []string
	for _, c := range sc.x.req.cookies {
		if name := string(c.name); sc.x.req.believes(c.kind) && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// scoped is the document where sessions are by document, else "".
func (sc *sessionCookies) scoped(document string) string {
	if sc.x.set.Session.Scope == ScopeDocument {
		return document
	}
	return ""
}

// name is that of the cookie that binds this request.
func (sc *sessionCookies) name() string {
	if doc := sc.scoped(sc.x.document); doc != "" {
		return documentCookie(doc)
	}
	return sc.x.set.sessionCookie()
}

// find is the session of a cookie.
func (sc *sessionCookies) find(name string) (cookie.Token, bool) {
	return sc.x.d.sessionOf(sc.x.req, name)
}

// current is the token that binds this request, if there is a good one.
func (sc *sessionCookies) current() (cookie.Token, bool) {
	name := sc.name()
	t, ok := sc.find(name)
	if other := string(sc.x.req.otherKey); !ok && sc.scoped(other) != "" { // from before case was ignored: the session goes on
		t, ok = sc.find(documentCookie(other))
	}
	if !ok {
		t, ok = sc.former()
		ok = ok && !sc.x.set.sharesHost(t.Engine)
	}
	if !ok && slices.ContainsFunc(sc.x.req.cookies, func(c sessionCookie) bool { return string(c.name) == name }) {
		sc.x.d.metrics.refuse("bad_cookie")
	}
	return t, ok
}

// former is the session of a cookie from before the host was given to this application, or taken from another one: cookies
// of each have names of their own. All requests of an open page come with it, and without it each would open a session.
func (sc *sessionCookies) former() (cookie.Token, bool) {
	if doc := sc.scoped(sc.x.document); doc != "" {
		return sc.find(documentCookie(strings.TrimPrefix(doc, sc.x.set.Application.prefix)))
	}
	t, ok := sc.find(cookieName)
	if sc.x.set.Session.Scope == ScopeDocument { // the others may be of documents
		return t, ok
	}
	for _, name := range sc.names() {
		if !ok {
			t, ok = sc.find(name)
		}
	}
	return t, ok
}

// bind adds to an answer's head what makes the browser come back with b. Nothing is
// set that it has already.
func (sc *sessionCookies) bind(h http.Header, b binding) {
	if b.open == openKey {
		return
	}
	t := cookie.Token{Session: b.session, Engine: b.engine, Issued: b.issued, Moves: b.moves}
	name, last := sc.name(), sc.x.set.sessionCookie()
	if name != last && sc.update(h, name, t) {
		sc.evict(h, name)
	}
	sc.update(h, last, t)
}

// update sets a cookie unless the browser has it with this meaning; it reports
// whether it did.
func (sc *sessionCookies) update(h http.Header, name string, t cookie.Token) bool {
	if old, ok := sc.find(name); ok && old.Session == t.Session && old.Engine == t.Engine && old.Moves == t.Moves {
		return false
	}
	value, err := sc.x.d.sealer.Seal(name, t)
	if err != nil {
		sc.x.d.log.Error().Err(err).Msg("session cookie not sealed")
		return false
	}
	sc.set(h, name, value)
	sc.changed = true
	return true
}

// evict clears the oldest document's cookie when another one would be too many.
// Those that cannot be read are oldest of all.
func (sc *sessionCookies) evict(h http.Header, added string) {
	oldest, at, n := "", time.Time{}, 1
	for _, name := range sc.names() {
		if sc.x.set.isSessionCookie(name) || name == added {
			continue
		}
		n++
		t, _ := sc.find(name) // zero when it is no good
		if oldest == "" || t.Issued.Before(at) {
			oldest, at = name, t.Issued
		}
	}
	if n > maxDocumentCookies {
		sc.evicted = oldest
		sc.clear(h, oldest)
	}
}

// lives reports whether the browser still has the session of a tag, apart from the one that the
// answer binds it to.
func (sc *sessionCookies) lives(tag string) bool {
	return slices.ContainsFunc(sc.names(), func(name string) bool {
		if name == sc.name() || name == sc.x.set.sessionCookie() || name == sc.evicted {
			return false
		}
		t, ok := sc.find(name)
		return ok && tag == cookieTag(t.Session)
	})
}

// tokens are the sessions of all cookies, each once.
func (sc *sessionCookies) tokens() []cookie.Token {
	var out []cookie.Token
	seen := map[SessionID]bool{}
	for _, name := range sc.names() {
		if t, ok := sc.find(name); ok && !seen[t.Session] {
			seen[t.Session] = true
			out = append(out, t)
		}
	}
	return out
}

// clearAll makes the browser forget every session cookie that it sent.
func (sc *sessionCookies) clearAll(h http.Header) {
	for _, name := range sc.names() {
		sc.clear(h, name)
	}
}
