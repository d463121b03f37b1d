package door

import (
	"strings"

	"github.com/ushercluster/usher/agent/auth/cookie"
)

// cookieLine is a Cookie field that has come over a connection, with what was made of it. Browsers send the same with each request:
// it is compared once then, instead of being read and opened piece by piece. It never changes.
type cookieLine struct {
	text  string
	count uint8
	ours  [maxPlaces]cookiePlace
	pass  *knownPass // that is among them, and counts for all requests; nil when none is

	secure  bool // the user's connection was TLS
	name    string
	session cookie.Token // what sessionOf found for that name
}

// newCookieLine has a copy of the pass right behind it: both are seldom in the processor's caches, and so are waited for once.
func newCookieLine(pass *knownPass) *cookieLine {
	if pass == nil {
		return new(cookieLine)
	}
	both := &struct {
		line cookieLine
		pass knownPass
	}{pass: *pass}
	both.line.pass, both.pass.value, both.pass.next = &both.pass, "", nil
	return &both.line
}

// Bounds of what is remembered: idle connections have to stay small, and browsers whose cookies change all the time gain nothing.
const (
	maxPlaces      = 4 // of our cookies
	maxCookieLine  = 2 << 10
	maxCookieLines = 32 // of a connection, one after the other
)

// cookiePlace is where a sessionCookie stands in its field.
type cookiePlace struct {
	kind, as                                   cookieKind
	start, end, name, nameEnd, value, valueEnd uint16
}

// recallCookies is readCookies for a field that the connection remembers; false when it does not.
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

// rememberCookies notes the Cookie field of a request that took the fast path, in that session. Over HTTP/2 requests come beside
// each other: nothing is noted.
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
	k := newCookieLine(r.passByCookie())
	k.text, k.count, k.secure, k.name, k.session = string(line), uint8(len(r.cookies)), r.client.secure, name, session
	offset := func(part []byte) uint16 { return uint16(cap(line) - cap(part)) } //nolint:gosec // parts of a slice have less behind them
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

// passByCookie is the pass by which the user is signed in, if that depends on the cookies alone.
func (r *request) passByCookie() *knownPass {
	if r.inFrame() || r.byProgram() {
		return nil
	}
	return r.signedIn
}

// shareText has what is remembered of single cookies stand in a text that has them all.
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
