package admin

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"net/http"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/fsm"
)

func signIn(c *call, in api.SignIn) (api.Whoami, error) {
	if c.from != originTCP {
		return api.Whoami{}, invalid("signing in is only possible over TCP", "requests on the socket need no sign-in")
	}
	v, now := c.s.cfg.Backend.View(), c.now()
	who, why := c.s.tokens.check(v, in.Token, now)
	if why != "" {
		return api.Whoami{}, c.rejectCredential(why)
	}
	row := v.Token(who.id)
	p := &tokenCookie{cookieTimes: cookieTimes{now, now}, signedOut: row.SignedOut, tokenProof: tokenProof{who.id, [32]byte(row.Hash)}}
	text, err := c.s.sealTokenCookie(p)
	if err != nil {
		return api.Whoami{}, withRetry(problem(http.StatusServiceUnavailable, api.CodeNoQuorum, "this node has no key for sign-ins yet", "wait until it has connected to the other nodes"))
	}
	c.caller = who
	out, err := whoami(c)
	if err == nil {
		c.setCookie(text)
	}
	return out, err
}

// signOut clears the sign-in cookie. For a user of the identity provider, it also revokes the sign-in, so that copies of the cookie
// or token stop working.
func signOut(c *call, _ api.Nothing) (api.Nothing, error) {
	if c.from != originTCP {
		return api.Nothing{}, nil
	}
	text, given := bearer(c.r.Header)
	if !given {
		text = c.cookieValue()
	}
	c.setCookie("")
	// This includes a user who has lost their role, because they may get it back.
	if who, _ := c.s.checkCredential(c.s.cfg.Backend.View(), text, c.now()); who.user != nil {
		return api.Nothing{}, c.s.revokeSignIn(c.boundedContext(), who.user)
	}
	return api.Nothing{}, nil
}

// revokeSignIn revokes one sign-in of a user. This node proposes the command in its own name.
func (s *Server) revokeSignIn(ctx context.Context, p *userCookie) error {
	b := s.cfg.Backend
	cmd := &fsm.EndPass{Node: b.ID(), User: p.Name, Pass: p.id}
	_, err := b.Apply(ctx, fsm.Proposal{Known: b.View().Revision(), Actor: fsm.Actor{Kind: fsm.ActorNode, ID: string(b.ID()), Via: b.ID()}, Command: cmd})
	return err
}

// Sealer encrypts sign-in cookies, so that only the cluster's nodes can read or create them. Any node can open what another has
// sealed. It is safe for concurrent use.
type Sealer interface {
	Seal(plain []byte) ([]byte, error)
	Open(sealed []byte) ([]byte, error)
}

// tokenCookie is the content of the sign-in cookie of a browser that signed in with a token. Scripts cannot read the cookie. It
// contains the token's hash, as stored in the state, but not its secret. Every node can decrypt it, so a follower forwards the
// cookie instead of the token, and the leader checks it again.
//
//	"ushp_" base64url(sealed: signedIn renewed signedOut hash token)
type tokenCookie struct {
	cookieTimes
	// signedOut is the token's last sign-out at the time the browser signed in. Any further sign-out invalidates the cookie,
	// regardless of clock differences.
	signedOut fsm.Stamp
	tokenProof
}

// cookieTimes holds the time of a browser's sign-in and of its user's last activity.
type cookieTimes struct{ signedIn, renewed time.Time }

func (t cookieTimes) valid(now time.Time) bool {
	return now.Before(t.signedIn.Add(cookieLifetime)) && now.Before(t.renewed.Add(cookieIdleTimeout)) && !now.Before(t.renewed.Add(-cookieClockSkew))
}

// Time limits and the prefix of a sign-in cookie.
const (
	cookieLifetime    = 8 * time.Hour
	cookieIdleTimeout = 30 * time.Minute // maximum time without a request by the user
	cookieRenewAfter  = time.Minute      // minimum age at which a cookie is renewed
	cookieClockSkew   = time.Minute      // how far the issuing node's clock may be ahead

	tokenCookiePrefix = "ushp_"
)

// cookieName is the name of the console's sign-in cookie. Doors hide it from their engines.
const cookieName = cookie.Console

// appendTo appends the binary encoding of p to b.
func (p *tokenCookie) appendTo(b []byte) []byte {
	for _, n := range []int64{p.signedIn.UnixNano(), p.renewed.UnixNano(), int64(p.signedOut)} {
		b = binary.BigEndian.AppendUint64(b, uint64(n))
	}
	return append(append(b, p.hash[:]...), p.id...)
}

func parseTokenCookie(b []byte) *tokenCookie {
	const fixed = 3*8 + len(tokenProof{}.hash)
	if len(b) <= fixed {
		return nil
	}
	number := func(i int) int64 { return int64(binary.BigEndian.Uint64(b[8*i:])) }
	return &tokenCookie{
		cookieTimes: cookieTimes{time.Unix(0, number(0)), time.Unix(0, number(1))}, signedOut: fsm.Stamp(number(2)),
		tokenProof: tokenProof{hash: [32]byte(b[3*8 : fixed]), id: string(b[fixed:])},
	}
}

// valid reports whether the cookie has neither expired nor been signed out. The token itself is checked separately.
func (p *tokenCookie) valid(row *fsm.Token, now time.Time) bool {
	return p.signedOut == row.SignedOut && p.cookieTimes.valid(now)
}

// sealTokenCookie encrypts p and returns the cookie's value.
func (s *Server) sealTokenCookie(p *tokenCookie) (string, error) {
	sealed, err := s.cfg.ConsoleSealer.Seal(p.appendTo(nil))
	return tokenCookiePrefix + base64.RawURLEncoding.EncodeToString(sealed), err
}

// checkCredential checks a token or the value of a sign-in cookie, such as one that a follower has forwarded. why is "" if it is
// valid.
func (s *Server) checkCredential(v fsm.View, text string, now time.Time) (who caller, why string) {
	if strings.HasPrefix(text, userCookiePrefix) {
		return s.openUserCookie(v, text, now)
	}
	sealed, isPass := strings.CutPrefix(text, tokenCookiePrefix)
	if !isPass {
		return s.checkBearer(v, text, now)
	}
	b, err := base64.RawURLEncoding.DecodeString(sealed)
	if err != nil {
		return caller{}, notSignedIn
	}
	if b, err = s.cfg.ConsoleSealer.Open(b); err != nil {
		return caller{}, notSignedIn
	}
	p := parseTokenCookie(b)
	if p == nil {
		return caller{}, notSignedIn
	}
	if who, why = p.check(v, text, now); why != "" || !p.valid(v.Token(p.id), now) {
		return caller{}, notSignedIn
	}
	who.pass = p
	return who, ""
}

const notSignedIn = "the browser is no longer signed in"

// cookieValue returns the value of the request's sign-in cookie. It returns "" if there is none, or if a page of another site
// sent the request. Callers use it only if there is no Authorization header.
func (c *call) cookieValue() string {
	if c.from != originTCP || len(c.r.Header["Cookie"]) == 0 {
		return ""
	}
	if site := c.r.Header.Get("Sec-Fetch-Site"); site != "" && site != "same-origin" && site != "none" {
		return ""
	}
	switch cookies := c.r.CookiesNamed(c.newCookie().Name); len(cookies) {
	case 0:
		return ""
	case 1:
		return cookies[0].Value
	default: // A second cookie was set for a narrower path. Return a value that fails validation.
		return "two"
	}
}

// authenticateCookie identifies the user of a signed-in browser and renews the cookie. Requests that wait for changes do not renew
// it, because pages send them without user activity.
func (c *call) authenticateCookie(text string) (caller, error) {
	v, now := c.s.cfg.Backend.View(), c.now()
	if !strings.HasPrefix(text, tokenCookiePrefix) && !strings.HasPrefix(text, userCookiePrefix) {
		return caller{}, c.rejectCredential(notSignedIn)
	}
	who, why := c.s.checkCredential(v, text, now)
	if why != "" {
		return caller{}, c.rejectCredential(why)
	}
	if err := c.checkBrowserBody(); err != nil {
		return caller{}, err
	}
	if !v.Cached() {
		c.authRevision = v.Revision()
	}
	if !c.route.streams && !c.query().Has("index") && now.Sub(who.cookieTimes().renewed) >= cookieRenewAfter {
		if text, err := c.s.renewCookie(who, now); err == nil { // On an error, the browser keeps the old cookie.
			c.setCookie(text)
		}
	}
	return who, nil
}

func (s *Server) renewCookie(who caller, now time.Time) (string, error) {
	if who.user != nil {
		fresh := *who.user
		fresh.renewed = now
		return s.sealUserCookie(&fresh)
	}
	fresh := *who.pass
	fresh.renewed = now
	return s.sealTokenCookie(&fresh)
}

// newCookie returns the sign-in cookie without a value. It lasts until the browser closes. Over TLS it has the __Host- prefix,
// so neither other hosts nor network attackers can set it (RFC 6265bis, 4.1.3.2). It is SameSite=Lax rather than Strict, because
// alarms link to console pages. cookieValue and guardTCP reject requests from other sites' pages anyway.
func (c *call) newCookie() *http.Cookie {
	k := &http.Cookie{Name: cookieName, Path: "/", HttpOnly: true, SameSite: http.SameSiteLaxMode, Secure: behindTLSProxy(c.r)}
	if c.r.TLS != nil {
		k.Name, k.Secure = "__Host-"+cookieName, true
	}
	return k
}

func (c *call) setCookie(text string) {
	k := c.newCookie()
	if k.Value = text; text == "" {
		k.MaxAge = -1
	}
	http.SetCookie(c.w, k)
	if text != "" && behindTLSProxy(c.r) {
		k.Name, k.Value = tlsCookieName, "1"
		http.SetCookie(c.w, k)
	}
}
