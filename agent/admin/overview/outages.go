package overview

import (
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// outageWarnings returns a warning for each application that has lost its last open engine. new_users_refused mentions them too, but
// it has one ID for all reasons, so receivers get only the first.
func (s State) outageWarnings() (out []api.Warning) {
	// A node without a central node may be cut off from engines that serve everyone else.
	if !s.Raft.Quorum || len(s.Local.Outages) == 0 {
		return nil
	}

	open := slices.DeleteFunc(s.View.Alerts(), func(a *fsm.Alert) bool { return a.Ended != 0 })
	for _, o := range s.Local.Outages {
		object := api.WarningObject{Kind: "application", Name: o.Application}
		w := ManualWarning(api.WarnApplicationUnavailable, object, o.Reason, newUsersPage)
		w.Causes = o.Causes

		// Once receivers have the warning, it must not end before the outage does.
		isSent := slices.ContainsFunc(open, func(a *fsm.Alert) bool { return a.Warning == w.ID })
		if isSent || s.needsOwnWarning(o, open) {
			out = append(out, w)
		}
	}
	return out
}

// needsOwnWarning reports whether an outage deserves a warning besides new_users_refused, given the open alerts.
func (s State) needsOwnWarning(o rpc.Outage, open []*fsm.Alert) bool {
	// After a start of the whole cluster, the application's nodes may still be booting.
	if o.Unreported {
		return !o.OnlyCause && s.Now.Time().Sub(s.Local.Started) >= placement.RestartGrace
	}
	if !o.OnlyCause {
		return true
	}

	// new_users_refused notifies the receivers of this outage, unless its alert is still open for an earlier or milder cause.
	// If it is silenced, the outage may get worse without a message.
	causes := o.Causes
	if s.silences(api.WarnNewUsersRefused, causes) {
		causes = causes[:1]
	}

	// The lack of any engine is no other cause: the first application has then never served.
	return slices.ContainsFunc(open, func(a *fsm.Alert) bool {
		isSameCause := tells(a, causes, o.Summary) || tells(a, peer.Causes{peer.CauseNoEngine}, placement.NoEngine)
		return a.Warning == api.WarnNewUsersRefused && !isSameCause
	})
}
