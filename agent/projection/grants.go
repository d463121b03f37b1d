package projection

import (
	"slices"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
)

// grantInputs caches the compiled grants together with their inputs. The same sets are reused while the inputs are unchanged, so
// that doors do not have to reauthorize open connections.
type grantInputs struct {
	rows        []*fsm.Grant
	names       document.Names
	ignoreCase  bool   // for user names
	operators   string // a value of grant.SettingRoles
	seats       []*fsm.SeatGroup
	application map[string]*grant.Set
	groups      map[string]bool // groups named by grants, sign_in.roles or seat groups
}

// readGrants updates the cached grants if their inputs have changed.
func (p *Projection) readGrants(v fsm.View) {
	now := grantInputs{
		rows: v.Grants(), names: document.NamesIn(v), ignoreCase: fsm.UserIgnoreCase.In(v),
		operators: fsm.TextKey(fsm.SignInRoles).In(v), seats: v.SeatGroups(),
	}
	if old := &p.inputs.grants; old.application != nil && slices.Equal(old.rows, now.rows) && old.names == now.names && old.ignoreCase == now.ignoreCase {
		if old.operators != now.operators || !slices.Equal(old.seats, now.seats) { // the compiled sets are still valid
			old.operators, old.seats, old.groups = now.operators, now.seats, now.groupsNamed()
		}
		return
	}
	now.application, now.groups = map[string]*grant.Set{}, now.groupsNamed()
	p.inputs.grants = now
}

// grantsOf returns the compiled grants of an application (nil for the default one), or nil if its access is not controlled by
// grants.
func (p *Projection) grantsOf(v fsm.View, a *fsm.Application) *grant.Set {
	if v.Access(a) != fsm.AccessGranted {
		return nil
	}
	in, name := &p.inputs.grants, fsm.DefaultApplication
	if a != nil {
		name = a.Name
	}
	if in.application[name] == nil {
		in.application[name] = grant.New(in.rows, name, grant.Names{
			Document: in.names.Key, User: func(name string) string { return user.Canonical(name, in.ignoreCase) },
		})
	}
	return in.application[name]
}

func (in *grantInputs) groupsNamed() map[string]bool {
	out := grant.Groups(in.rows)
	operators, _ := grant.Operators(in.operators)
	for _, o := range operators {
		if o.IsGroup {
			out[o.Name] = true
		}
	}
	for _, g := range in.seats {
		out[g.Group] = true
	}
	return out
}
