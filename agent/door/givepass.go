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
)

// givePass lets the browser say who is signed in. asked is the host that wants to know, nil for this one.
func (x *exchange) givePass(u *account.User, asked *pass.Ask) *problem {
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

// newPass is for somebody whom the provider has signed in now.
func (x *exchange) newPass(u *account.User) (*pass.Pass, *problem) {
	s := x.req.signIn
	name, err := s.Named(u.Name)
	if err != nil {
		x.d.log.Info().Err(err).Str("provider", s.Name).Str(fieldLogUser, u.Name).Msg("the provider's name for a user cannot be used")
		x.user = u.Name
		return nil, problemNotAllowed
	}
	return &pass.Pass{Host: s.Host(), Provider: s.Name, Subject: u.Subject, Session: pass.SessionMark(u.Session), Name: name, At: x.d.wall(), Revision: x.dir.Revision}, nil
}

// completePass gives a pass its number, and the browser the pass. by is what lets the user in. describe notes the rest once there is a
// number, and returns how many groups were left out.
func (x *exchange) completePass(p *pass.Pass, asked *pass.Ask, by string, describe func() int) *problem {
	former, _ := x.d.passOf(x.req)
	if former != nil && sameUser(former.pass, p) { // who signs out ends both
		p.ID = former.pass.ID
	}
	if former == nil && asked != nil { // browsers forget cookies of hosts that they only pass by
		if id := asked.Former(p); !x.d.signOuts().Ended(id, p.Name, p.Revision) {
			p.ID = id
		}
	}
	fresh := p.ID == 0 // otherwise the provider has only been asked again
	if fresh {
		p.ID = x.idOfAllTabs(p)
	}
	for p.ID == 0 {
		var id [8]byte
		if _, err := io.ReadFull(x.d.cfg.Rand, id[:]); err != nil {
			x.d.log.Error().Err(err).Msg("no randomness for a pass")
			return problemInternal
		}
		p.ID = binary.BigEndian.Uint64(id[:])
	}
	left := describe()
	if pr := x.keepPass(p, former); pr != nil {
		return pr
	}
	if former != nil && former.pass.Subject == p.Subject && former.pass.Name != p.Name { // nobody has that name any more
		x.tellGroups(former.pass.Name, nil)
	}
	if fresh {
		x.record(audit.SignedIn, p.Name, by)
	}
	x.d.log.Info().Str(fieldLogUser, p.Name).Str("provider", p.Provider).Str("allowed_by", by).Int("groups", len(p.Groups)).Int("groups_left_out", left).Msg("user signed in")
	return nil
}

// idOfAllTabs is the number of a first pass, 0 for any. Tabs that come back from the provider together have no pass yet, and the
// browser keeps one of theirs, while other hosts may have got another: signing out has to end them all. What they have in common is
// the oldest login.
func (x *exchange) idOfAllTabs(p *pass.Pass) uint64 {
	var id uint64
	var oldest *begunLogin
	for _, l := range x.logins() {
		if l == nil || l.spent > 0 || oldest != nil && !l.until.Before(oldest.until) {
			continue
		}
		// That of a tab which has stayed at the provider may have served before.
		if its := binary.BigEndian.Uint64(l.derive("pass\x00" + p.Subject + "\x00" + p.Name)); !x.d.signOuts().Ended(its, p.Name, p.Revision) {
			id, oldest = its, l
		}
	}
	return id
}

// describe notes what the provider says of a user. It returns how many groups were left out.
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

// usualGroups is how many groups a pass keeps, unless grants and roles name more. Groups that nothing names are kept so that a new
// grant applies immediately. More of them would push the response header beyond the 4 KiB that nginx accepts by default.
const usualGroups = 150

// tellGroups tells in which groups a user is by the provider's word, as it spells them.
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

// tellOpening tells it as the user's pass has it, because a session is about to open.
func (x *exchange) tellOpening() {
	if x.d.cfg.Member == nil || x.req.mark().id == 0 {
		return
	}
	if k, _ := x.d.passOf(x.req); k != nil {
		x.tellMember(Membership{User: k.pass.Name, In: k.pass.In, Opens: true})
	}
}

// tellMember lets the user go on also when nobody can take note.
func (x *exchange) tellMember(m Membership) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(x.r.Context()), signOutTime)
	defer cancel()
	if err := x.d.cfg.Member(ctx, m); err != nil {
		x.d.log.Info().Err(err).Str(fieldLogUser, m.User).Msg("the seat that a group brings is not given or taken back")
	}
}

// tellNoGroups tells it of somebody whom the provider knows and who may not come in; "" is for nobody.
func (x *exchange) tellNoGroups(user string) {
	if user == "" {
		return
	}
	if name, err := x.req.signIn.Named(user); err == nil {
		x.tellGroups(name, nil)
	}
}

func sameUser(a, b *pass.Pass) bool { return a.Subject == b.Subject && a.Name == b.Name }

// keepPass has the browser keep it, in place of the one that it has here. Who was somebody else before is signed out: nobody could
// do that here any more.
func (x *exchange) keepPass(p *pass.Pass, former *knownPass) *problem {
	value, err := x.d.sealPass(p)
	if err != nil {
		x.d.log.Error().Err(err).Str(fieldLogUser, p.Name).Msg("pass not sealed")
		return problemInternal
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

// sealShort leaves out of a pass what is least needed when browsers would not keep what is sealed with it.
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
