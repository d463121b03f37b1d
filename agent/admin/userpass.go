package admin

import (
	"encoding/binary"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/fsm"
)

// userCookie is the content of the sign-in cookie of a user who signed in through the identity provider. It contains no role. Each
// node, and then the leader, derives the role from the current state on every request. The keys alone are enough to forge such a
// cookie, so it uses the keys of the doors' sign-in cookies, which are replaced when a node is removed.
//
//	"ushu_" sealed: signedIn renewed id pass
type userCookie struct {
	cookieTimes
	id uint64 // identifies this console sign-in for revocation; Pass.ID identifies the sign-in at the doors
	*pass.Pass
	terminal bool // it was sent as a token from usher login
}

const userCookiePrefix = "ushu_"

func (p *userCookie) encode() ([]byte, error) {
	var b []byte
	for _, n := range []int64{p.signedIn.UnixNano(), p.renewed.UnixNano(), int64(p.id)} { //nolint:gosec // decoding reverses the conversion
		b = binary.BigEndian.AppendUint64(b, uint64(n)) //nolint:gosec // decoding reverses the conversion
	}
	of, err := p.Encode()
	return append(b, of...), err
}

func parseUserCookie(b []byte) *userCookie {
	const fixed = 3 * 8
	if len(b) < fixed {
		return nil
	}
	of, err := pass.Decode(b[fixed:])
	if err != nil {
		return nil
	}
	at := func(i int) time.Time { return time.Unix(0, int64(binary.BigEndian.Uint64(b[8*i:]))) } //nolint:gosec // as encode wrote it
	return &userCookie{cookieTimes: cookieTimes{at(0), at(1)}, id: binary.BigEndian.Uint64(b[16:]), Pass: of}
}

// sealUserCookie encrypts p and returns the cookie's value.
func (s *Server) sealUserCookie(p *userCookie) (string, error) {
	b, err := p.encode()
	if err != nil {
		return "", err
	}
	text, err := s.cfg.UserSealer.Seal(pass.Console, b)
	return userCookiePrefix + text, err
}

// openUserCookie decrypts and checks the value of a user's sign-in cookie.
func (s *Server) openUserCookie(v fsm.View, text string, now time.Time) (who caller, why string) {
	b, err := s.cfg.UserSealer.Open(pass.Console, strings.TrimPrefix(text, userCookiePrefix))
	if err != nil {
		return caller{}, notSignedIn
	}
	p := parseUserCookie(b)
	if p == nil {
		return caller{}, notSignedIn
	}
	return p.check(v, text, now)
}

// check validates the sign-in against a state and determines the user's role. why is "" on success. If the sign-in is valid but the
// user has no role, both why and who.user are set.
func (p *userCookie) check(v fsm.View, text string, now time.Time) (who caller, why string) {
	if name := canonicalUser(v, p.Name); name != p.Name { // user.ignore_case was set after the sign-in, and sign-outs use the new spelling.
		of, again := *p.Pass, *p
		of.Name, again.Pass = name, &of
		p = &again
	}
	ends, from := p.ends(v), p.Origin()
	if !p.terminal && !p.valid(now) || !now.Before(ends) || v.SignInEnded(p.Provider, p.Name, p.Revision, p.ID, p.id) || v.LoggedOut(p.Revision, from.Subject, from.Session) {
		return caller{}, notSignedIn
	}
	role, by := roleOf(v, p.Pass)
	if role == "" {
		return caller{user: p}, p.Name + " has no role in this cluster: no entry of " + settingRoles + " matches"
	}
	return caller{kind: fsm.ActorUser, id: p.Provider + "/" + p.Name, name: p.Name, role: role, rule: by, expires: ends, secret: text, user: p}, ""
}

// ends returns when the user must sign in again regardless of activity, so that the provider confirms the user's groups.
func (p *userCookie) ends(v fsm.View) time.Time {
	ends := p.signedIn.Add(cookieLifetime)
	if life := p.End(v.Duration("sign_in.life")); life.Before(ends) {
		ends = life
	}
	if fresh := p.At.Add(v.Duration("sign_in.recheck")); !p.terminal && fresh.Before(ends) {
		return fresh
	}
	return ends
}
