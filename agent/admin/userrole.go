package admin

import (
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/fsm"
)

const settingRoles = grant.SettingRoles

// roleOf returns the user's role and the entry of settingRoles that grants it. The most powerful matching role wins, and the first
// entry wins a tie. If no entry matches, the role is "".
func roleOf(v fsm.View, p *pass.Pass) (role fsm.Role, by string) {
	all, _ := grant.Operators(v.Text(settingRoles))
	for _, o := range all {
		matches := o.IsGroup && p.In(o.Name) || !o.IsGroup && canonicalUser(v, o.Name) == p.Name
		if matches && (o.Provider == "" || o.Provider == p.Provider) && rank(o.Role) > rank(role) {
			role, by = o.Role, o.Text
		}
	}
	return role, by
}

// rank returns the number of roles that r includes.
func rank(r fsm.Role) (n int) {
	for _, other := range fsm.Roles() {
		if r.Includes(other) {
			n++
		}
	}
	return n
}
