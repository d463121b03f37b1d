package overview

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
)

// new_users_refused names one reason, and receivers get it once. So a cause that it hides gets a warning of its own. The causes that always
// have one are not listed here: an application's outage, a lack of grants or engines, and an expired certificate.

// hiddenCauseWarnings returns the warnings for the hidden causes that only this node can see, or else for those of the whole cluster.
func (s State) hiddenCauseWarnings(local bool) (out []api.Warning) {
	// A node without a central node may have an outdated state.
	if !s.Raft.Quorum || len(s.Local.Causes) == 0 || s.expectsNoUsers() {
		return nil
	}

	self := rest.RefOf(s.View, s.Self)
	open := slices.DeleteFunc(s.View.Alerts(), func(a *fsm.Alert) bool { return a.Ended != 0 })
	for _, c := range s.Local.Causes {
		w := causeWarning(c, self.Name)
		if c.IsLocal == local && isHidden(c, w.ID, s.Local.Refuses, self.Name, open) {
			out = append(out, w)
		}
	}
	return out
}

func causeWarning(c rpc.Cause, self string) api.Warning {
	if c.IsLocal {
		text := "new users are refused at the door of " + self + ": " + c.Reason
		return warningOf(api.WarnNotice, nodeObject(self), node.Notice{About: "refused " + c.Name, Text: text, Critical: true})
	}

	// No node has a slash in its name, so this ID differs from those of the doors.
	object := api.WarningObject{Kind: "cluster", Name: "cause/" + c.Name}
	return NewWarning(api.WarnNewUsersRefused, object, "new users are refused: "+c.Reason, newUsersAdvice)
}

// isHidden reports whether a cause needs its own warning, which has the given ID. shown is the reason that the door of the node self gives.
func isHidden(c rpc.Cause, id, shown, self string, open []*fsm.Alert) bool {
	isStanding, isTold := false, false
	for _, a := range open {
		// Once receivers have the warning, it must not end before its cause does.
		if a.Warning == id {
			return true
		}
		if a.Warning == api.WarnNewUsersRefused || a.Warning == api.WarnNewUsersRefused+"/"+self {
			isStanding = true
			isTold = isTold || strings.Contains(a.Text, c.Reason)
		}
	}

	// If the wording has changed with an upgrade, that only costs a second message.
	if isStanding {
		return !isTold
	}
	return shown != c.Reason
}
