package door

import (
	"bytes"
	"crypto/subtle"
	"math"
	"net/http"
	"slices"
	"time"
	"unique"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// Programs cannot sign in. They show a token in place of a pass, which engines never see:
//
//	Authorization: Bearer ushd_…    a user's token, made by the cluster
//	X-Usher-Token: ushd_…           the same, where Authorization is for the engine
//	Authorization: Bearer eyJ…      a signed token, where the site wants that, and no browser is signed in
//
// Any other Authorization is the engine's. A token has one session, so that programs need keep no cookies.

// Programs tell whom a token stands for. The error says why for nobody; it is shown to whoever has sent the token. It is safe for
// concurrent use.
type Programs func(token string) (*Program, error)

// Program comes in a user's name.
type Program struct {
	ID     uint64 // by which pass.SignOuts end it; never 0
	User   string
	Groups []string // as grant.Group has them
	Until  time.Time
}

const (
	tokenFieldName  = "x-usher-token"
	userTokenPrefix = "ushd_"
)

// bearerToken is the token in an Authorization field (RFC 6750 2.1); nil for another scheme.
func bearerToken(value []byte) []byte {
	scheme, token, _ := bytes.Cut(value, []byte(" "))
	if !http1.EqualFold(scheme, "bearer") {
		return nil
	}
	return trimBlank(token)
}

// readAuthorization notes a field that may hold a token, and reports whether that is one of the cluster's own.
func (r *request) readAuthorization(i int) bool {
	token := bearerToken(r.Value(i))
	ours := bytes.HasPrefix(token, []byte(userTokenPrefix))
	if ours || len(token) > 0 && r.tokenField == 0 {
		r.tokenField = i + 1
	}
	return ours
}

// byProgram reports whether a token says who asks.
func (r *request) byProgram() bool { return r.signedIn != nil && r.signedIn.pass == nil }

// programOf is who asks with a field that may hold a token. browser is who is signed in, nil for nobody: a token that is meant for
// the door takes their place.
func (d *Door) programOf(r *request, browser *knownPass) (*knownPass, *problem) {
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
		return nil, &problem{Status: http.StatusUnauthorized, Code: problemToken.Code, Title: "This token does not count: " + err.Error() + "."}
	}
	d.log.Debug().Err(err).Bytes(fieldLogClient, r.client.addr.text).Msg("the token in Authorization is none of a program")
	return nil, nil
}

// ignoreCookies has those of the door mean nothing; engines still do not get them. A session ends by the pass or token that came last,
// so a program must not enter that of a browser.
func (r *request) ignoreCookies() {
	r.cookieLine = nil
	for i := range r.cookies {
		r.cookies[i].name, r.cookies[i].kind = nil, reservedCookie
	}
}

// programPass checks a token, or remembers that it did.
func (c *clientConn) programPass(d *Door, r *request, token []byte) (*knownPass, error) {
	c = c.memory()
	outs := d.signOuts()
	c.mu.Lock()
	defer c.mu.Unlock()
	// In constant time: behind a proxy the connection's next request may be anybody's.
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
		mark: &passMark{id: p.ID, revision: math.MaxUint64, until: p.Until.Unix()}, // who signs out leaves their programs running
	}
	k.verified = r.began
	k.noteGroups(r, func(group string) bool { return slices.Contains(p.Groups, group) })
	c.program = k
	return k, nil
}
