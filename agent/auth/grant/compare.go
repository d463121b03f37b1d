package grant

import (
	"slices"

	"github.com/ushercluster/usher/fsm"
)

// AdmitsMore reports whether an application may admit a request that another one refuses. If in doubt, it reports true.
func AdmitsMore(v fsm.View, application, other *fsm.Application) bool {
	open, strict := policyOf(v, application), policyOf(v, other)
	if open.granted() && len(open.grants) == 0 {
		return false
	}

	const networks = fsm.ListKey(fsm.DoorAllowNetworks)
	hasMoreNetworks := moreNetworks(networks.In(strict.View), networks.In(open.View))
	if hasMoreNetworks || len(strict.rules()) > len(open.rules()) {
		return true
	}

	switch {
	case !strict.granted():
		return strict.needsUser() && open.admitsAnonymous()
	case !open.granted():
		return !strict.opensAllTo(open)
	}

	// A grant for a path also reserves it, so both applications need those.
	isWider := func(g *fsm.Grant) bool { return !strict.grantsAtLeast(g) }
	isUnreserved := func(g *fsm.Grant) bool {
		return g.Path != "" && !slices.ContainsFunc(open.grants, func(o *fsm.Grant) bool { return o.Path == g.Path })
	}
	opensUnnamed := slices.ContainsFunc(open.grants, func(g *fsm.Grant) bool { return g.Reach != fsm.ReachPath })
	return slices.ContainsFunc(open.grants, isWider) || opensUnnamed && slices.ContainsFunc(strict.grants, isUnreserved)
}

// admitsAnonymous reports whether a request without a user may be admitted.
func (p policy) admitsAnonymous() bool {
	toAnyone := func(g *fsm.Grant) bool { return slices.Contains(g.To, fsm.ToAnyone) }
	if p.granted() {
		return slices.ContainsFunc(p.grants, toAnyone)
	}
	return !p.needsUser()
}

// opensAllTo reports whether the grants open everything to all users of an application that requires no grants.
func (p policy) opensAllTo(open policy) bool {
	users := fsm.ToSignedIn
	if open.admitsAnonymous() {
		users = fsm.ToAnyone
	}

	hasPaths := slices.ContainsFunc(p.grants, func(g *fsm.Grant) bool { return g.Path != "" })
	return !hasPaths && p.grantsAtLeast(&fsm.Grant{Document: "*", To: []string{users}})
}

// grantsAtLeast reports whether the grants for the place of another application's grant, or for everything, admit all of its users.
func (p policy) grantsAtLeast(other *fsm.Grant) bool {
	isReserved := slices.ContainsFunc(p.grants, func(g *fsm.Grant) bool { return g.Path != "" && other.Path != "" && covers(g.Path, other.Path) })

	var users []string
	for _, g := range p.grants {
		if PlaceOf(g) == PlaceOf(other) || g.Document == "*" && !isReserved {
			users = append(users, g.To...)
		}
	}
	slices.Sort(users)
	return !slices.ContainsFunc(other.To, func(entry string) bool { return !Includes(users, entry) })
}
