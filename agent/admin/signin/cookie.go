package signin

import (
	"encoding/base64"
	"encoding/binary"
	"net/http"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/fsm"
)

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
	rest.TokenProof
}

// cookieTimes holds the time of a browser's sign-in and of its user's last activity.
type cookieTimes struct{ signedIn, renewed time.Time }

func (t cookieTimes) valid(now time.Time) bool {
	return now.Before(t.signedIn.Add(CookieLifetime)) && now.Before(t.renewed.Add(CookieIdleTimeout)) &&
		!now.Before(t.renewed.Add(-CookieClockSkew))
}

// renew records activity at now, and reports whether the previous time was old enough to justify a new cookie.
func (t *cookieTimes) renew(now time.Time) bool {
	due := now.Sub(t.renewed) >= cookieRenewAfter
	t.renewed = now
	return due
}

// Time limits and the prefix of a sign-in cookie.
const (
	CookieLifetime    = 8 * time.Hour
	CookieIdleTimeout = 30 * time.Minute // maximum time without a request by the user
	cookieRenewAfter  = time.Minute      // minimum age at which a cookie is renewed
	CookieClockSkew   = time.Minute      // how far the issuing node's clock may be ahead

	tokenCookiePrefix = "ushp_"
)

// cookieName is the name of the console's sign-in cookie. Doors hide it from their engines.
const cookieName = cookie.Console

// appendTo appends the binary encoding of p to b.
func (p *tokenCookie) appendTo(b []byte) []byte {
	for _, n := range []int64{p.signedIn.UnixNano(), p.renewed.UnixNano(), int64(p.signedOut)} {
		b = binary.BigEndian.AppendUint64(b, uint64(n))
	}
	return append(append(b, p.Hash[:]...), p.ID...)
}

func parseTokenCookie(b []byte) *tokenCookie {
	const fixed = 3*8 + len(rest.TokenProof{}.Hash)
	if len(b) <= fixed {
		return nil
	}
	number := func(i int) int64 { return int64(binary.BigEndian.Uint64(b[8*i:])) }
	return &tokenCookie{
		cookieTimes: cookieTimes{time.Unix(0, number(0)), time.Unix(0, number(1))}, signedOut: fsm.Stamp(number(2)),
		TokenProof: rest.TokenProof{Hash: [32]byte(b[3*8 : fixed]), ID: string(b[fixed:])},
	}
}

// valid reports whether the cookie has neither expired nor been signed out. The token itself is checked separately.
func (p *tokenCookie) valid(v fsm.View, now time.Time) bool {
	return p.signedOut == v.Token(p.ID).SignedOut && p.cookieTimes.valid(now) && !p.identity().hasEnded(v)
}

func (p *tokenCookie) identity() consoleSignIn {
	return consoleSignIn{fsm.Actor{Kind: fsm.ActorToken, ID: p.ID}, p.signedIn}
}

// consoleSignIn identifies a sign-in that was made with a token, or with a link from a socket. Renewing its cookie does not change it.
type consoleSignIn struct {
	actor fsm.Actor
	began time.Time
}

func (s consoleSignIn) hasEnded(v fsm.View) bool {
	return v.ConsoleSignInEnded(s.actor.String(), fsm.StampOf(s.began))
}

// Recheck implements rest.SignIn.
func (s consoleSignIn) Recheck(_ rest.Caller, v fsm.View, _ time.Time) error {
	if s.hasEnded(v) {
		return rest.Unauthenticated(notSignedIn)
	}
	return nil
}

// begin returns the time that identifies a new consoleSignIn. It is up to a microsecond early, so that sign-ins within one tick of the
// clock differ.
func (h *Service) begin(now time.Time) time.Time {
	return now.Add(-time.Duration((h.signIns.Add(1) - 1) % 1000))
}

// sealTokenCookie encrypts p and returns the cookie's value.
func (h *Service) sealTokenCookie(p *tokenCookie) (string, error) {
	sealed, err := h.ConsoleSealer.Seal(p.appendTo(nil))
	return tokenCookiePrefix + base64.RawURLEncoding.EncodeToString(sealed), err
}

// Recheck implements rest.SignIn. The token must exist in v.
func (p *tokenCookie) Recheck(_ rest.Caller, v fsm.View, now time.Time) error {
	if !p.valid(v, now) {
		return rest.Unauthenticated(rest.InvalidToken)
	}
	return nil
}

// openTokenCookie decrypts and checks the cookie of a browser that signed in with a token.
func (h *Service) openTokenCookie(v fsm.View, text string, now time.Time) (who rest.Caller, why string) {
	b, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(text, tokenCookiePrefix))
	if err != nil {
		return rest.Caller{}, notSignedIn
	}
	if b, err = h.ConsoleSealer.Open(b); err != nil {
		return rest.Caller{}, notSignedIn
	}
	p := parseTokenCookie(b)
	if p == nil {
		return rest.Caller{}, notSignedIn
	}
	if who, why = p.Check(v, text, now); why != "" || !p.valid(v, now) {
		return rest.Caller{}, notSignedIn
	}
	who.SignIn = p
	return who, ""
}

const notSignedIn = "the browser is no longer signed in"

// cookieValue returns the value of the request's sign-in cookie. It returns "" if there is none, or if a page of another site
// sent the request. Callers use it only if there is no Authorization header.
func cookieValue(c *rest.Call) string {
	if c.Origin != rest.OriginTCP || len(c.Request.Header["Cookie"]) == 0 {
		return ""
	}
	if site := c.Request.Header.Get("Sec-Fetch-Site"); site != "" && site != "same-origin" && site != "none" {
		return ""
	}
	switch cookies := c.Request.CookiesNamed(newCookie(c).Name); len(cookies) {
	case 0:
		return ""
	case 1:
		return cookies[0].Value
	// Several cookies have this name, so one was set for a narrower path and may be forged. Trust none, and return a value that
	// fails validation.
	default:
		return "two"
	}
}

// renewCookie returns the value of a cookie with a new activity time, or "" if the cookie is too recent to need one.
func (h *Service) renewCookie(old rest.SignIn, now time.Time) (string, error) {
	switch old := old.(type) {
	case *userCookie:
		if fresh := *old; fresh.renew(now) {
			return h.sealUserCookie(&fresh)
		}
	case *tokenCookie:
		if fresh := *old; fresh.renew(now) {
			return h.sealTokenCookie(&fresh)
		}
	}
	return "", nil
}

// newCookie returns the sign-in cookie without a value. It lasts until the browser closes. Over TLS it has the __Host- prefix,
// so neither other hosts nor network attackers can set it (RFC 6265bis, 4.1.3.2). It is SameSite=Lax rather than Strict, because
// alarms link to console pages. cookieValue and the server reject requests from other sites' pages anyway.
func newCookie(c *rest.Call) *http.Cookie {
	k := &http.Cookie{Name: cookieName, Path: "/", HttpOnly: true, SameSite: http.SameSiteLaxMode, Secure: behindTLSProxy(c.Request)}
	if c.Request.TLS != nil {
		k.Name, k.Secure = "__Host-"+cookieName, true
	}
	return k
}

func setCookie(c *rest.Call, text string) {
	k := newCookie(c)
	if k.Value = text; text == "" {
		k.MaxAge = -1
	}
	http.SetCookie(c.Writer, k)
	if text != "" && behindTLSProxy(c.Request) {
		k.Name, k.Value = tlsCookieName, "1"
		http.SetCookie(c.Writer, k)
	}
}

// tlsCookieName marks a browser that has signed in over TLS through a proxy. Browsers send this cookie only over TLS, so it
// identifies their later requests, which have no Origin header. The sign-in cookie itself keeps its name, because agents of
// earlier releases behind the same proxy must find it.
const tlsCookieName = "__Host-usher_tls"

// behindTLSProxy reports whether a proxy has terminated the browser's TLS. It trusts the request's headers, because a client
// that forges them only gets a cookie that is more restricted.
func behindTLSProxy(r *http.Request) bool {
	scheme, _, _ := strings.Cut(r.Header.Get("X-Forwarded-Proto"), ",")
	return r.TLS == nil && (strings.EqualFold(strings.TrimSpace(scheme), "https") ||
		strings.HasPrefix(r.Header.Get("Origin"), "https://") || len(r.CookiesNamed(tlsCookieName)) > 0)
}
