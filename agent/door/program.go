package door

import (
	"bytes"
	"crypto/subtle"
	"math"
	"net/http"
	"slices"
	"unique"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// Programs cannot sign in interactively. Instead of a sign-in cookie they send a token, which engines never see:
//
//	Authorization: Bearer ushd_…   a user token issued by the cluster
//	X-Usher-Token: ushd_…          the same, if the engine needs Authorization for itself
//	Authorization: Bearer eyJ…     a signed token, if the site allows them and there is no sign-in cookie
//
// Any other Authorization header is forwarded to the engine. Each token has one session, so programs do not need cookies.

const (
	tokenFieldName  = "x-usher-token"
	userTokenPrefix = "ushd_"
)

// bearerToken returns the token in an Authorization header (RFC 6750 2.1), or nil for other schemes.
func bearerToken(value []byte) []byte {
	scheme, token, _ := bytes.Cut(value, []byte(" "))
	if !http1.EqualFold(scheme, "bearer") {
		return nil
	}
	return trimBlank(token)
}

// readAuthorization remembers header i if it may hold a token, and reports whether the cluster issued that token.
func (r *request) readAuthorization(i int) bool {
	token := bearerToken(r.Value(i))
	ours := bytes.HasPrefix(token, []byte(userTokenPrefix))
	if ours || len(token) > 0 && r.tokenField == 0 {
		r.tokenField = i + 1
	}
	return ours
}

// byProgram reports whether a token identified the user.
func (r *request) byProgram() bool { return r.signedIn != nil && r.signedIn.pass == nil }

// programOf identifies the user of a request that may carry a token. browser is the user from the sign-in cookie, or nil. A token
// meant for the door takes precedence over the cookie.
func (d *Door) programOf(r *request, browser *knownPass) (*knownPass, *page.Problem) {
	field := r.tokenField - 1
	token, meant := r.Value(field), true
	if !http1.EqualFold(r.Name(field), tokenFieldName) {
		token = bearerToken(token)
		meant = bytes.HasPrefix(token, []byte(userTokenPrefix))
	}
	if !meant && browser != nil || r.signIn.Programs == nil {
		return browser, nil
	}
	k, err := r.conn.programPass(d, r, token)
	switch {
	case err == nil:
		r.actions[field] = dropField
		r.ignoreCookies()
		return k, nil
	case meant:
		return nil, &page.Problem{Status: http.StatusUnauthorized, Code: page.BadToken.Code, Title: "This token is not valid: " + err.Error() + "."}
	}
	d.log.Debug().Err(err).Bytes(fieldLogClient, r.client.addr.Text).Msg("the token in Authorization is not a valid program token")
	return nil, nil
}

// ignoreCookies makes the door ignore its own cookies but still strip them. A session ends with the sign-in or token that used it
// last, so a program must not join a browser's session.
func (r *request) ignoreCookies() {
	r.cookieLine = nil
	for i := range r.cookies {
		r.cookies[i].name, r.cookies[i].kind = nil, reservedCookie
	}
}

// programPass verifies a token and caches the result.
func (c *clientConn) programPass(d *Door, r *request, token []byte) (*knownPass, error) {
	c = c.memory()
	outs := d.signOuts()
	c.mu.Lock()
	defer c.mu.Unlock()
	// Compare in constant time, because behind a proxy the connection's next request may come from another user.
	if k := c.program; k != nil && k.counts(r, outs, nil) && r.began.Before(k.until) && r.began.Sub(k.verified) < verifiedFor &&
		subtle.ConstantTimeCompare([]byte(k.value), token) == 1 {
		return k, nil
	}
	p, err := r.signIn.Programs(string(token))
	if err != nil {
		return nil, err
	}
	until := d.cfg.Now().Add(p.Until.Sub(d.wall()))
	k := &knownPass{
		by: r.signIn, set: r.set, asked: unique.Make(string(r.client.host)), outs: outs, value: string(token), name: []byte(p.User), until: until, recheck: until,
		mark: &session.SignIn{ID: p.ID, Revision: math.MaxUint64, Until: p.Until.Unix()}, // signing out does not stop a user's programs
	}
	k.verified = r.began
	k.noteGroups(r, func(group string) bool { return slices.Contains(p.Groups, group) })
	c.program = k
	return k, nil
}
