package safeguard

import (
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm"
)

// LicenseRemoval warns if the cluster serves no one without a license.
func LicenseRemoval(l locale.Locale, v fsm.View) []api.Caution {
	if !fsm.LicenseRequired.In(v) {
		return nil
	}
	return Warning(l.T("new sessions will be refused, because license.required is set"))
}
