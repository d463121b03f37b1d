package door

import (
	"bytes"
	"context"
	"crypto/sha256"
	"net/http"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement/document"
)

// chosenKey begins a key that a client has sent, so that it never equals one that the door has made.
const chosenKey = "client-key\x00"

// programKey is the key of all programs that identify their user with a token.
const programKey = "program"

// clientKey returns the key that identifies the session of a client without cookies, or "".
func (x *exchange) clientKey() string {
	set, key := &x.set.Session, ""
	if set.ClientKeyHeader != "" {
		key = x.r.Header.Get(set.ClientKeyHeader)
	}
	if key == "" && set.ClientKeyQuery != "" {
		key = string(appendParameter(nil, x.req.Query, set.ClientKeyQuery, document.Names{}))
	}
	switch {
	case key != "" && strings.IndexByte(key, 0) < 0: // Ignore a key that contains NUL, because NUL separates the parts of the hash input.
		return chosenKey + key
	case x.req.byProgram(), x.programWithJWT(): // one constant key suffices, because sessionOfKey gives each user a separate session
		return programKey
	// Use a separate prefix for edges, so that an edge cannot enter an inside client's session by claiming its address.
	case set.ClientKeyAddress && x.req.conn.edge:
		return "edge-address\x00" + string(x.req.client.addr.Text)
	case set.ClientKeyAddress && x.req.client.addr.IP.IsValid():
		return "client-address\x00" + string(x.req.client.addr.Text)
	}
	return ""
}

// learnsKeys reports whether a response may issue a key. Only the slow path looks for that.
func (s *SessionSettings) learnsKeys() bool {
	return s.ClientKeyHeader != "" && !strings.EqualFold(s.ClientKeyHeader, "Authorization")
}

// hasIssuedKey reports whether the request has a key that only an engine can have issued. That takes precedence over a cookie, because a
// client with one cookie jar may have sessions on several engines.
func (x *exchange) hasIssuedKey() bool {
	name := x.set.Session.ClientKeyHeader
	return strings.EqualFold(name, "Mcp-Session-Id") && x.r.Header.Get(name) != ""
}

// programWithJWT reports whether a program has sent its user's JWT with user.source jwt. A proxy adds the same header to the requests of
// browsers, which must each keep their own session, and all of which call themselves Mozilla.
func (x *exchange) programWithJWT() bool {
	agent, _ := x.req.Get("user-agent")
	fromHeader := x.user != "" && x.req.signIn == nil && x.set.User.lower != "" && !x.set.User.proxied
	return fromHeader && !bytes.HasPrefix(agent, []byte("Mozilla/"))
}

// sessionOfKey returns the session ID that belongs to a client key, or false if there is none. The ID separates applications, users, and
// the sign-ins of one user, so that each sign-out ends only its own sessions.
func (s *Settings) sessionOfKey(key, document, user string, by session.SignIn) (session.ID, bool) {
	if s.Session.Scope != ScopeDocument {
		document = ""
	}
	// NUL separates the parts of the hash input. With a NUL in the document's name, a client could imitate another user.
	if key == "" || strings.IndexByte(document, 0) >= 0 {
		return session.ID{}, false
	}
	text := key + "\x00" + document
	switch {
	case user == "":
	case by.ID != 0:
		text += "\x00pass\x00" + strconv.FormatUint(by.ID, 16) + "\x00" + user
	default:
		text += "\x00user\x00" + user
	}
	if s.Application.Name != "" {
		text += "\x00application\x00" + s.Application.Name
	}
	sum := sha256.Sum256([]byte(text))
	return session.ID(sum[:16]), true
}

// bindKey finds the session of a client key, or places a new one.
func (x *exchange) bindKey(ctx context.Context, key session.ID) (balancer.Binding, *page.Problem) {
	// The session may have ended since this door found it, and a streamed body could not be sent again.
	if b, ok := x.d.balancer.KnownKey(key); ok && !x.body.streamed() {
		return b, nil
	}
	return x.findKey(ctx, key, x.search(nil))
}

// findKey is like bindKey, but always asks the owners.
func (x *exchange) findKey(ctx context.Context, key session.ID, s balancer.Search) (balancer.Binding, *page.Problem) {
	end, ok := x.beginWait()
	defer end()
	if !ok {
		return balancer.Binding{}, page.OwnerUnreachable
	}
	w := x.placeRequest(key, x.d.wall(), session.OpenKey, s.Exclude)
	if t, ok := x.cookies.current(); ok && x.hasIssuedKey() { // An unknown key may have been issued before the doors learned keys.
		w.Former.Engine = t.Engine
	} else if x.clientKey() == programKey { // A user's program is like another device of theirs.
		w.Former = x.engineOfUser(ctx, s.Exclude)
	}
	return x.d.balancer.PlaceKey(ctx, w, s)
}

// learnKey makes a key that the engine has issued in a response lead to the request's session. The owner calls it before it forwards the
// response, so that the key works at every door by the time the client has it.
func (s *Settings) learnKey(l *session.Lease, c session.Claim, request, response http.Header) {
	name := s.Session.ClientKeyHeader
	if name == "" {
		return
	}
	// An engine that repeats the request's key has not issued it, and the session may be a cookie's.
	if key := response.Get(name); key != "" && key != request.Get(name) {
		if id, ok := s.sessionOfKey(chosenKey+key, c.Document, c.User, c.SignIn); ok {
			l.Learn(id)
		}
	}
}
