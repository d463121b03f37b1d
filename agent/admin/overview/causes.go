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
	doorID := api.WarnNewUsersRefused + "/" + self.Name
	commonIDs := []string{api.WarnNewUsersRefused, doorID}
	isSilenced := s.coversCauses(api.WarnNewUsersRefused) || local && s.coversCauses(doorID)

	for _, c := range s.Local.Causes {
		w := causeWarning(c, self.Name)

		// Once receivers have the warning, it must not end before its cause does.
		isSent := slices.ContainsFunc(open, func(a *fsm.Alert) bool { return a.Warning == w.ID })
		isDue := isSent || !isSilenced && isHidden(c, s.Local.Refuses, commonIDs, open)
		if c.IsLocal == local && isDue {
			out = append(out, w)
		}
	}
	return out
}

// coversCauses reports whether a warning has a timed silence. A silence does not record its cause, so a timed one covers all causes.
// A silence without an end does not, because it would hide a new cause for as long as that cause lasts.
func (s State) coversCauses(id string) bool {
	silence := s.View.Silence(id, s.Now)
	return silence != nil && silence.Until != 0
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

// isHidden reports whether the warnings with commonIDs do not tell receivers of a cause. shown is the reason that this node's door gives.
func isHidden(c rpc.Cause, shown string, commonIDs []string, open []*fsm.Alert) bool {
	isStanding, isTold := false, false
	for _, a := range open {
		if slices.Contains(commonIDs, a.Warning) {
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
