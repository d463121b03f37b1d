package clusterfile

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/fsm"
)

// caution adds cautions to the plan as warnings, because it is shown before the one question of usher cluster apply.
func (p *planner) caution(all []api.Caution) {
	for _, c := range all {
		if !slices.Contains(p.warnings, c.Text) {
			p.warn("%s", c.Text)
		}
	}
}

// omittedSeats returns a widening for each application that stops using license seats because its entry does not mention them.
func (p *planner) omittedSeats() (out []api.Widening) {
	for _, name := range p.seatsOmitted {
		out = append(out, api.Widening{Text: fmt.Sprintf("application %s: the file omits seats, which admits users without a license seat; "+
			"add seats: true to keep them, or false to end them", name)})
	}
	return out
}

// omittedHTTPS returns a widening for each application that the file keeps, and whose HTTPS ends because the file does not mention
// door.https. Such a file was usually written before HTTPS was turned on. grant.Widened does not compare this setting, because its other
// callers name what they change.
func omittedHTTPS(before, after fsm.View) (out []api.Widening) {
	const key = string(fsm.DoorHTTPS)
	for _, old := range before.DefaultAndApplications() {
		name := fsm.ApplicationName(old)
		isOmitted := after.SettingRow(key) == nil // The default application has the cluster's settings.
		if old != nil {
			kept := after.Application(name)
			isOmitted = kept != nil && !kept.HasSetting(key)
		}

		if before.HTTPS(old) && isOmitted {
			out = append(out, api.Widening{Setting: key, Text: fmt.Sprintf("application %s: the file omits %s, which ends its HTTPS; "+
				"add %[2]s: true to its settings to keep HTTPS, or false to end it", name, key)})
		}
	}
	return out
}

// warnOfUsers gives the warnings of usher user add and usher user remove. Only what names a user both before and after counts, because a
// file that adds a user with a grant means that grant.
func (p *planner) warnOfUsers(after fsm.View) {
	names := namesOf(fsm.View.Users, func(u *fsm.User) string { return u.Name })
	for _, name := range union(names(p.before), names(after)) {
		isNew, isRemoved := p.before.User(name) == nil, after.User(name) == nil
		if !isNew && !isRemoved {
			continue
		}

		former := grant.NamedIn(p.before, name)
		lasting := slices.DeleteFunc(grant.NamedIn(after, name), func(in string) bool { return !slices.Contains(former, in) })
		_, entry := grant.RoleOf(after, grant.Account{Name: name, In: grant.MemberOf(nil), Local: after.User(name)})
		if safeguard.InheritsRole(entry, "") && slices.Contains(fsm.SignInRoles.In(p.before), entry) {
			lasting = append(lasting, entry)
		}

		if len(lasting) > 0 {
			p.warn("any user named %s gets access through %s; check that this is intended", name, strings.Join(lasting, ", "))
		}
	}
}
