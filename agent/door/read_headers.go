package door

import (
	"bytes"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/wire/gzipped"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/fsm"
)

// The door's own headers. Engines and users may see the first group. The second group is used only between agents.
const (
	fieldNode      = "X-Usher-Node"
	fieldDoor      = "X-Usher-Door"       // name of the node where the user arrived
	fieldSession   = "X-Usher-Session"    // the short ID to engines, the full ID between agents
	fieldMovedFrom = "X-Usher-Moved-From" // name of the node that was lost
	fieldWaiting   = "X-Usher-Waiting"    // from an engine, and on to the entry door: the response is the page for a starting document

	fieldEngine     = "X-Usher-Engine"      // name of the owner's engine
	fieldOpen       = "X-Usher-Open"        // the session opens: "new", "move" or "key"
	fieldTrace      = "X-Usher-Trace"       // with "new" or "key": a session.TraceState
	fieldDecided    = "X-Usher-Decided"     // when the door chose the engine, by its own clock
	fieldAge        = "X-Usher-Age"         // age of the session in seconds
	fieldDocument   = "X-Usher-Document"    // document key, query-escaped
	fieldClient     = "X-Usher-Client"      // the user's address
	fieldUser       = "X-Usher-User"        // user name, query-escaped; absent for anonymous users
	fieldPass       = "X-Usher-Pass"        // the user's sign-in: a session.SignIn in hex
	fieldLeft       = "X-Usher-Left"        // the engine that the session left, and why
	fieldCookieOf   = "X-Usher-Cookie-Of"   // see session.Claim.CookieNode
	fieldMoves      = "X-Usher-Moves"       // with "move": the number of moves, including this one
	fieldAttempt    = "X-Usher-Attempt"     // with takePath: a session.MoveAttempt
	fieldMovedTo    = "X-Usher-Moved-To"    // with moved: the engine that has the session
	fieldTakesTurns = "X-Usher-Takes-Turns" // present if the body may pause while the client sends others
	fieldVia        = peers.HeaderVia       // the node to relay the request to; in a farewell, the stopping node
	fieldDeadFor    = "X-Usher-Dead-For"    // milliseconds since the engine died
	fieldHung       = "X-Usher-Hung"        // present if the engine is hung, or in a claim if another route has found it so
	fieldClosed     = "X-Usher-Closed"      // present if the engine has closed the connection, or in a claim if it did so before
	fieldLastTry    = "X-Usher-Last-Try"    // see session.Claim.IsLastTry
	fieldStale      = "X-Usher-Stale"       // present if that connection may only have been idle
	fieldUnread     = "X-Usher-Unread"      // present if the engine seems to have stopped before it read the request
	fieldSilent     = "X-Usher-Silent"      // present if no connection to the engine opens
	fieldShutFor    = "X-Usher-Shut-For"    // milliseconds until the circuit breaker allows a probe
	fieldSeat       = "X-Usher-Seat"        // with no_seat: what to tell the user, query-escaped
	fieldSeatFree   = "X-Usher-Seat-Free"   // milliseconds until a seat may be free
	fieldSeatCause  = "X-Usher-Seat-Cause"  // an fsm.SeatCause
	fieldSeatAway   = "X-Usher-Seat-Away"   // 1 if the owner could not reach the cluster
)

const usherPrefix = "X-Usher-"

// fieldAction is what the door does with a request header.
type fieldAction uint8

const (
	dropField       fieldAction = iota // remove it: it is hop-by-hop, rewritten or untrusted
	passField                          // forward it unchanged
	stripOurCookies                    // forward it without the door's cookies
	restoreTags                        // forward it with the engine's own ETags instead of those of compressed responses
	claimField                         // read it as part of another agent's claim
)

// knownField identifies a header that the door handles specially.
type knownField uint8

const (
	otherField knownField = iota
	authorizationField
	cookieField
	expectField
	forwardedField
	forwardedForField
	forwardedHostField
	forwardedProtoField
	forwardedOtherField // any other X-Forwarded-* header
	maxForwardsField
	framingField   // Host, Content-Length or Trailer, which are never copied
	proxyAuthField // proxy authentication, which the door does not use
	realIPField
	requestIDField
	teField
	usherField // X-Usher-...
)

// fieldOf classifies a header by its name.
func fieldOf(name []byte) knownField {
	switch n := len(name); {
	case n == 2 && http1.EqualFold(name, "te"):
		return teField
	case n == 4 && http1.EqualFold(name, "host"),
		n == 7 && http1.EqualFold(name, "trailer"),
		n == 14 && http1.EqualFold(name, "content-length"):
		return framingField
	case n == 6 && http1.EqualFold(name, "cookie"):
		return cookieField
	case n == 6 && http1.EqualFold(name, "expect"):
		return expectField
	case n == 9 && http1.EqualFold(name, "forwarded"):
		return forwardedField
	case n == 9 && http1.EqualFold(name, "x-real-ip"):
		return realIPField
	case n == 12 && http1.EqualFold(name, "x-request-id"):
		return requestIDField
	case n == 12 && http1.EqualFold(name, "max-forwards"):
		return maxForwardsField
	case n == 13 && http1.EqualFold(name, "authorization"):
		return authorizationField
	case n == 15 && http1.EqualFold(name, "x-forwarded-for"):
		return forwardedForField
	case n == 16 && http1.EqualFold(name, "x-forwarded-host"):
		return forwardedHostField
	case n == 17 && http1.EqualFold(name, "x-forwarded-proto"):
		return forwardedProtoField
	case foldedPrefix(name, "x-usher-"):
		return usherField
	case foldedPrefix(name, "x-forwarded-"):
		return forwardedOtherField
	case proxyAuth(name):
		return proxyAuthField
	}
	return otherField
}

// proxyAuth reports whether a header belongs to proxy authentication.
func proxyAuth(name []byte) bool {
	return foldedPrefix(name, "proxy-a") && (http1.EqualFold(name, "proxy-authorization") ||
		http1.EqualFold(name, "proxy-authenticate") || http1.EqualFold(name, "proxy-authentication-info"))
}

// readField parses header i of a user's request and returns what to do with it. It collects the headers that a proxy may have set
// in by.
func (r *request) readField(i int, by *proxyFields) fieldAction {
	name, trusted := r.Name(i), r.client.trusted
	switch fieldOf(name) {
	case cookieField: // read the cookies even if Connection lists Cookie as hop-by-hop, so that the session is not lost
		return r.readCookies(i)
	case requestIDField:
		by.id, by.ids = r.Value(i), by.ids+1
		return dropField
	case forwardedForField:
		by.forwardedFor = true
		return dropField
	case forwardedHostField:
		by.host = lastElement(r.Value(i))
		return dropField
	case forwardedProtoField:
		if by.scheme == schemeUnknown {
			by.scheme = readScheme(r.Value(i))
		}
		return dropField
	case usherField:
		if http1.EqualFold(name, tokenFieldName) {
			r.tokenField = i + 1
		}
		return dropField
	case framingField, proxyAuthField, realIPField:
		return dropField
	case forwardedField, forwardedOtherField:
		// Only a trusted proxy may set these. If the door strips a prefix, it writes X-Forwarded-Prefix itself.
		isOurs := r.prefix != nil && http1.EqualFold(name, "x-forwarded-prefix") || sameWord(name, fsm.HeaderMayRead404)
		if !trusted || isOurs {
			return dropField
		}
	case expectField:
		if r.Minor == 0 { // drop Expect, because HTTP/1.0 has no 1xx responses (RFC 9110 10.1.1)
			return dropField
		}
	case maxForwardsField: // ignored for methods other than OPTIONS (RFC 9110 7.6.2)
		if string(r.Method) == http.MethodOptions {
			r.needsSlowPath, r.lastHop = true, string(bytes.TrimLeft(r.Value(i), "0")) == ""
		}
	case teField:
		r.needsSlowPath = true
	case authorizationField:
		r.needsSlowPath = r.needsSlowPath || connectionAuth(r.Value(i))
		// Remove a program's token even if this application has no sign-in, because the token may be valid for another application.
		if r.readAuthorization(i) {
			return dropField
		}
	}
	// Drop hop-by-hop headers. Also drop an untrusted client's names with underscores, because CGI-like engines would read X_Real_IP as
	// X-Real-IP.
	if r.HopByHop(i) || !trusted && bytes.IndexByte(name, '_') >= 0 && !r.isMetadata(i) {
		return dropField
	}
	// Drop the client's value of a header in which the door itself tells the engine who the user is.
	if r.set.assertsIn(name) {
		return dropField
	}
	if r.set.URLHeader != "" && bytes.EqualFold(name, []byte(r.set.URLHeader)) {
		return dropField
	}
	if r.set.claimsIdentity(name, trusted) {
		if trusted && isPlainName(name) { // the proxy probably set this header on purpose, so note its removal for the log
			r.withheld = i + 1
		}
		return dropField
	}
	// Drop a header that the application's settings replace or remove. Also drop one that could make an engine serve another path than the
	// door has checked: one without a grant, one of another application, one outside of the engine's prefix, or the calls that save and
	// restore sessions.
	isChanged := len(r.set.Application.Request) > 0 && changes(r.set.Application.Request, name)
	checksPath := r.set.Grants != nil || r.set.Session.SaveEvery > 0 || r.set.EnginePrefix != ""
	evadesCheck := renamesPath(name) && (checksPath || r.hasProtectedNeighbor(nil))
	if isChanged || evadesCheck {
		return dropField
	}

	if r.set.Compress && gzipped.HasMarkedTag(name, r.Value(i)) {
		r.hasMarkedTag = r.hasMarkedTag || http1.EqualFold(name, "if-none-match")
		return restoreTags
	}
	return passField
}

// readAgentField is readField for a request from another agent.
func (r *request) readAgentField(i int) fieldAction {
	switch fieldOf(r.Name(i)) {
	case usherField:
		return claimField
	case framingField, proxyAuthField:
		return dropField
	case requestIDField:
		r.id = r.Value(i)
	case teField:
		r.needsSlowPath = true
	case authorizationField:
		r.needsSlowPath = r.needsSlowPath || connectionAuth(r.Value(i))
	}
	if r.HopByHop(i) {
		return dropField
	}
	return passField
}

// connectionAuth reports whether challenges or credentials name a connection-based scheme. A false positive costs only a
// connection.
func connectionAuth(v []byte) bool {
	for len(v) > 0 {
		var word []byte
		if i := bytes.IndexAny(v, " ,\t;"); i >= 0 {
			word, v = v[:i], v[i+1:]
		} else {
			word, v = v, nil
		}
		if http1.EqualFold(word, "ntlm") || http1.EqualFold(word, "negotiate") {
			return true
		}
	}
	return false
}

// appendFields appends the headers to forward on the fast path. For a user's request it adds those that describe the client and the
// user. The slow path uses header.
func (r *request) appendFields(dst []byte) []byte {
	for i, u := range r.actions {
		switch u {
		case passField:
			dst = r.AppendTo(dst, i)
		case restoreTags:
			dst = append(append(dst, r.Name(i)...), ": "...)
			dst = append(gzipped.AppendRestored(dst, r.Value(i)), '\r', '\n')
		case stripOurCookies:
			begin := len(dst)
			dst = append(dst, "Cookie: "...)
			at := len(dst)
			if dst = r.appendOthers(dst, i); len(dst) == at {
				dst = dst[:begin]
				continue
			}
			dst = append(dst, '\r', '\n')
		}
	}
	if r.conn.agent != "" {
		return dst
	}
	for _, f := range r.forwarded() {
		dst = append(append(append(append(dst, f.name...), ": "...), f.value...), '\r', '\n')
	}
	if r.sendsPrefix() {
		dst = append(append(append(dst, fieldPrefix+": "...), r.prefix...), '\r', '\n')
	}
	if r.mayReadNotFoundPage() {
		dst = append(dst, fsm.HeaderMayRead404+": 1\r\n"...)
	}
	if r.url != nil {
		dst = append(append(append(append(dst, r.set.URLHeader...), ": "...), r.url...), '\r', '\n')
	}
	return appendChanges(r.appendAssertion(dst), r.set.Application.Request)
}

// header returns the headers to forward on the slow path, selected from all. For a user's request it adds those that describe the
// client and the user.
func (r *request) header(all http.Header) http.Header {
	h := make(http.Header, len(all)+6)
	maps.Copy(h, all)
	for i, u := range r.actions {
		switch u {
		case dropField, claimField:
			delete(h, http.CanonicalHeaderKey(string(r.Name(i))))
		case stripOurCookies:
			delete(h, "Cookie")
		}
	}
	if te := all["Te"]; te != nil {
		h["Te"] = te // hop-by-hop, but package upstream uses it to announce support for trailers
	}
	if r.conn.agent != "" {
		return h
	}
	if cookies := r.otherCookies(); len(cookies) > 0 {
		h["Cookie"] = cookies
	}
	for _, f := range r.forwarded() {
		h[f.name] = []string{string(f.value)}
	}
	if r.sendsPrefix() {
		h[fieldPrefix] = []string{string(r.prefix)}
	}
	if r.mayReadNotFoundPage() {
		h[fsm.HeaderMayRead404] = []string{"1"}
	}
	if r.url != nil {
		h[r.set.URLHeader] = []string{string(r.url)}
	}
	r.assert(h)
	changeHeader(h, r.set.Application.Request)
	if v := h["Max-Forwards"]; len(v) == 1 && string(r.Method) == http.MethodOptions {
		if n, err := strconv.ParseUint(v[0], 10, 32); err == nil && n > 0 {
			h["Max-Forwards"] = []string{strconv.FormatUint(n-1, 10)}
		}
	}
	return h
}

// readURL sets r.url. It must be called before a prefix is stripped from the path.
func (r *request) readURL() {
	name := r.set.URLHeader
	// A client chooses its URL, so that must never reach a header that names the user. A header that the application sets also wins.
	if name == "" || r.set.assertsIn([]byte(name)) || changes(r.set.Application.Request, []byte(name)) {
		return
	}
	scheme, begin := "http://", len(r.scratch)
	if r.client.secure {
		scheme = "https://"
	}
	r.scratch = append(append(append(r.scratch, scheme...), r.client.host...), r.Path...)
	if r.Query != nil {
		r.scratch = append(append(r.scratch, '?'), r.Query...)
	}
	r.url = r.scratchSince(begin)
}

// fieldLine is a header that the door writes.
type fieldLine struct {
	name  string
	value []byte
}

// forwarded returns the headers that describe the client to the engine.
func (r *request) forwarded() [5]fieldLine {
	begin := len(r.scratch)
	if r.scratch = append(r.scratch, "http"...); r.client.secure {
		r.scratch = append(r.scratch, 's')
	}
	proto := r.scratchSince(begin)
	return [...]fieldLine{
		{"X-Forwarded-For", r.forwardedFor()}, {"X-Forwarded-Proto", proto},
		{"X-Forwarded-Host", r.client.host}, {"X-Real-Ip", r.client.addr.Text}, {page.HeaderRequestID, r.id},
	}
}

// isUsherField reports whether a header name begins with X-Usher-.
func isUsherField(name string) bool {
	return len(name) >= len(usherPrefix) && strings.EqualFold(name[:len(usherPrefix)], usherPrefix)
}

// dropUsher removes all X-Usher-* headers, so that an engine cannot pose as an agent and users do not see what agents exchange. It
// also removes Set-Cookie headers for sign-in cookies, which engines must not set.
func dropUsher(h http.Header) {
	for name, values := range h {
		switch {
		case isUsherField(name):
			delete(h, name)
		case name == "Set-Cookie" && slices.ContainsFunc(values, setsReserved[string]):
			h[name] = slices.DeleteFunc(slices.Clone(values), setsReserved[string])
		}
	}
}

// setsReserved reports whether a Set-Cookie header sets a reserved cookie. It skips a leading "=", because browsers send a nameless
// cookie back as just its value, which could imitate another cookie.
func setsReserved[T string | []byte](field T) bool {
	for len(field) > 0 && (field[0] == ' ' || field[0] == '\t' || field[0] == '=') {
		field = field[1:]
	}
	if len(field) >= len(hostPrefix) && string(field[:len(hostPrefix)]) == hostPrefix {
		field = field[len(hostPrefix):]
	}
	return len(field) >= len(cookie.Reserved) && string(field[:len(cookie.Reserved)]) == cookie.Reserved
}
