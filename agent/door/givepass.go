package door

import (
	"context"
	"encoding/binary"
	"errors"
	"io"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/page"
)

// givePass issues the sign-in cookie for u. asked is the request of the secondary host that started the sign-in, or nil.
func (x *exchange) givePass(u *account.User, asked *pass.Ask) *page.Problem {
	p, pr := x.newPass(u)
	if pr != nil {
		return pr
	}
	if pr := x.completePass(p, asked, u.By, func() int { return x.req.signIn.describe(p, u) }); pr != nil {
		return pr
	}
	x.tellGroups(p.Name, u.Groups)
	return nil
}

// newPass returns the initial cookie contents for a user whom the provider has just authenticated.
func (x *exchange) newPass(u *account.User) (*pass.Pass, *page.Problem) {
	s := x.req.signIn
	name, err := s.Named(u.Name)
	if err != nil {
		x.d.log.Info().Err(err).Str("provider", s.Name).Str(fieldLogUser, u.Name).Msg("the user name from the provider cannot be used")
		x.user = u.Name
		return nil, problemNotAllowed
	}
	return &pass.Pass{Host: s.Host(), Provider: s.Name, Subject: u.Subject, Session: pass.SessionMark(u.Session), Name: name, At: x.d.wall(), Revision: x.dir.Revision}, nil
}

// completePass assigns p an ID and sets the sign-in cookie. by is the reason why the user is allowed. describe is called once p has
// its ID; it adds the claims and groups and returns how many groups it omitted.
func (x *exchange) completePass(p *pass.Pass, asked *pass.Ask, by string, describe func() int) *page.Problem {
	former, _ := x.d.passOf(x.req)
	if former != nil && sameUser(former.pass, p) { // keep the ID, so that a sign-out ends both the old and the new cookie
		p.ID = former.pass.ID
	}
	if former == nil && asked != nil { // browsers delete the cookies of hosts that they are only redirected through
		if id := asked.Former(p); !x.d.signOuts().Ended(id, p.Name, p.Revision) {
			p.ID = id
		}
	}
	fresh := p.ID == 0 // otherwise this is only a recheck
	if fresh {
		p.ID = x.idOfAllTabs(p)
	}
	for p.ID == 0 {
		var id [8]byte
		if _, err := io.ReadFull(x.d.cfg.Rand, id[:]); err != nil {
			x.d.log.Error().Err(err).Msg("cannot generate random bytes for a sign-in cookie")
			return page.Internal
		}
		p.ID = binary.BigEndian.Uint64(id[:])
	}
	left := describe()
	if pr := x.keepPass(p, former); pr != nil {
		return pr
	}
	// the user was renamed, so the old name has no groups
	if former != nil && former.pass.Subject == p.Subject && former.pass.Name != p.Name {
		x.tellGroups(former.pass.Name, nil)
	}
	if fresh {
		x.record(audit.SignedIn, p.Name, by)
	}
	x.d.log.Info().Str(fieldLogUser, p.Name).Str("provider", p.Provider).Str("allowed_by", by).Int("groups", len(p.Groups)).Int("groups_left_out", left).Msg("user signed in")
	return nil
}

// idOfAllTabs derives the ID of a new sign-in from the browser's oldest pending login, or returns 0 if there is none. Tabs that
// return from the provider at the same time each get a sign-in cookie, and different hosts may end up with different ones. A shared
// ID lets one sign-out end them all.
func (x *exchange) idOfAllTabs(p *pass.Pass) uint64 {
	var id uint64
	var oldest *begunLogin
	for _, l := range x.logins() {
		if l == nil || l.spent > 0 || oldest != nil && !l.until.Before(oldest.until) {
			continue
		}
		// The login of a tab left open at the provider may yield an ID that was already used and signed out.
		if its := binary.BigEndian.Uint64(l.derive("pass\x00" + p.Subject + "\x00" + p.Name)); !x.d.signOuts().Ended(its, p.Name, p.Revision) {
			id, oldest = its, l
		}
	}
	return id
}

// describe copies the user's claims and groups into p. It returns how many groups it omitted.
func (s *SignInSettings) describe(p *pass.Pass, u *account.User) (left int) {
	p.Claims = nil
	for _, claim := range []string{"email", "name", "preferred_username"} {
		if v := u.Claims[claim]; v != "" && len(v) <= pass.MaxField {
			p.Claims = append(p.Claims, pass.Claim{Name: claim, Value: v})
		}
	}
	groups := s.groupsFirst(u.Groups)
	keep := min(len(groups), usualGroups)
	for keep < len(groups) && s.Groups[groups[keep]] {
		keep++
	}
	return len(groups) - keep + p.NameGroups(groups[:keep])
}

// usualGroups is how many groups a sign-in cookie holds, unless grants and roles refer to more. Unreferenced groups are kept so
// that a new grant applies immediately. More of them would push the response headers beyond the 4 KiB that nginx accepts by
// default.
const usualGroups = 150

// tellGroups reports a user's groups to Config.Member. groups has the provider's spelling.
func (x *exchange) tellGroups(user string, groups []string) {
	if x.d.cfg.Member == nil {
		return
	}
	known := make(map[string]bool, len(groups))
	for _, g := range groups {
		known[grant.Group(g)] = true
	}
	x.tellMember(Membership{User: user, In: func(g string) bool { return known[g] }})
}

// tellOpening reports the groups in the user's sign-in cookie to Config.Member before a session opens.
func (x *exchange) tellOpening() {
	if x.d.cfg.Member == nil || x.req.mark().ID == 0 {
		return
	}
	if k, _ := x.d.passOf(x.req); k != nil {
		x.tellMember(Membership{User: k.pass.Name, In: k.pass.In, Opens: true})
	}
}

// tellMember calls Config.Member. It only logs an error, so that the user can continue.
func (x *exchange) tellMember(m Membership) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(x.r.Context()), signOutTime)
	defer cancel()
	if err := x.d.cfg.Member(ctx, m); err != nil {
		x.d.log.Info().Err(err).Str(fieldLogUser, m.User).Msg("cannot assign or revoke the seat that a user gets through a group")
	}
}

// tellNoGroups reports that a user who is authenticated but not allowed has no groups. It does nothing if user is "".
func (x *exchange) tellNoGroups(user string) {
	if user == "" {
		return
	}
	if name, err := x.req.signIn.Named(user); err == nil {
		x.tellGroups(name, nil)
	}
}

func sameUser(a, b *pass.Pass) bool { return a.Subject == b.Subject && a.Name == b.Name }

// keepPass replaces the browser's sign-in cookie with p. If former belongs to a different user, that user is signed out, because
// this browser could not do so later.
func (x *exchange) keepPass(p *pass.Pass, former *knownPass) *page.Problem {
	value, err := x.d.sealPass(p)
	if err != nil {
		x.d.log.Error().Err(err).Str(fieldLogUser, p.Name).Msg("cannot seal a sign-in cookie")
		return page.Internal
	}
	if former != nil && !sameUser(former.pass, p) {
		x.d.recordSignOut(x.r.Context(), former)
		x.endSessions()
	}
	x.setSignInCookie(cookie.Pass, value, x.req.signIn.Life)
	return nil
}

func (d *Door) sealPass(p *pass.Pass) (string, error) {
	return d.sealShort(pass.SignedIn, p, p.Encode)
}

// sealShort seals the output of encode. While the result is too long for browsers, it drops p's claims and then halves its groups.
func (d *Door) sealShort(kind pass.Kind, p *pass.Pass, encode func() ([]byte, error)) (string, error) {
	for {
		plain, err := encode()
		if err != nil {
			return "", err
		}
		value, err := d.passes.Seal(kind, plain)
		switch {
		case !errors.Is(err, pass.ErrTooLong):
			return value, err
		case len(p.Claims) > 0:
			p.Claims = nil
		case len(p.Groups) > 0:
			p.Groups = p.Groups[:len(p.Groups)/2]
		default:
			return "", err
		}
	}
}
