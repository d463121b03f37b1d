package door

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/placement"
)

// Refuses explains to operators why this door would refuse all new users, or all new users of one application. It returns "" if the
// door accepts them. It uses only local knowledge and does not consider licenses.
func (d *Door) Refuses() string {
	dir, set := d.cfg.Directory(), d.settings()
	switch {
	case !d.life.serving.Load():
		return "the door is stopping"
	case dir == nil:
		return "the door does not know the cluster's engines yet"
	case set.areUnusable():
		return "this node cannot use the cluster's settings (see usher status on that node)"
	case len(dir.Engines) == 0:
		return "the cluster has no engine"
	}
	return cmp.Or(set.availability(d.balancer.Engines(dir, set.forBalancer(), ""), false), set.providerFault())
}

// availability explains which applications have no engine that accepts new sessions, or returns "". If waits is true, it also
// mentions those whose new users must wait for a busy engine. It skips applications that have no engines or are in maintenance.
func (s *Settings) availability(all []placement.Candidate, waits bool) string {
	if s.applications == nil {
		return balancer.DescribeClosed("", all, waits)
	}
	notes := []string{balancer.DescribeClosed(" of the default application", s.applications.rest.own(slices.Clone(all)), waits)}
	for _, name := range slices.Sorted(maps.Keys(s.applications.named)) {
		if a := s.applications.named[name]; a.Application.closed == nil {
			notes = append(notes, balancer.DescribeClosed(" of application "+name, a.own(slices.Clone(all)), waits))
		}
	}
	return strings.Join(slices.DeleteFunc(notes, func(n string) bool { return n == "" }), "; ")
}

// providerFault returns why a required sign-in fails at this door, or "" if no fault is known.
func (s *Settings) providerFault() string {
	for _, own := range s.all() {
		in := own.SignIn
		if in == nil || in.Open {
			continue
		}
		used := cmp.Or[any](in.Provider, in.Accounts)
		if used == nil {
			return "sign-in fails because no provider is in use (see sign_in.provider)"
		}
		if p, ok := used.(signin.FaultReporter); ok {
			if why := p.Fault(); why != "" {
				return "sign-in fails because " + why + " (see usher provider test " + in.Name + ")"
			}
		}
	}
	return ""
}
