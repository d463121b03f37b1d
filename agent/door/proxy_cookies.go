package door

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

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
	// With SameSite=Strict, the cross-site cookie is set only for a frame on an allowed site.
	if sameSite != http.SameSiteStrictMode || sc.x.req.inFrame() {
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
		if name := string(c.name); sc.x.req.trustsCookie(c.kind) && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// scoped returns document if each document has its own session, and "" if one session covers the whole browser.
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
	// The session may predate the switch to case-insensitive document names, so also try the cookie for the case-sensitive name.
	if other := string(sc.x.req.otherKey); !ok && sc.scoped(other) != "" {
		t, ok = sc.find(documentCookie(other))
	}
	if !ok {
		t, ok = sc.former()
		// On a shared host, ignore that cookie, because it may belong to a current session of another application.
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
	// Do not try the other cookies, because each may belong to the session of a particular document.
	if sc.x.set.Session.Scope == ScopeDocument {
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
	if b.Open == session.OpenKey { // the key identifies the session, so no cookie is needed
		return
	}
	t := cookie.Token{Session: b.Session, Engine: b.Engine, Issued: b.Issued, Moves: b.Moves, User: cookie.UserOf(sc.x.req.user)}
	name, last := sc.name(), sc.x.set.sessionCookie()
	if name != last && sc.update(h, name, t) {
		sc.evict(h, name)
	}
	if sc.update(h, last, t) {
		sc.setLast(h, b)
	}
	if !sc.changed {
		return
	}
	// Add the user to the session's other cookies too, because none may stay anonymous once the session has a user.
	for _, other := range sc.names() {
		if old, ok := sc.find(other); ok && other != name && other != last &&
			old.Session == t.Session && old.Lacks(t.User) {
			sc.update(h, other, t)
		}
	}
}

// update sets a cookie unless the browser already has an equivalent one. It reports whether it set the cookie.
func (sc *sessionCookies) update(h http.Header, name string, t cookie.Token) bool {
	old, ok := sc.find(name)
	isSamePlace := old.Session == t.Session && old.Engine == t.Engine && old.Moves == t.Moves
	if ok && isSamePlace && !old.Lacks(t.User) {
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

// lives reports whether the browser still has a session cookie for the session that tag stands for (see cookieTag). It ignores the
// cookies that this response replaces or deletes.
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
	sc.clearLast(h)
}

// In document scope, one browser has sessions on several engines behind one host. Engines of the same kind use the same cookie name
// with Path=/, so they would overwrite each other's cookies whenever the user switches tabs. The door therefore tags cookie names
// with the session in responses and removes the tag in requests:
//
//	engine                        door   browser
//	Set-Cookie: sid=1; HttpOnly   ──►    Set-Cookie: sid~5f0c...=1; HttpOnly
//	Cookie: sid=1                 ◄──    Cookie: sid~5f0c...=1; sid~77ab...=2
//
// An engine sees only the cookies of its own session. Path, Secure, Max-Age and the prefixes __Host- and __Secure- keep their
// meaning. Narrowing Path would not work: requests outside the document's path would lose the cookie, documents named in the query
// have no path, and __Host- forbids it.
//
// Cookies that scripts can read keep their names, because scripts look them up by name (Jupyter and Streamlit send _xsrf back in a
// header). For these, the last engine to set one wins, as it would without a door. Cookies with a Domain also keep their names,
// because they are meant for other servers too.

// tagMark separates the engine's cookie name from the session.
const tagMark = '~'

const (
	tagLen         = 1 + 16 // tagMark and 16 hexadecimal digits
	maxCookieBytes = 4096   // browsers drop cookies whose name and value are longer (RFC 6265bis 5.6)
	maxCleared     = 8      // maximum number of stale cookies that one response deletes
)

// cookieTag returns the suffix that is added to the names of a session's engine cookies.
func cookieTag(id session.ID) string { return string(tagMark) + id.Short() }

// cookieTag returns the tag for the engine cookies of a request in the given session.
//
// If all engines run the same apps, an app's cookies are valid on each of them, and may hold the user's data or a lasting sign-in. They
// then belong to the document and the user, and outlive the session. A session that already has a cookie with its own tag keeps it.
func (x *exchange) cookieTag(id session.ID) string {
	tag := cookieTag(id)
	hasTag := func(line string) bool { return strings.Contains(line, tag) }
	if !x.set.Session.LastingCookies || x.document == "" || slices.ContainsFunc(x.header["Cookie"], hasTag) {
		return tag
	}
	return lastingTag(x.document, x.user)
}

// engineCookies reads the request's engine cookies for a session. Users keep their session when another system identifies them, so they
// also inherit an app's anonymous cookies that they have not replaced. What the app sets from then on gets only their own tag.
func (x *exchange) engineCookies(id session.ID) *engineCookies {
	lines, tag := x.header["Cookie"], x.cookieTag(id)
	e := readCookies(lines, tag)
	if !x.set.Session.LastingCookies || x.user == "" || x.set.SignIn != nil || tag != lastingTag(x.document, x.user) {
		return e
	}
	anonymous, inherited := lastingTag(x.document, ""), []string(nil)
	for pair := range strings.SplitSeq(strings.Join(lines, ";"), ";") {
		if _, base, t := pairName(pair); t == anonymous && !slices.Contains(e.own, base) {
			_, value, _ := strings.Cut(pair, "=")
			lines, inherited = append(slices.Clip(lines), base+tag+"="+value), append(inherited, base)
		}
	}
	e = readCookies(lines, tag)
	e.anonymous, e.inherited = anonymous, inherited
	return e
}

func lastingTag(document, user string) string {
	sum := sha256.Sum256([]byte(document + "\x00" + user))
	return string(tagMark) + hex.EncodeToString(sum[:tagLen/2])
}

// cutTag takes the tag off a cookie's name; ok is false when there is none.
func cutTag(name string) (base, tag string, ok bool) {
	at := len(name) - tagLen
	if at < 1 || name[at] != tagMark {
		return name, "", false
	}
	for _, c := range []byte(name[at+1:]) {
		if (c < '0' || c > '9') && (c < 'a' || c > 'f') {
			return name, "", false
		}
	}
	return name[:at], name[at:], true
}

// engineCookies holds the engine cookies of one request in document scope.
type engineCookies struct {
	tag   string
	lines []string // Cookie headers for the engine
	own   []string // untagged names of this session's cookies
	plain []string // names of the cookies without a tag
	other []string // tagged names of other sessions' cookies

	anonymous string   // the tag of the cookies that the user may inherit, or ""
	inherited []string // the names in own that the browser has sent only with that tag
}

// readCookies sorts the cookies of a request by their tag. A cookie with this session's tag gets its original name back and hides
// an untagged cookie of that name, so that a script cannot override an HttpOnly cookie. Other untagged cookies keep their order.
func readCookies(lines []string, tag string) *engineCookies {
	e := &engineCookies{tag: tag}
	for _, line := range lines {
		for pair := range strings.SplitSeq(line, ";") {
			switch name, base, t := pairName(pair); t {
			case "":
				e.plain = append(e.plain, name)
			case tag:
				e.own = append(e.own, base)
			default:
				e.other = append(e.other, name)
			}
		}
	}
	for _, line := range lines {
		var kept []string
		for pair := range strings.SplitSeq(line, ";") {
			name, base, t := pairName(pair)
			switch {
			case t == tag:
				_, value, _ := strings.Cut(pair, "=")
				kept = append(kept, base+"="+value)
			case t == "" && !slices.Contains(e.own, name):
				kept = append(kept, strings.TrimLeft(pair, " \t"))
			}
		}
		if len(kept) > 0 {
			e.lines = append(e.lines, strings.Join(kept, "; "))
		}
	}
	return e
}

// pairName returns the name of a name=value pair, and that name split into base and tag.
func pairName(pair string) (name, base, tag string) {
	name, _, _ = strings.Cut(pair, "=")
	name = strings.Trim(name, " \t")
	if b, t, ok := cutTag(name); ok {
		return name, b, t
	}
	return name, name, ""
}

// restore replaces the Cookie headers with those for the engine.
func (e *engineCookies) restore(h http.Header) {
	if len(e.lines) == 0 {
		delete(h, "Cookie")
		return
	}
	h["Cookie"] = e.lines
}

// rename adds the tag to the names of the cookies that the engine sets.
func (e *engineCookies) rename(h http.Header, now time.Time) {
	fields := h["Set-Cookie"]
	if len(fields) == 0 {
		return
	}
	out := make([]string, 0, len(fields)+1)
	for _, f := range fields {
		name, rest, ok := strings.Cut(f, "=")
		name = strings.Trim(name, " \t")
		c := readAttributes(rest)
		// Forward a cookie unchanged if it has no valid name to tag, or if it needs no tag.
		if !ok || name == "" || strings.Contains(name, ";") || !e.renames(name, c) {
			out = append(out, f)
			continue
		}
		out = append(out, name+e.tag+"="+rest)
		if c.isDeletion(now) && slices.Contains(e.plain, name) {
			out = append(out, f) // also delete the untagged cookie, which predates document scope
		}
		// An anonymous cookie that stayed would undo a deletion, and would reach the browser's next user.
		if slices.Contains(e.inherited, name) || c.isDeletion(now) && e.anonymous != "" && slices.Contains(e.other, name+e.anonymous) {
			_, attributes, _ := strings.Cut(rest+";", ";")
			out = append(out, name+e.anonymous+"=;"+attributes+" Max-Age=0") // The last Max-Age applies.
		}
	}
	h["Set-Cookie"] = out
}

// renames reports whether an engine's cookie gets the tag. It does if it is HttpOnly, if the browser sent it with the tag (engines
// omit HttpOnly when they delete a cookie), or if its name could be mistaken for another session's.
func (e *engineCookies) renames(name string, c setCookie) bool {
	if _, _, tagged := cutTag(name); tagged {
		return true
	}
	return c.domain == "" && (c.httpOnly || slices.Contains(e.own, name)) &&
		len(name)+tagLen+c.valueLen <= maxCookieBytes
}

// setCookie holds the parts of a Set-Cookie header that the door needs. The parser in net/http rejects values that browsers accept.
type setCookie struct {
	valueLen int
	httpOnly bool
	domain   string
	maxAge   string
	expires  string
}

// readAttributes parses the part of a Set-Cookie header after "name=".
func readAttributes(rest string) setCookie {
	value, attributes, _ := strings.Cut(rest, ";")
	c := setCookie{valueLen: len(strings.Trim(value, " \t"))}
	for a := range strings.SplitSeq(attributes, ";") {
		key, v, _ := strings.Cut(a, "=")
		v = strings.Trim(v, " \t")
		switch strings.ToLower(strings.Trim(key, " \t")) {
		case "httponly":
			c.httpOnly = true
		case "domain":
			c.domain = strings.TrimPrefix(v, ".")
		case "max-age":
			c.maxAge = v
		case "expires":
			c.expires = v
		}
	}
	return c
}

// isDeletion reports whether the header deletes the cookie. Max-Age takes precedence over Expires.
func (c setCookie) isDeletion(now time.Time) bool {
	if n, err := strconv.ParseInt(c.maxAge, 10, 64); err == nil {
		return n <= 0
	}
	for _, layout := range []string{time.RFC1123, "Mon, 02-Jan-2006 15:04:05 MST", "Mon, 02-Jan-06 15:04:05 MST"} {
		if t, err := time.Parse(layout, c.expires); err == nil {
			return !t.After(now)
		}
	}
	return false
}

// clearStale deletes a limited number of engine cookies whose session the browser no longer has, so that they do not pile up. live
// reports whether the browser has a tag's session. A cookie's path is unknown, so clearStale assumes the usual one: the engine's
// root under prefix.
func (e *engineCookies) clearStale(h http.Header, live func(tag string) bool, prefix string, secure bool, most int) {
	var done []string
	for _, name := range e.other {
		_, tag, _ := cutTag(name)
		if len(done) == most || live(tag) || slices.Contains(done, name) {
			continue
		}
		done = append(done, name)
		c := http.Cookie{Name: name, Path: "/", MaxAge: -1, HttpOnly: true, Secure: secure}
		// Match the path that addPrefixToCookie gave the cookie. A __Host- cookie always keeps Path=/.
		if !strings.HasPrefix(name, hostPrefix) {
			c.Path = prefix + "/"
		}
		h.Add("Set-Cookie", c.String())
	}
}

var (
	leavePage = &page.Page{
		Heading: "End this session?", Text: "Any unsaved work in the application will be lost.", Button: "End the session",
	}
	leftPage = &page.Page{Heading: "Your session has ended", Links: []page.Link{{Text: "Start again", To: "/"}}}
)

// leave ends the browser's sessions, deletes their cookies and redirects to a confirmation page. Redirecting to the application
// would immediately open a new session and take a seat. Other sites must not end a user's sessions, so the request must be
// same-origin; any other GET is asked to confirm.
func (x *exchange) leave() {
	if !x.requireSameOrigin(leavePage) {
		return
	}
	x.endSessions(false)
	x.reply.w.Header().Set("Location", x.set.OwnPath+leftWord)
	x.reply.send(http.StatusSeeOther, "text/plain; charset=utf-8", []byte("The session has ended.\n"))
}

// requireSameOrigin reports whether the request is same-origin. If not, it responds with the confirmation page question for a GET, and
// otherwise with an error.
func (x *exchange) requireSameOrigin(question *page.Page) bool {
	from, _ := x.req.initiator()
	switch x.r.Method {
	case http.MethodPost:
		if from != sameOriginInitiator && from != unnamedInitiator {
			x.refuse(page.CrossSite)
			return false
		}
	case http.MethodGet:
		if from != sameOriginInitiator {
			x.reply.show(question)
			return false
		}
	default:
		x.refuse(page.MethodNotAllowed)
		return false
	}
	return true
}

// endSessions ends the browser's sessions and deletes their cookies. After a sign-out, their user still returns to their engines.
func (x *exchange) endSessions(signOut bool) {
	byNode := map[peer.ID][]session.ID{}
	for _, t := range x.cookies.tokens() {
		for _, e := range x.d.routes().All(t.Engine) {
			if node := e.Node(); e == t.Engine || !x.d.peers.Avoids(x.directory(), node) {
				byNode[node] = append(byNode[node], t.Session)
			}
		}
	}
	x.end(x.r.Context(), byNode, signOut)
	h := x.reply.w.Header()
	x.cookies.clearAll(h)
	if x.set.Session.Scope == ScopeDocument {
		noneLives := func(string) bool { return false }
		readCookies(x.req.otherCookies(), "").clearStale(h, noneLives, "", x.req.takesHostCookies(), maxHeadFields)
	}
}

// end asks the owners to end the sessions. If a call fails, those sessions expire when they have been idle long enough.
func (x *exchange) end(ctx context.Context, byNode map[peer.ID][]session.ID, signOut bool) {
	var calls sync.WaitGroup
	for node, ids := range byNode {
		calls.Go(func() {
			if err := x.d.endAt(ctx, node, ids[:min(len(ids), maxEnds)], signOut); err != nil {
				x.d.log.Debug().Str(logs.Peer, string(node)).Err(err).Msg("cannot ask the owner to end a session")
			}
		})
	}
	calls.Wait()
}
