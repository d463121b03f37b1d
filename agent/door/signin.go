package door

import (
	"bytes"
	"errors"
	"net/http"
	"strings"
	"time"
	"unique"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
)

// knownPass is a verified sign-in cookie or token that a connection caches. It is immutable.
type knownPass struct {
	by    *signin.Settings // the settings under which it was verified
	set   *Settings        // the settings from which its grants and identity headers were computed
	outs  *pass.SignOuts
	keys  *Key                  // identifies the key ring at that time; keys known to a removed node become invalid
	asked unique.Handle[string] // the requested host as sent; interned, because connections share a few hosts

	mark    *session.SignIn // the session's owner may retain this pointer
	until   time.Time       // expiry, by the door's monotonic clock
	recheck time.Time
	name    []byte
	may     grant.Holder // set if the application has grants

	groups   string // the groups disclosed to engines; see AssertionSettings
	asserted []byte // cached value of the identity headers; see AssertionSettings.Lasting
	framed   bool   // a frame's cookie, which is valid only for some requests; see framePassOf

	value  string
	lapses time.Time  // expiry for a strict application, which may be before until
	pass   *pass.Pass // nil for a program's token
	next   *knownPass // the next entry in the connection's cache

	verified time.Time // when a program's token was checked
}

// maxKnownPasses limits the sign-in cookies cached per connection. Browsers use one connection for several hosts.
const maxKnownPasses = 4

// signOuts returns the cluster's sign-outs, or nil.
func (d *Door) signOuts() *pass.SignOuts {
	if d.cfg.SignOuts == nil {
		return nil
	}
	return d.cfg.SignOuts()
}

// passKeys returns a pointer that changes whenever the keys for sign-in cookies change.
func (d *Door) passKeys() *Key {
	if keys := d.cfg.PassKeys(); len(keys) > 0 {
		return &keys[0]
	}
	return nil
}

// passOf returns the request's valid sign-in cookie, or nil. An error means that this door does not have the cookie's key yet.
func (d *Door) passOf(r *request) (*knownPass, error) {
	if k := r.cookieLine; k != nil && k.pass != nil && k.pass.counts(r, d.signOuts(), d.passKeys()) {
		return k.pass, nil // recallCookies has checked the expiry
	}
	kind := signInCookieKind(r.signIn)
	for i := range r.cookies {
		if c := &r.cookies[i]; c.is(cookie.Pass, kind) {
			return r.conn.pass(d, r, c)
		}
	}
	return d.framePassOf(r)
}

// counts reports whether k was verified with the same settings, sign-outs, keys and host that apply to r.
func (k *knownPass) counts(r *request, outs *pass.SignOuts, keys *Key) bool {
	return k.by == r.signIn && k.set == r.set && k.outs == outs && k.keys == keys && k.asked.Value() == string(r.client.host)
}

// pass verifies a sign-in cookie and caches the result. It allocates only for a cookie that is new on this connection.
func (c *clientConn) pass(d *Door, r *request, in *sessionCookie) (*knownPass, error) {
	c = c.memory()
	outs, keys := d.signOuts(), d.passKeys()
	c.mu.Lock()
	defer c.mu.Unlock()
	known := 0
	for k := c.passes; k != nil; k = k.next {
		known++
		if k.counts(r, outs, keys) && k.value == string(in.value) && k.framed == (in.as == crossCookie) {
			if r.began.Before(k.until) {
				return k, nil
			}
			return nil, nil
		}
	}
	k, err := d.openPass(r, in, outs)
	if k == nil {
		return nil, err
	}
	if k.keys = keys; known < maxKnownPasses {
		k.next = c.passes
	}
	c.passes = k
	return k, nil
}

func (d *Door) openPass(r *request, in *sessionCookie, outs *pass.SignOuts) (*knownPass, error) {
	plain, handed, err := d.unsealPass(in)
	if errors.Is(err, pass.ErrNewKey) {
		return nil, err
	}
	if err != nil {
		return nil, nil
	}
	p, err := pass.Decode(plain)
	s, lenient := r.signIn, *r.signIn
	lenient.Strict = false // see identifyByPass
	if err != nil || !lenient.Accepts(p, s.CookieHost(string(r.client.host)), outs, d.wall()) {
		return nil, nil
	}
	now, wall, end := d.cfg.Now(), d.wall(), s.Expiry(p)
	k := &knownPass{
		by: s, set: r.set, asked: unique.Make(string(r.client.host)), outs: outs, value: string(in.value), pass: p, name: []byte(p.Name), mark: &session.SignIn{ID: p.ID, Revision: p.Revision, Until: end.Unix(), Origin: p.Origin()},
		until: now.Add(lenient.Expiry(p).Sub(wall)), lapses: now.Add(end.Sub(wall)), recheck: now.Add(s.Recheck - wall.Sub(p.At)),
	}
	if in.as == crossCookie {
		k.forFrame(now, wall.Sub(handed))
	}
	k.noteGroups(r, p.In)
	return k, nil
}

// noteGroups computes the grants and identity headers from the user's groups.
func (k *knownPass) noteGroups(r *request, in func(group string) bool) {
	if r.set.Grants != nil {
		k.may = *r.set.Grants.Holder(string(k.name), in)
	}
	a := &r.set.Assertion
	if k.groups = a.groupsOf(in); a.lasting {
		k.asserted = a.value(k.name, k.groups)
	}
}

// identifyByPass identifies the user by the sign-in cookie or token. If it returns page.SignInRequired, the slow path starts a sign-in.
func (d *Door) identifyByPass(r *request) *page.Problem {
	k, err := d.passOf(r)
	// Strict expiry is checked only here. The cookie stays valid for other applications, so signing out or in again must still
	// recognize it.
	if r.signIn.Strict && k != nil && !r.began.Before(k.lapses) {
		k = nil
	}
	if k != nil && !k.framed && r.set.frames() != nil && !r.speaksForUser() {
		k = nil
	}
	if r.tokenField != 0 {
		var pr *page.Problem
		if k, pr = d.programOf(r, k); pr != nil {
			return pr
		}
	}
	switch {
	case k == nil && err != nil:
		return page.UnknownKey
	case k != nil:
		if r.user, r.signedIn = k.name, k; r.set.Grants != nil {
			r.may = &k.may
		}
		if !r.began.Before(k.recheck) && r.startsRecheck() {
			return page.SignInRequired
		}
		return nil
	case r.hidesItsSite():
	case r.signIn.Open, r.set.Grants != nil: // grants may allow anonymous users
		return nil
	}
	return page.SignInRequired
}

// startsRecheck reports whether this request triggers a recheck that is due. Only page and frame loads do. The application's own
// frames are exempt if they could not sign in, which is the case with an external provider and no allowed embedding sites.
func (r *request) startsRecheck() bool {
	if r.loadsFrame() {
		return r.signIn.Frames != nil || r.signIn.Accounts != nil || !r.fromOwnPage()
	}
	return r.wants() == signin.ForPage
}

// wants returns what the response is for. Browsers send that in Sec-Fetch-Dest (Fetch Metadata), but only over TLS.
func (r *request) wants() signin.Destination {
	get := string(r.Method) == http.MethodGet
	dest, told := r.Get("sec-fetch-dest")
	switch string(dest) {
	case "document":
		told = false
	case "iframe", "frame", "embed", "object", "fencedframe":
		return signin.ForFrame
	}
	accept, _ := r.Get("accept")
	switch {
	case told, r.WebSocket, len(dest) == 0 && !bytes.Contains(accept, []byte("text/html")):
		return signin.ForData
	case get:
		return signin.ForPage
	case string(r.Method) == http.MethodPost:
		return signin.ForFormResult
	}
	return signin.ForData
}

// signInCookieKind returns the kind of the sign-in cookies. Over TLS, no other host can plant them. The kind depends on the settings
// rather than the request, so what a proxy reports about the connection does not matter.
func signInCookieKind(s *signin.Settings) cookieKind {
	if strings.HasPrefix(s.URL, "https:") {
		return hostCookie
	}
	return plainCookie
}

// pagesSignIn returns the settings for the sign-in pages on the request's host, or nil if the host has no such pages.
func (r *request) pagesSignIn() *signin.Settings {
	host := hostname.Normalize(string(r.client.host))
	g, own := r.set.Gate, r.set.signInAtHost(host, r.set.SignIn)
	if g != nil && (own == nil && r.set.Application.Name == "" || host == g.Host()) {
		return g
	}
	return own
}
