package admin

import (
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/fsm"
)

const settingRoles = grant.SettingRoles

// roleOf is the role that settingRoles gives a user, and the entry by which it does: the one that may do most, and of those
// that may do equally much the first. No role fits whom the setting does not name.
func roleOf(v fsm.View, p *pass.Pass) (role fsm.Role, by string) {
	all, _ := grant.Operators(v.Text(settingRoles))
	for _, o := range all {
		fits := o.IsGroup && p.In(o.Name) || !o.IsGroup && canonicalUser(v, o.Name) == p.Name
		if fits && (o.Provider == "" || o.Provider == p.Provider) && reach(o.Role) > reach(role) {
			role, by = o.Role, o.Text
		}
	}
	return role, by
}

// reach counts the roles that one includes.
func reach(r fsm.Role) (n int) {
	for _, other := range fsm.Roles() {
		if r.Includes(other) {
			n++
		}
	}
	return n
}
