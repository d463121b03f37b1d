package signin

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"slices"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/page"
)

// issuePass issues the sign-in cookie for u. hostRequest is the request of the secondary host that started the sign-in, or nil.
func (x *flow) issuePass(u *account.User, hostRequest *pass.Ask) *page.Problem {
	p, pr := x.newPass(u)
	if pr != nil {
		return pr
	}
	if pr := x.completePass(p, hostRequest, u.By, func() int { return x.Settings.describe(p, u) }); pr != nil {
		return pr
	}
	x.svc.ReportGroups(x.HTTP.Context(), p.Name, u.Groups)
	return nil
}

// newPass returns the initial cookie contents for a user whom the provider has just authenticated.
func (x *flow) newPass(u *account.User) (*pass.Pass, *page.Problem) {
	s := x.Settings
	name, err := s.Named(u.Name)
	if err != nil {
		x.svc.log.Info().Err(err).Str("provider", s.Name).Str(logUser, u.Name).Msg("the user name from the provider cannot be used")
		x.User = u.Name
		return nil, x.notAllowed(err)
	}
	return &pass.Pass{Host: s.Host(), Provider: s.Name, Subject: u.Subject, Session: pass.SessionMark(u.Session), Name: name,
		At: x.svc.cfg.Wall(), Revision: x.Directory.Revision}, nil
}

// completePass assigns p an ID and sets the sign-in cookie. by is the reason why the user is allowed. describe is called once p has
// its ID; it adds the claims and groups and returns how many groups it omitted.
func (x *flow) completePass(p *pass.Pass, hostRequest *pass.Ask, by string, describe func() int) *page.Problem {
	former, _ := x.Current()
	// This is the same user, so keep the ID. A sign-out then ends both the old and the new cookie.
	if former != nil && sameUser(former.Pass, p) {
		p.ID = former.Pass.ID
	}
	// The browser may have lost its cookie for this host, because browsers delete the cookies of hosts that they are only
	// redirected through. Use the ID of its sign-in on the secondary host instead.
	if former == nil && hostRequest != nil {
		if id := hostRequest.Former(p); !x.svc.cfg.SignOuts().Ended(id, p.Name, p.Revision) {
			p.ID = id
		}
	}
	fresh := p.ID == 0 // otherwise this is only a recheck
	if fresh {
		p.ID = x.idOfAllTabs(p)
	}
	for p.ID == 0 { // draw a random ID, and again if it is 0, which means no sign-in
		var id [8]byte
		if _, err := io.ReadFull(x.svc.cfg.Rand, id[:]); err != nil {
			x.svc.log.Error().Err(err).Msg("cannot generate random bytes for a sign-in cookie")
			return page.Internal
		}
		p.ID = binary.BigEndian.Uint64(id[:])
	}
	left := describe()
	if pr := x.storePass(p, former); pr != nil {
		return pr
	}
	// The user was renamed, so report that the old name no longer belongs to any group.
	if former != nil && former.Pass.Subject == p.Subject && former.Pass.Name != p.Name {
		x.svc.ReportGroups(x.HTTP.Context(), former.Pass.Name, nil)
	}
	if fresh {
		x.Record(audit.SignedIn, p.Name, by)
	}
	x.svc.log.Info().Str(logUser, p.Name).Str("provider", p.Provider).Str("allowed_by", by).Int("groups", len(p.Groups)).
		Int("groups_left_out", left).Msg("user signed in")
	return nil
}

// idOfAllTabs derives the ID of a new sign-in from the browser's oldest pending login, or returns 0 if there is none. Tabs that
// return from the provider at the same time each get a sign-in cookie, and different hosts may end up with different ones. A shared
// ID lets one sign-out end them all.
func (x *flow) idOfAllTabs(p *pass.Pass) uint64 {
	var id uint64
	var oldest *pendingLogin
	for _, l := range x.logins() {
		if l == nil || l.spent > 0 || oldest != nil && !l.until.Before(oldest.until) {
			continue
		}
		// The login of a tab left open at the provider may yield an ID that was already used and signed out.
		its := binary.BigEndian.Uint64(l.derive("pass\x00" + p.Subject + "\x00" + p.Name))
		if !x.svc.cfg.SignOuts().Ended(its, p.Name, p.Revision) {
			id, oldest = its, l
		}
	}
	return id
}

// describe copies the user's claims and groups into p. It returns how many groups it omitted.
func (s *Settings) describe(p *pass.Pass, u *account.User) (left int) {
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

// groupsFirst normalizes a user's groups and puts those that grants or sign_in.roles refer to first, because a sign-in cookie
// cannot hold thousands.
func (s *Settings) groupsFirst(names []string) []string {
	out := make([]string, len(names))
	for i, name := range names {
		out[i] = grant.Group(name)
	}
	slices.SortStableFunc(out, func(a, b string) int {
		switch {
		case s.Groups[a] == s.Groups[b]:
			return 0
		case s.Groups[a]:
			return -1
		}
		return 1
	})
	return slices.Compact(out)
}

// ReportGroups reports a user's groups to Config.Member. groups has the provider's spelling.
func (svc *Service) ReportGroups(ctx context.Context, user string, groups []string) {
	if svc.cfg.Member == nil {
		return
	}
	known := make(map[string]bool, len(groups))
	for _, g := range groups {
		known[grant.Group(g)] = true
	}
	svc.ReportMembership(ctx, Membership{User: user, In: func(g string) bool { return known[g] }})
}

// ReportMembership calls Config.Member, which must be set. It only logs an error, so that the user can continue.
func (svc *Service) ReportMembership(ctx context.Context, m Membership) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), signOutTime)
	defer cancel()
	if err := svc.cfg.Member(ctx, m); err != nil {
		svc.log.Info().Err(err).Str(logUser, m.User).Msg("cannot assign or revoke the seat that a user gets through a group")
	}
}

// reportNoGroups reports that a user who is authenticated but not allowed has no groups. It does nothing if user is "".
func (x *flow) reportNoGroups(user string) {
	if user == "" {
		return
	}
	if name, err := x.Settings.Named(user); err == nil {
		x.svc.ReportGroups(x.HTTP.Context(), name, nil)
	}
}

func sameUser(a, b *pass.Pass) bool { return a.Subject == b.Subject && a.Name == b.Name }

// storePass replaces the browser's sign-in cookie with p. If former belongs to a different user, that user is signed out, because
// this browser could not do so later.
func (x *flow) storePass(p *pass.Pass, former *Current) *page.Problem {
	value, err := x.svc.sealShort(pass.SignedIn, p, p.Encode)
	if err != nil {
		x.svc.log.Error().Err(err).Str(logUser, p.Name).Msg("cannot seal a sign-in cookie")
		return page.Internal
	}
	if former != nil && !sameUser(former.Pass, p) {
		x.svc.recordSignOut(x.HTTP.Context(), former)
		x.EndSessions()
	}
	x.setSignInCookie(cookie.Pass, value, x.Settings.Life)
	return nil
}

// sealShort seals the output of encode. While the result is too long for browsers, it drops p's claims and then halves its groups.
func (svc *Service) sealShort(kind pass.Kind, p *pass.Pass, encode func() ([]byte, error)) (string, error) {
	for {
		plain, err := encode()
		if err != nil {
			return "", err
		}
		value, err := svc.cfg.Sealer.Seal(kind, plain)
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
