package admin

import (
	"encoding/binary"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/fsm"
)

// userPass is what a browser holds whose user has signed in with the company's account. It has no role: every node, and the
// leader again, finds that out for each request, from the state as it is then. Its keys are those of the doors' passes, which
// are replaced when a server is removed: nobody needs a token's secret to make one.
//
//	"ushu_" sealed: signedIn renewed id pass
type userPass struct {
	passTimes
	id uint64 // to end this browser's sign-in alone; pass.ID is that of its sign-in at the doors
	*pass.Pass
	terminal bool // it came as a token: see terminal.go
}

const userPassPrefix = "ushu_"

func (p *userPass) encode() ([]byte, error) {
	var b []byte
	for _, n := range []int64{p.signedIn.UnixNano(), p.renewed.UnixNano(), int64(p.id)} { //nolint:gosec // read back as it was
		b = binary.BigEndian.AppendUint64(b, uint64(n)) //nolint:gosec // likewise
	}
	of, err := p.Encode()
	return append(b, of...), err
}

func parseUserPass(b []byte) *userPass {
	const fixed = 3 * 8
	if len(b) < fixed {
		return nil
	}
	of, err := pass.Decode(b[fixed:])
	if err != nil {
		return nil
	}
	at := func(i int) time.Time { return time.Unix(0, int64(binary.BigEndian.Uint64(b[8*i:]))) } //nolint:gosec // as encode wrote it
	return &userPass{passTimes: passTimes{at(0), at(1)}, id: binary.BigEndian.Uint64(b[16:]), Pass: of}
}

// sealUserPass encrypts a pass for a browser.
func (s *Server) sealUserPass(p *userPass) (string, error) {
	b, err := p.encode()
	if err != nil {
		return "", err
	}
	text, err := s.cfg.UserSealer.Seal(pass.Console, b)
	return userPassPrefix + text, err
}

// openUserPass identifies the user of a sealed pass.
func (s *Server) openUserPass(v fsm.View, text string, now time.Time) (who caller, why string) {
	if s.cfg.UserSealer == nil {
		return caller{}, notSignedIn
	}
	b, err := s.cfg.UserSealer.Open(pass.Console, strings.TrimPrefix(text, userPassPrefix))
	if err != nil {
		return caller{}, notSignedIn
	}
	p := parseUserPass(b)
	if p == nil {
		return caller{}, notSignedIn
	}
	return p.check(v, text, now)
}

// check judges the user by a state. why is "" if they may do something. Who is signed in but has no role is in who.user.
func (p *userPass) check(v fsm.View, text string, now time.Time) (who caller, why string) {
	if name := canonicalUser(v, p.Name); name != p.Name { // user.ignore_case was set since: sign-outs have the new spelling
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
		return caller{user: p}, p.Name + " has no role here: no entry of " + settingRoles + " fits"
	}
	return caller{kind: fsm.ActorUser, id: p.Provider + "/" + p.Name, name: p.Name, role: role, rule: by, expires: ends, secret: text, user: p}, ""
}

// ends is when the user has to sign in again, however busy they are: the provider has to say then in which groups they are.
func (p *userPass) ends(v fsm.View) time.Time {
	ends := p.signedIn.Add(passLifetime)
	if life := p.End(v.Duration("sign_in.life")); life.Before(ends) {
		ends = life
	}
	if fresh := p.At.Add(v.Duration("sign_in.recheck")); !p.terminal && fresh.Before(ends) {
		return fresh
	}
	return ends
}
