package clusterfile

import (
	"fmt"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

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

// warnOfApplications gives the warnings that usher application set and usher application remove give.
func (p *planner) warnOfApplications(after fsm.View) {
	for _, old := range p.before.Applications() {
		kept := after.Application(old.Name)
		if kept == nil {
			continue
		}
		if safeguard.EndsHTTPSOfSignIn(rest.MapOf(old.Settings), rest.MapOf(kept.Settings), fsm.UserSource.In(after)) {
			p.warn("signing in requires HTTPS, so this locks out the users of application %s unless something else serves it", old.Name)
		}
	}
}
