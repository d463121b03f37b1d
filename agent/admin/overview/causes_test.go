package overview

import (
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestCauseIsHiddenUnlessTheOpenAlertHasToldIt(t *testing.T) {
	seats := rpc.Cause{Causes: peer.Causes{peer.CauseSeats}, Reason: "all license seats are taken"}
	expired := rpc.Cause{Causes: peer.Causes{peer.CauseSeats, peer.CauseLicense}, Reason: seats.Reason}
	for name, c := range map[string]struct {
		alert fsm.Alert
		cause rpc.Cause
		want  bool
	}{
		"reworded":                  {fsm.Alert{Text: "other words", Causes: seats.Causes}, seats, false},
		"worse in the same words":   {fsm.Alert{Text: seats.Reason, Causes: seats.Causes}, expired, true},
		"better":                    {fsm.Alert{Causes: expired.Causes}, seats, false},
		"told before an upgrade":    {fsm.Alert{Text: "new users are refused: " + seats.Reason}, seats, false},
		"another before an upgrade": {fsm.Alert{Text: "new users are refused: the cluster has no engine"}, seats, true},
	} {
		c.alert.Warning = api.WarnNewUsersRefused
		if got := isHidden(c.cause, c.cause.Causes, []string{c.alert.Warning}, []*fsm.Alert{&c.alert}); got != c.want {
			t.Errorf("%s: isHidden = %t, want %t", name, got, c.want)
		}
	}
}

func TestSilenceOfAWarningDoesNotCoverItOnceItIsCritical(t *testing.T) {
	mild := silencedCauses(api.Warning{Severity: api.SeverityWarning})
	grave := silencedCauses(api.Warning{Severity: api.SeverityCritical})
	if len(mild) == 0 || mild.Covers(grave) || !grave.Covers(mild) {
		t.Errorf("silences cover %q and, if critical, %q; want the first to be a part of the second", mild, grave)
	}
}
