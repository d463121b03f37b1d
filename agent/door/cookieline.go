package door

import (
	"strings"

	"github.com/ushercluster/usher/agent/auth/cookie"
)

// cookieLine caches a connection's Cookie header with its parsed and decrypted contents. Browsers send the same header with every
// request, so one comparison replaces all that work. A cookieLine is immutable.
type cookieLine struct {
	text  string
	count uint8
	ours  [maxPlaces]cookiePlace
	pass  *knownPass // the sign-in cookie in the header if it is valid for all requests, or nil

	secure  bool // the user's connection was TLS
	name    string
	session cookie.Token // the result of sessionOf for name
}

// Limits of the Cookie header cache. Idle connections must stay small, and caching is useless if the cookies keep changing.
const (
	maxPlaces      = 4 // door cookies per header
	maxCookieLine  = 2 << 10
	maxCookieLines = 32 // headers cached over the life of a connection
)

// cookiePlace is the position of a sessionCookie in its header.
type cookiePlace struct {
	kind, as                                   cookieKind
	start, end, name, nameEnd, value, valueEnd uint16
}

// recallCookies fills r.cookies from the connection's cache. It returns false if the header is not cached.
func (r *request) recallCookies(field int) bool {
	k, line := r.conn.cookies, r.Value(field)
	if k == nil || r.set.User.cookie != "" {
		return false
	}
	if k.pass != nil && (k.pass.set != r.set || !r.began.Before(k.pass.until)) || k.text != string(line) {
		return false
	}
	for i := range k.ours[:k.count] {
		p := &k.ours[i]
		r.cookies = append(r.cookies, sessionCookie{
			name: line[p.name:p.nameEnd], kind: p.kind, as: p.as, value: line[p.value:p.valueEnd], field: field, start: int(p.start), end: int(p.end),
		})
	}
	r.cookieLine = k
	return true
}

// rememberCookies caches the Cookie header and the session of a request that took the fast path. It does nothing for HTTP/2, whose
// requests run concurrently.
func (r *request) rememberCookies(session cookie.Token) {
	c, name := r.conn, r.set.sessionCookie()
	if k := r.cookieLine; k != nil && (k.pass == r.signedIn || k.pass == r.passByCookie()) && k.name == name && k.secure == r.client.secure {
		return
	}
	if c.by != nil || !r.KeepAlive || r.cookieFields != 1 || len(r.cookies) > maxPlaces || r.set.User.cookie != "" || c.cookieLines == maxCookieLines {
		return
	}
	line := r.Value(r.cookies[0].field)
	if len(line) > maxCookieLine {
		return
	}
	k := &cookieLine{
		text: string(line), count: uint8(len(r.cookies)), pass: r.passByCookie(), secure: r.client.secure, name: name, session: session,
	}
	offset := func(part []byte) uint16 { return uint16(cap(line) - cap(part)) } //nolint:gosec // part is a subslice of line
	for i := range r.cookies {
		s := &r.cookies[i]
		p := cookiePlace{kind: s.kind, as: s.as, start: uint16(s.start), end: uint16(s.end), name: offset(s.name), value: offset(s.value)} //nolint:gosec // at most maxCookieLine
		p.nameEnd, p.valueEnd = p.name+uint16(len(s.name)), p.value+uint16(len(s.value))                                                   //nolint:gosec // likewise
		k.ours[i] = p
	}
	c.cookies = k
	c.cookieLines++
	c.shareText(k.text)
}

// passByCookie returns the user's sign-in if it depends only on the cookies, and otherwise nil.
func (r *request) passByCookie() *knownPass {
	if r.inFrame() || r.byProgram() {
		return nil
	}
	return r.signedIn
}

// shareText saves memory by making the cached cookie values substrings of text, the whole Cookie header.
func (c *clientConn) shareText(text string) {
	share := func(part *string) {
		if at := strings.Index(text, *part); at >= 0 {
			*part = text[at : at+len(*part)]
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range c.checked {
		share(&c.checked[i].value)
	}
	for k := c.passes; k != nil; k = k.next {
		share(&k.value)
	}
}
