package overview

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// new_users_refused names one reason, and receivers get it once. So a cause that it hides gets a warning of its own. The causes that always
// have one are not listed here: an application's outage, a lack of grants or engines, and an expired certificate.

// hiddenCauseWarnings returns the warnings for the hidden causes that only this node can see, or else for those of the whole cluster.
func (s State) hiddenCauseWarnings(local bool) (out []api.Warning) {
	// A node without a central node may have an outdated state.
	if !s.Raft.Quorum || len(s.Local.Causes) == 0 || !s.View.ExpectsUsers() {
		return nil
	}

	self := rest.RefOf(s.View, s.Self)
	open := slices.DeleteFunc(s.View.Alerts(), func(a *fsm.Alert) bool { return a.Ended != 0 })
	doorID := api.WarnNewUsersRefused + "/" + self.Name
	commonIDs := []string{api.WarnNewUsersRefused, doorID}

	for _, c := range s.Local.Causes {
		w := causeWarning(c, self.Name)

		// Once receivers have the warning, it must not end before its cause does.
		isSent := slices.ContainsFunc(open, func(a *fsm.Alert) bool { return a.Warning == w.ID })
		isSilenced := s.silences(api.WarnNewUsersRefused, c.Causes) || local && s.silences(doorID, c.Causes)
		isDue := isSent || !isSilenced && isHidden(c, s.Local.Shown, commonIDs, open)
		if c.IsLocal == local && isDue {
			out = append(out, w)
		}
	}
	return out
}

// silences reports whether the silence of new_users_refused with this ID also covers causes that its warning does not show.
func (s State) silences(id string, causes peer.Causes) bool {
	silence := s.View.Silence(id, s.Now)
	switch {
	case silence == nil:
		return false
	// Without causes and without an end, it would hide a new cause for as long as that cause lasts.
	case len(silence.Causes) == 0:
		return silence.Until != 0
	}
	return silence.Causes.Covers(causes)
}

// Silence returns the silence that covers a warning with its present causes, or nil.
func (s State) Silence(w api.Warning) *fsm.Silence {
	silence := s.View.Silence(w.ID, s.Now)
	if silence == nil || len(silence.Causes) > 0 && !silence.Causes.Covers(silencedCauses(w)) {
		return nil
	}
	return silence
}

// silencedCauses returns what a silence must cover to hide a warning. Becoming critical counts as a worse cause.
func silencedCauses(w api.Warning) peer.Causes {
	return slices.Concat(slices.Compact(peer.Causes{api.SeverityWarning, w.Severity}), w.Causes)
}

// HasOwnWarningsForCauses reports whether a further cause of a warning gets another ID, so that its own alert need not be repeated.
func HasOwnWarningsForCauses(w api.Warning) bool {
	return w.Code == api.WarnNewUsersRefused && (w.Object.Name == "" || w.Object.Kind == "node")
}

func causeWarning(c rpc.Cause, self string) api.Warning {
	if c.IsLocal {
		text := "new users are refused at the door of " + self + ": " + c.Reason
		return warningOf(api.WarnNotice, nodeObject(self), node.Notice{About: "refused " + c.Causes[0], Text: text, Critical: true})
	}

	// No node has a slash in its name, so this ID differs from those of the doors.
	object := api.WarningObject{Kind: "cluster", Name: "cause/" + c.Causes[0]}
	w := ManualWarning(api.WarnNewUsersRefused, object, "new users are refused: "+c.Reason, newUsersPage)
	w.Causes = c.Causes
	return w
}

// isHidden reports whether the warnings with commonIDs do not tell receivers of a cause. shown is what this node's door reports.
func isHidden(c rpc.Cause, shown peer.Causes, commonIDs []string, open []*fsm.Alert) bool {
	isStanding, isTold := false, false
	for _, a := range open {
		if slices.Contains(commonIDs, a.Warning) {
			isStanding = true
			isTold = isTold || tells(a, c.Causes, c.Reason)
		}
	}

	if isStanding {
		return !isTold
	}
	return !shown.Covers(c.Causes)
}

// tells reports whether an alert has told its receivers of the causes.
//
// An alert from below feature level 16 has only its text, which is searched for the reason. Otherwise an upgrade would either repeat
// the alert or hide new causes. If the reason has been reworded since, receivers get a second message.
func tells(a *fsm.Alert, causes peer.Causes, reason string) bool {
	if len(a.Causes) == 0 {
		return strings.Contains(a.Text, reason)
	}
	return a.Causes.Covers(causes)
}
