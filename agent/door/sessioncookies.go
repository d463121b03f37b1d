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
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/session"
)

// Names of the session cookies. In cleartext there is one, "usher". Over TLS there are two with the same value, whose prefix keeps
// other hosts and cleartext pages from setting them (RFC 6265bis 4.1.3.2). "__Host-usher" has the configured SameSite.
// "__Host-usher-cross" is also sent with cross-site POSTs, such as a SAML sign-in, and from frames on other sites.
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

// cookieKind says how a cookie was set. The kinds are listed from most to least trusted.
type cookieKind uint8

const (
	hostCookie     cookieKind = iota // set over TLS
	crossCookie                      // set over TLS, and also sent with cross-site requests
	plainCookie                      // set in cleartext
	reservedCookie                   // belongs to sign-in or the console; no engine may see it
)

// sessionCookie is one of the door's cookies in a request.
type sessionCookie struct {
	name  []byte // without __Host- and -cross
	kind  cookieKind
	as    cookieKind // for a reserved cookie, how it was set
	value []byte

	field, start, end int // index of the header and position in its value
}

// readSessionCookie parses a name=value pair. It returns false if the pair is not one of the door's cookies.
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

// is reports whether c is the reserved cookie with the given name and kind.
func (c *sessionCookie) is(name string, as cookieKind) bool {
	return c.kind == reservedCookie && c.as == as && string(c.name) == name
}

// trimBlank trims spaces and tabs. It is several times faster than bytes.Trim.
func trimBlank(b []byte) []byte {
	for len(b) > 0 && (b[0] == ' ' || b[0] == '\t') {
		b = b[1:]
	}
	for len(b) > 0 && (b[len(b)-1] == ' ' || b[len(b)-1] == '\t') {
		b = b[:len(b)-1]
	}
	return b
}

// readCookies collects the door's cookies and the configured user cookie from a Cookie header.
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

// appendOthers appends a Cookie header's value without the door's cookies. The other cookies keep their bytes and order.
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

// otherCookies returns the Cookie headers to forward.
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

// sessionOf returns the content of the first valid session cookie with that name. A browser may send several, set for different
// paths. The session's engine may now belong to another application; see Settings.has.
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

// believes reports whether cookies of a kind are valid for this request. Secure cookies are valid whatever a proxy reports about
// the connection, because browsers send them only over TLS. Cleartext cookies are ignored over TLS, because an attacker can plant
// them.
func (r *request) believes(kind cookieKind) bool {
	switch kind {
	case hostCookie:
		return true
	case crossCookie:
		return !r.WebSocket || r.knownOrigin() // a page of another site must not use the user's session
	case plainCookie:
		return !r.client.secure
	}
	return false
}

// takesHostCookies reports whether the browser uses TLS and therefore accepts __Host- cookies.
func (r *request) takesHostCookies() bool {
	return r.client.secure || r.inFrame() || slices.ContainsFunc(r.cookies, func(c sessionCookie) bool { return c.kind <= crossCookie })
}

// setCookieField returns the Set-Cookie value for one of the door's cookies.
func setCookieField(kind cookieKind, sameSite http.SameSite, name, value string, maxAge int) string {
	c := http.Cookie{Name: name, Value: value, Path: "/", MaxAge: maxAge, HttpOnly: true, Secure: kind != plainCookie, SameSite: sameSite}
	switch {
	case kind == hostCookie:
		c.Name = hostPrefix + name
	case kind == crossCookie:
		// Browsers that block third-party cookies still store Partitioned ones, separately for each embedding site.
		c.Name, c.SameSite, c.Partitioned = hostPrefix+name+crossSuffix, http.SameSiteNoneMode, true
	case sameSite == http.SameSiteNoneMode:
		c.SameSite = http.SameSiteLaxMode // browsers reject SameSite=None in cleartext
	}
	return c.String()
}

// sessionCookies reads the session cookies of a request and sets those of its response.
//
// In browser scope there is one cookie: "usher" or the application's own (see Settings.sessionCookie). In document scope each
// document has an additional cookie, and the main cookie holds the most recently used session, for requests that name no document.
type sessionCookies struct {
	x       *exchange
	changed bool   // bind has set a cookie
	evicted string // name of the cookie that evict deleted
}

// set adds a cookie that lasts until the browser is closed. The owner decides how long the session itself lasts.
func (sc *sessionCookies) set(h http.Header, name, value string) {
	sameSite := sc.x.set.Session.SameSite
	if !sc.x.req.takesHostCookies() {
		h.Add("Set-Cookie", setCookieField(plainCookie, sameSite, name, value, 0))
		return
	}
	h.Add("Set-Cookie", setCookieField(hostCookie, sameSite, name, value, 0))
	if sameSite != http.SameSiteStrictMode || sc.x.req.inFrame() { // Strict rules out the cross-site cookie, except in allowed frames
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

// names returns the distinct names of the request's session cookies of a trusted kind.
func (sc *sessionCookies) names() []string {
	var names []string
	for _, c := range sc.x.req.cookies {
		if name := string(c.name); sc.x.req.believes(c.kind) && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// scoped returns document in document scope, and otherwise "".
func (sc *sessionCookies) scoped(document string) string {
	if sc.x.set.Session.Scope == ScopeDocument {
		return document
	}
	return ""
}

// name returns the name of the session cookie for this request.
func (sc *sessionCookies) name() string {
	if doc := sc.scoped(sc.x.document); doc != "" {
		return documentCookie(doc)
	}
	return sc.x.set.sessionCookie()
}

// find returns the session in the named cookie.
func (sc *sessionCookies) find(name string) (cookie.Token, bool) {
	return sc.x.d.sessionOf(sc.x.req, name)
}

// current returns the request's session, if it has a valid cookie.
func (sc *sessionCookies) current() (cookie.Token, bool) {
	name := sc.name()
	t, ok := sc.find(name)
	if other := string(sc.x.req.otherKey); !ok && sc.scoped(other) != "" { // keep a session from before names became case-insensitive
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

// former returns the session in a cookie from before the host was assigned to this application. Each application uses its own
// cookie names, so without this lookup every request of an open page would start a new session.
func (sc *sessionCookies) former() (cookie.Token, bool) {
	if doc := sc.scoped(sc.x.document); doc != "" {
		return sc.find(documentCookie(strings.TrimPrefix(doc, sc.x.set.Application.prefix)))
	}
	t, ok := sc.find(cookieName)
	if sc.x.set.Session.Scope == ScopeDocument { // the other cookies may belong to documents
		return t, ok
	}
	for _, name := range sc.names() {
		if !ok {
			t, ok = sc.find(name)
		}
	}
	return t, ok
}

// bind sets the cookies for b in a response, unless the browser already has them.
func (sc *sessionCookies) bind(h http.Header, b balancer.Binding) {
	if b.Open == session.OpenKey {
		return
	}
	t := cookie.Token{Session: b.Session, Engine: b.Engine, Issued: b.Issued, Moves: b.Moves}
	name, last := sc.name(), sc.x.set.sessionCookie()
	if name != last && sc.update(h, name, t) {
		sc.evict(h, name)
	}
	sc.update(h, last, t)
}

// update sets a cookie unless the browser already has an equivalent one. It reports whether it set the cookie.
func (sc *sessionCookies) update(h http.Header, name string, t cookie.Token) bool {
	if old, ok := sc.find(name); ok && old.Session == t.Session && old.Engine == t.Engine && old.Moves == t.Moves {
		return false
	}
	value, err := sc.x.d.sealer.Seal(name, t)
	if err != nil {
		sc.x.d.log.Error().Err(err).Msg("cannot seal a session cookie")
		return false
	}
	sc.set(h, name, value)
	sc.changed = true
	return true
}

// evict deletes the oldest document cookie if the added one exceeds the limit. Invalid cookies count as oldest.
func (sc *sessionCookies) evict(h http.Header, added string) {
	oldest, at, n := "", time.Time{}, 1
	for _, name := range sc.names() {
		if sc.x.set.isSessionCookie(name) || name == added {
			continue
		}
		n++
		t, _ := sc.find(name) // zero for an invalid cookie
		if oldest == "" || t.Issued.Before(at) {
			oldest, at = name, t.Issued
		}
	}
	if n > maxDocumentCookies {
		sc.evicted = oldest
		sc.clear(h, oldest)
	}
}

// lives reports whether the browser still has a cookie for the tag's session, other than the cookies that this response replaces.
func (sc *sessionCookies) lives(tag string) bool {
	return slices.ContainsFunc(sc.names(), func(name string) bool {
		if name == sc.name() || name == sc.x.set.sessionCookie() || name == sc.evicted {
			return false
		}
		t, ok := sc.find(name)
		return ok && tag == cookieTag(t.Session)
	})
}

// tokens returns the distinct sessions in the request's cookies.
func (sc *sessionCookies) tokens() []cookie.Token {
	var out []cookie.Token
	seen := map[session.ID]bool{}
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
