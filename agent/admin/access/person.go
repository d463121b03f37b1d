package access

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
)

// This file shows what one person holds and can open.

func (h *handlers) showUserAccess(c *rest.Call) (api.UserAccess, error) {
	v, err := c.Read()
	if err != nil {
		return api.UserAccess{}, err
	}
	name, l := rest.CanonicalUser(v, c.Request.PathValue("user")), c.Locale()
	if err := user.CheckName(name); err != nil {
		return api.UserAccess{}, rest.Invalid(err.Error(), "")
	}

	given := person{name, strings.FieldsFunc(c.Param("groups"), func(r rune) bool { return r == '\n' })}
	held, sessions := HoldingsOf(v, v, Holder{User: name}, c.Now()), h.SessionsOf(c, v, name)
	out := accountOf(l, v, given)
	out.Grants, out.Places, out.Seats = rest.NonNil(held.GrantNames()), placesOf(v, given), held.Seats
	out.Sessions, out.Missing = rest.NonNil(sessions.Items), sessions.Missing

	if local := localUser(v, name); local != nil && h.LockedFor != nil {
		if wait := h.LockedFor(c.BoundedContext(), fsm.SignInProvider.In(v), projection.GuessedSubject(local)); wait > 0 {
			out.LockedUntil = c.Now().Add(wait)
		}
	}

	if c.Caller.Role == fsm.RoleAdmin {
		out.Tokens = &held.Tokens
	} else {
		out.Notes = append(out.Notes, l.T("the tokens are withheld, because they need the role admin"))
	}
	return out, nil
}

func localUser(v fsm.View, name string) *fsm.User {
	return grant.LocalUser(v, account.LocalPrefix+name)
}

// accountOf returns the groups and the role of a name, and notes on what the cluster cannot know.
func accountOf(l locale.Locale, v fsm.View, p person) api.UserAccess {
	out := api.UserAccess{Name: p.name, Groups: p.groups}
	row, signsIn := v.User(p.name), localUser(v, p.name)
	if row != nil {
		out.Local, out.Disabled = true, row.Disabled
	}

	switch {
	case signsIn != nil && len(p.groups) == 0:
		out.Groups = signsIn.Groups
	case row == nil && onlyLocalUsers(v):
		out.Notes = []string{l.T("there is no local user %s, so only a token or a proxy can use this name, with groups of its own", p.name)}
		return out
	case signsIn == nil && len(p.groups) == 0:
		out.Notes = []string{l.T("no local user can sign in under this name, so what groups give is missing unless you name them")}
	}

	role, rule := grant.RoleOf(v, grant.Account{Provider: fsm.SignInProvider.In(v), Name: p.name, In: grant.MemberOf(p.groups), Local: signsIn})
	out.Role, out.Rule = string(role), rule
	return out
}

// placesOf lets the doors decide what a user can open.
func placesOf(v fsm.View, p person) []api.UserPlace {
	out := []api.UserPlace{}
	for _, a := range v.DefaultAndApplications() {
		s := siteOf(v, fsm.ApplicationName(a), v)
		if s == nil || s.Unused {
			continue
		}

		places := s.places(s.arriving(p))
		if !slices.ContainsFunc(places, func(at api.UserPlace) bool { return at.Open }) {
			continue
		}
		isLimited := s.Audience("", "").Limited
		for _, at := range places {
			at.Application, at.Limited = fsm.ApplicationName(a), isLimited
			out = append(out, at)
		}
	}
	return out
}

// arriving returns a user as the doors would see them at this site.
func (s *site) arriving(p person) person {
	hasToken := slices.ContainsFunc(s.v.UserTokens(), func(t *fsm.UserToken) bool { return t.User == p.name && t.Revoked == 0 })
	isUnknown := onlyLocalUsers(s.v) && s.v.User(p.name) == nil && !hasToken
	switch signsIn := fsm.UserSource.In(s.v) == fsm.SourceSignIn; {
	case signsIn && (isUnknown || grant.IsDisabled(s.v, p.name)):
		return person{}
	case signsIn && len(p.groups) == 0:
		return s.known(p)
	}
	return p
}

// places returns the patterns whose own grants admit a user, and the paths that are reserved for others.
func (s *site) places(p person) (out []api.UserPlace) {
	if s.Grants() == nil {
		return []api.UserPlace{{Open: s.Decide("", "", p.name, p.groups).Refused == nil}}
	}

	for _, g := range s.grants {
		pattern := grant.PlaceOf(g).In(s.Names)
		isReserved := false
		at := api.UserPlace{Document: g.Document, Path: g.Path}
		for _, example := range s.visits(s.spots(pattern)) {
			d := example.decide(p)
			isReserved = isReserved || d.Path && g.Path != ""
			if d.Refused == nil && d.By == g.Name {
				at.Open, at.Grant = true, g.Name
			}
		}

		if (at.Open || isReserved) && !slices.Contains(out, at) {
			out = append(out, at)
		}
	}
	return out
}
