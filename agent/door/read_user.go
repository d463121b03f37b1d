package door

import (
	"bytes"
	"crypto/subtle"
	"errors"
	"net/http"
	"slices"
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
	"github.com/ushercluster/usher/agent/wire/http1"
)

// Identify returns the user for a value of the header or cookie in Settings.User, and when that result expires. The zero time means
// never, and the name "" means anonymous. An error refuses the request with 401. Identify is safe for concurrent use.
type Identify func(value string) (name string, until time.Time, err error)

// UserSettings say which header, cookie or service identifies the user. With the zero value, users are anonymous.
type UserSettings struct {
	lower   string // the header name in lowercase
	folded  string // the header name, normalized by foldName
	cookie  string // name of a cookie to use instead of a header
	proxied bool
	service *authService // if set, it is used instead of a header or cookie

	// StreamLife is how long a stream may stay open after the last valid token that a proxy has added. See streamEnd.
	StreamLife time.Duration

	Required bool     // requests in which the header or cookie names no user are refused
	Identify Identify // if set, it overrides Config.Identify
}

// UserHeader returns settings that read the user from a header. If proxied is true, the header is accepted only from trusted
// networks and is otherwise removed, because engines may trust it too.
func UserHeader(name string, proxied bool) UserSettings {
	return UserSettings{lower: strings.ToLower(name), folded: string(foldName(nil, []byte(name))), proxied: proxied}
}

// UserCookie returns settings that read the user from a cookie.
func UserCookie(name string) UserSettings { return UserSettings{cookie: name} }

func (u *UserSettings) none() bool { return u.lower == "" && u.cookie == "" }

// readsToken reports whether clients identify their users with a token of their own.
func (u *UserSettings) readsToken() bool { return !u.none() && !u.proxied }

// refuseAnonymous returns the problem of a request that names no user, or nil if it may continue.
func (u *UserSettings) refuseAnonymous() *page.Problem {
	switch {
	case !u.Required:
		return nil
	case u.proxied: // No credential would help a client that has bypassed the proxy.
		return page.NoUser
	}
	return page.NoToken
}

// reads reports whether the user is read from the named header.
func (u *UserSettings) reads(name []byte) bool {
	return u.lower != "" && len(name) == len(u.lower) && http1.EqualFold(name, u.lower)
}

// identifiedUser caches a result of Identify, so that a token is not verified for every request on a connection.
type identifiedUser struct {
	by    *Settings // the settings under which it was verified
	value string
	name  []byte    // never changed
	ends  time.Time // when the token expires; zero for never
	until time.Time // when the value must be verified again
}

// verifiedFor is how long a connection caches a verified token. It is limited because the token's key may be revoked.
const verifiedFor = time.Minute

func (s *identifiedUser) holds(set *Settings, now time.Time) bool {
	return s.by == set && now.Before(s.until)
}

// identifyUser sets r.user. It returns a problem if the request cannot be authenticated.
func (d *Door) identifyUser(r *request) *page.Problem {
	if r.signIn != nil {
		return d.identifyByPass(r)
	}
	u := &r.set.User
	if u.service != nil {
		return problemAuthPending
	}
	identify := u.Identify
	if identify == nil {
		identify = d.cfg.Identify
	}
	// Anyone could forge a proxy's header, so it is ignored unless it comes from a trusted network.
	if u.none() || identify == nil || u.proxied && !r.client.trusted {
		return u.refuseAnonymous()
	}
	value, times := r.userValue()
	switch {
	case times > 1: // refuse several values, because the door and the engine might read different ones
		return page.BadRequest
	case len(value) == 0:
		return u.refuseAnonymous()
	}
	name, ends, err := r.conn.user(identify, r.set, value, r.began)
	if err != nil {
		d.log.Debug().Err(err).Bytes(fieldLogClient, r.client.addr.Text).Msg("cannot identify the user")
		return page.BadToken
	}
	if len(name) == 0 {
		return u.refuseAnonymous()
	}

	r.user, r.tokenEnds = name, r.streamEnd(ends, d.wall)
	return nil
}

// streamEnd returns until when a token that expires at ends keeps the streams of its session open. A proxy signs short-lived tokens, and
// cannot add a newer one to a WebSocket. A client that holds its own token, in Authorization or a cookie, can send a request instead.
func (r *request) streamEnd(ends time.Time, now func() time.Time) time.Time {
	u := &r.set.User
	isFromProxy := r.client.trusted && u.cookie == "" && u.lower != "authorization"
	if ends.IsZero() || !isFromProxy {
		return ends
	}

	// Rounding spares the session's owner a renewal in every second.
	extended := now().Truncate(noteAgain * time.Second).Add(u.StreamLife)
	return slices.MaxFunc([]time.Time{ends, extended}, time.Time.Compare)
}

// userValue returns the value of the header or cookie that identifies the user, and how often it occurs.
func (r *request) userValue() (value []byte, times int) {
	u := &r.set.User
	if u.cookie == "" {
		for i := r.Find(u.lower, 0); i >= 0; i = r.Find(u.lower, i+1) {
			value = r.Value(i)
			times++
		}
		return value, times
	}
	return r.userCookie.value, r.userCookie.times
}

// userCookie is the request's cookie that identifies the user.
type userCookie struct {
	value []byte // the last value, if there are several
	times int
}

// readUserCookie records a name=value pair if it is the cookie that identifies the user.
func (r *request) readUserCookie(pair []byte) {
	if name, value, _ := bytes.Cut(trimBlank(pair), []byte("=")); string(name) == r.set.User.cookie {
		r.userCookie = userCookie{value, r.userCookie.times + 1}
	}
}

// user calls identify and caches the result. It allocates only for a value that is not cached.
func (c *clientConn) user(identify Identify, set *Settings, value []byte, now time.Time) ([]byte, time.Time, error) {
	c = c.cacheOwner()
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := &c.identified; s.value == string(value) && s.holds(set, now) {
		return s.name, s.ends, nil
	}
	text := string(value)
	name, ends, err := identify(text)
	if err != nil {
		return nil, time.Time{}, err
	}
	until := now.Add(verifiedFor)
	if !ends.IsZero() && ends.Before(until) {
		until = ends
	}
	c.identified = identifiedUser{set, text, []byte(name), ends, until}
	return c.identified.name, ends, nil
}

// knownPass is a verified sign-in cookie or token that a connection caches. It is immutable.
type knownPass struct {
	signIn *signin.Settings // the settings under which it was verified
	set    *Settings        // the settings from which its grants and identity headers were computed
	outs   *pass.SignOuts
	keys   *Key                  // identifies the key ring at that time; keys known to a removed node become invalid
	host   unique.Handle[string] // the requested host as sent; interned, because connections share a few hosts

	mark    *session.SignIn // the session's owner may retain this pointer
	until   time.Time       // expiry, by the door's monotonic clock
	recheck time.Time
	renew   time.Time // see signin.Settings.Renewal
	name    []byte
	grants  grant.Holder // set if the application has grants
	in      func(group string) bool

	groups   string // the groups disclosed to engines; see AssertionSettings
	asserted []byte // cached value of the identity headers; see AssertionSettings.Lasting
	framed   bool   // a frame's cookie, which is valid only for some requests; see framePassOf

	value       string
	strictUntil time.Time  // expiry for a strict application, which may be before until
	pass        *pass.Pass // nil for a program's token
	next        *knownPass // the next entry in the connection's cache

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
	if k := r.cookieLine; k != nil && k.pass != nil && k.pass.matches(r, d.signOuts(), d.passKeys()) {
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

// matches reports whether k was verified with the same settings, sign-outs, keys and host that apply to r.
func (k *knownPass) matches(r *request, outs *pass.SignOuts, keys *Key) bool {
	return k.signIn == r.signIn && k.set == r.set && k.outs == outs && k.keys == keys && k.host.Value() == string(r.client.host)
}

// pass verifies a sign-in cookie and caches the result. It allocates only for a cookie that is new on this connection.
func (c *clientConn) pass(d *Door, r *request, in *sessionCookie) (*knownPass, error) {
	c = c.cacheOwner()
	outs, keys := d.signOuts(), d.passKeys()
	c.mu.Lock()
	defer c.mu.Unlock()
	known := 0
	for k := c.passes; k != nil; k = k.next {
		known++
		if k.matches(r, outs, keys) && k.value == string(in.value) && k.framed == (in.as == crossCookie) {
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
	// A full cache starts over with this entry.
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
	lenient.Strict = false // ignore strict expiry here, because identifyByPass checks it
	if err != nil || !lenient.Accepts(p, s.CookieHost(string(r.client.host)), outs, d.wall()) {
		return nil, nil
	}
	now, wall, end := d.cfg.Now(), d.wall(), s.Expiry(p)
	k := &knownPass{
		signIn: s, set: r.set, host: unique.Make(string(r.client.host)), outs: outs, value: string(in.value), pass: p, name: []byte(p.Name),
		mark:  &session.SignIn{ID: p.ID, Revision: p.Revision, Until: end.Unix(), Origin: p.Origin()},
		until: now.Add(lenient.Expiry(p).Sub(wall)), strictUntil: now.Add(end.Sub(wall)), recheck: now.Add(s.Recheck - wall.Sub(p.At)),
		renew: now.Add(s.Renewal(p).Sub(wall)),
	}
	if in.as == crossCookie {
		k.forFrame(now, wall.Sub(handed))
	}
	k.noteGroups(r, func(group string) bool { return d.signOuts().InGroup(p, group) }) // Open streams call this again later.
	return k, nil
}

// noteGroups stores in k what follows from the user's groups: the user's grants, the groups to tell engines and, if it may be cached, the
// value of the identity headers. The function in reports whether the user belongs to a group.
func (k *knownPass) noteGroups(r *request, in func(group string) bool) {
	if k.in = in; r.set.Grants != nil {
		k.grants = *r.set.Grants.Holder(string(k.name), in)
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
	if r.signIn.Strict && k != nil && !r.began.Before(k.strictUntil) {
		k = nil
	}
	if k != nil && !k.framed && r.set.frames() != nil && !r.acceptsOrdinaryPass() {
		k = nil
	}
	if r.tokenField != 0 {
		var pr *page.Problem
		if k, pr = d.programOf(r, k); pr != nil {
			return pr
		}
	}
	switch {
	case k == nil && err != nil: // the cookie may be valid, but this door does not have its key yet
		return page.UnknownKey
	case k != nil:
		if r.user, r.signedIn = k.name, k; r.set.Grants != nil {
			r.grants = &k.grants
		}
		rechecks := !r.began.Before(k.recheck) && r.startsRecheck()
		renews := !r.signIn.Open && !r.began.Before(k.renew) && r.destination() == signin.ForPage
		if rechecks || renews {
			return page.SignInRequired
		}
		return nil
	// The embedding site could not be verified, so send the sign-in page, which reloads the frame, even if anonymous users are allowed.
	case r.embedderUnknown():
	case r.signIn.Open, r.set.Grants != nil: // continue as anonymous; if there are grants, they decide later what is allowed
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
	return r.destination() == signin.ForPage
}

// destination returns what the response is for. Browsers send that in Sec-Fetch-Dest (Fetch Metadata), but only over TLS.
func (r *request) destination() signin.Destination {
	get := string(r.Method) == http.MethodGet
	dest, told := r.Get("sec-fetch-dest")
	switch string(dest) {
	case "document":
		told = false // a top-level page; the method decides below
	case "iframe", "frame", "embed", "object", "fencedframe":
		return signin.ForFrame
	}
	accept, _ := r.Get("accept")
	switch {
	// Without Sec-Fetch-Dest, only the Accept header shows that a browser is loading a page.
	case told, r.WebSocket, len(dest) == 0 && !asksForPage(accept):
		return signin.ForData
	case get:
		return signin.ForPage
	case string(r.Method) == http.MethodPost:
		return signin.ForFormResult
	}
	return signin.ForData
}

// asksForPage reports whether an Accept header asks for HTML. Java's HttpURLConnection does so by default, whatever the program wants.
// User-Agent must not decide, because text browsers and scripts that fill in the sign-in form do not call themselves Mozilla.
func asksForPage(accept []byte) bool {
	const javaDefault = "text/html, image/gif, image/jpeg, *"
	return bytes.Contains(accept, []byte("text/html")) && !bytes.HasPrefix(accept, []byte(javaDefault))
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

// Programs cannot sign in interactively. Instead of a sign-in cookie they send a token, which engines never see:
//
//	Authorization: Bearer ushd_…   a user token issued by the cluster
//	Authorization: Basic …         the same, as the password; see read_basic.go
//	X-Usher-Token: ushd_…          the same, if the engine needs Authorization for itself
//	Authorization: Bearer eyJ…     a signed token, if the site allows them and there is no sign-in cookie
//
// Any other Authorization header is forwarded to the engine. Each token has one session, so programs do not need cookies.

const (
	tokenFieldName  = "x-usher-token"
	userTokenPrefix = "ushd_"
	apiTokenPrefix  = "usht_"
	loginPrefix     = "ushl_"
)

// bearerToken returns the token in an Authorization header (RFC 6750 2.1), or nil for other schemes.
func bearerToken(value []byte) []byte {
	scheme, token, _ := bytes.Cut(value, []byte(" "))
	if !http1.EqualFold(scheme, "bearer") {
		return nil
	}
	return trimBlank(token)
}

// readAuthorization remembers header i if it may hold a token, and reports whether the cluster issued that token. That includes the
// tokens of the admin API, which laptops still send to a host after the console has left it.
func (r *request) readAuthorization(i int) bool {
	token := r.tokenIn(r.Value(i))
	ours := bytes.HasPrefix(token, []byte(userTokenPrefix))
	if ours || len(token) > 0 && r.tokenField == 0 {
		r.tokenField = i + 1
	}
	return isClusterToken(token)
}

// byProgram reports whether a token identified the user.
func (r *request) byProgram() bool { return r.signedIn != nil && r.signedIn.pass == nil }

// programOf identifies the user of a request that may carry a token. browser is the user from the sign-in cookie, or nil. A token
// meant for the door takes precedence over the cookie.
func (d *Door) programOf(r *request, browser *knownPass) (*knownPass, *page.Problem) {
	field := r.tokenField - 1
	token, meant := r.Value(field), true
	if !http1.EqualFold(r.Name(field), tokenFieldName) {
		token = r.tokenIn(token)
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
		return nil, &page.Problem{
			Status: http.StatusUnauthorized, Code: page.BadToken.Code, Title: "This token is not valid: " + err.Error() + ".",
		}
	}
	// The token may be meant for the engine, so the request continues as anonymous.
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
	c = c.cacheOwner()
	outs := d.signOuts()
	c.mu.Lock()
	defer c.mu.Unlock()
	// Compare in constant time, because behind a proxy the connection's next request may come from another user.
	if k := c.program; k != nil && k.matches(r, outs, nil) && r.began.Before(k.until) && r.began.Sub(k.verified) < verifiedFor &&
		subtle.ConstantTimeCompare([]byte(k.value), token) == 1 {
		return k, nil
	}
	p, err := r.signIn.Programs(string(token))
	if err != nil {
		return nil, err
	}
	until := d.cfg.Now().Add(p.Until.Sub(d.wall()))
	k := &knownPass{
		signIn: r.signIn, set: r.set, host: unique.Make(string(r.client.host)), outs: outs, value: string(token),
		name: []byte(p.User), until: until, recheck: until, renew: until,
		mark: &session.SignIn{ID: p.ID, Revision: session.ProgramRevision, Until: p.Until.Unix()},
	}
	k.verified = r.began
	k.noteGroups(r, func(group string) bool {
		return slices.Contains(p.Groups, group) && d.signOuts().TokenKeeps(p.ID, group)
	})
	c.program = k
	return k, nil
}
