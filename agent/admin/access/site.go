package access

import (
	"cmp"
	"strings"
	"sync"

	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
)

// site is one application in one state. Everything that this package says about a grant's effect comes from requests to a site.
type site struct {
	*projection.Site
	v      fsm.View // with the application's settings
	app    *fsm.Application
	grants []*fsm.Grant
	apps   func() []string // the names of the deployed apps
}

// siteOf returns nil if the application does not exist, or if the doors cannot use its settings, which a warning reports. The apps are
// read from stored, because drafts and previews lack them.
func siteOf(v fsm.View, application string, stored fsm.View) *site {
	a := v.Application(application)
	if a == nil && application != fsm.DefaultApplication {
		return nil
	}
	doors, err := projection.SiteOf(v, a)
	if err != nil {
		return nil
	}
	return &site{
		Site: doors, v: v.For(a), app: a, grants: v.GrantsOf(application),
		apps: sync.OnceValue(func() []string { return safeguard.AppNames(stored) }),
	}
}

// visit is an example request to a site, together with the door's reading of it.
type visit struct {
	site *site
	projection.Address
	door.Reading
}

// visit reports false if a request would not reach the application's engines.
func (s *site) visit(address projection.Address) (visit, bool) {
	reading, ok := s.Read(address)
	return visit{s, address, reading}, ok
}

// visits returns the examples of some spots that reach the application's engines.
func (s *site) visits(spots []projection.Spot) (all []visit) {
	for _, spot := range spots {
		for _, address := range s.Addresses(spot) {
			if at, ok := s.visit(address); ok {
				all = append(all, at)
			}
		}
	}
	return all
}

// spots returns the requests that a pattern is meant for.
func (s *site) spots(p grant.Pattern) []projection.Spot {
	if p.Path != "" {
		return pathSpots(p.Globs()...)
	}
	spots := s.Spots(p.Globs()[0])
	if len(spots) == 0 && p.Place == grant.Everywhere() { // The application has no documents.
		return pathSpots("/*")
	}
	return spots
}

func pathSpots(patterns ...string) (out []projection.Spot) {
	for _, path := range patterns {
		out = append(out, projection.Spot{Path: path})
	}
	return out
}

// person is a hypothetical user.
type person struct {
	name   string // "" is anonymous
	groups []string
}

// personOf returns a user who matches some entries of grants, and no more than those imply. It reports false if no user can.
func personOf(entries ...string) (p person, ok bool) {
	const stranger = "\x00" // No grant can name this user.
	for _, to := range entries {
		name, isUser := strings.CutPrefix(to, fsm.ToUser)
		group, isGroup := strings.CutPrefix(to, fsm.ToGroup)
		switch {
		case isUser && p.name != "" && p.name != stranger:
			return p, false
		case isUser:
			p.name = name
		case isGroup:
			p.name = cmp.Or(p.name, stranger)
			p.groups = append(p.groups, group)
		case to == fsm.ToSignedIn:
			p.name = cmp.Or(p.name, stranger)
		}
	}
	return p, true
}

// known returns p with the groups that the local user of that name has, if there is one.
func (s *site) known(p person) person {
	if local := localUser(s.v, p.name); local != nil {
		p.groups = local.Groups
	}
	return p
}

func (at visit) decide(p person) door.Decision {
	return at.site.Decide(at.Reading.Target, at.Document, p.name, p.groups)
}

func (at visit) admits(p person) bool { return at.decide(p).Refused == nil }

// admitted returns the lists of which a user must match an entry each; see grant.Set.Admitted. It returns nil if grants do not apply.
func (at visit) admitted() [][]string {
	if at.site.Grants() == nil {
		return nil
	}
	return at.site.Grants().Admitted(&at.Access, func(string) bool { return true })
}
