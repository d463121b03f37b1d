package overview

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestElectionIsNotALostQuorum(t *testing.T) {
	tr := statetest.New()
	tr.Seed(t)
	for _, c := range []struct {
		others  peer.Status
		contact time.Duration
		slow    bool
		want    string
	}{
		{peer.StatusAlive, time.Second, false, "warning election: a central node is being elected"},
		{peer.StatusAlive, electionTime + time.Second, false, "critical no_quorum: this node has no contact"},
		{peer.StatusAlive, electionTime + 4*time.Second, true, "warning election"},
		{peer.StatusAlive, electionTime + 6*time.Second, true, "critical no_quorum: this node has no contact"},
		{peer.StatusFailed, time.Second, false, "critical no_quorum: no quorum: 1 of 3"},
	} {
		w := State{
			View: tr.FSM.View(), Self: "a", Peers: PeersByID{"b": {Status: c.others}, "c": {Status: c.others}},
			Raft: rest.RaftStatus{Voters: []peer.ID{"a", "b", "c"}, LastContact: c.contact, Slow: c.slow},
		}.quorumWarnings()[0]
		if got := w.Severity + " " + w.Code + ": " + w.Text; !strings.HasPrefix(got, c.want) {
			t.Errorf("quorumWarnings starts with %q, want %q", got, c.want)
		}
	}
}

func TestEachNoticeGetsAUniqueWarningIDThatNamesItsProblem(t *testing.T) {
	long, seen := strings.Repeat("ü", 300), map[string]bool{}
	for about, want := range map[string]string{
		"snapshots": "notice/n1/snapshots", "rule a refused": "notice/n1/rule+a+refused", "rule a-refused": "notice/n1/rule+a-refused",
		long + "a": "", long + "b": "",
	} {
		w := warningOf(api.WarnNotice, nodeObject("n1"), node.Notice{About: about})
		if want != "" && w.ID != want || seen[w.ID] || len(w.ID) > 512 {
			t.Errorf("the notice about %.20q has the ID %s, want a unique one that a silence can hold, such as %q", about, w.ID, want)
		}
		seen[w.ID] = true
	}
}

func TestWarningsAboutDataAtRiskAreCritical(t *testing.T) {
	for _, code := range []string{api.WarnLibraryMissing, api.WarnBackupOverdue} {
		if got := NewWarning(code, nodeObject("n1"), "", "").Severity; got != api.SeverityCritical {
			t.Errorf("the severity of %s is %s, want critical", code, got)
		}
	}
}

func TestExpiredDoorCertificateIsCritical(t *testing.T) {
	now := statetest.Epoch()
	for left, want := range map[time.Duration]string{time.Hour: api.SeverityWarning, -time.Hour: api.SeverityCritical} {
		s := State{Now: fsm.StampOf(now), Peers: PeersByID{"a": {Load: peer.Load{CertificateEnds: now.Add(left)}}}}
		if got := s.nodeWarnings([]api.Node{{ID: "a", Status: peer.StatusAlive}}); len(got) != 1 || got[0].Severity != want {
			t.Errorf("with %v left, the warnings are %+v, want one of the severity %s", left, got, want)
		}
	}
}

func TestStoppedNodeIsReportedIfTheClusterItselfPutItOnStandby(t *testing.T) {
	tr := statetest.New()
	tr.Seed(t)
	for reason, want := range map[string]bool{
		fsm.ReasonReplaced: true, fsm.ReasonLicense: true, fsm.ReasonDrained: false, "repairs": false,
	} {
		tr.Must(t, &fsm.SetNodeState{ID: statetest.N1, State: peer.StateStandby, Reason: reason})
		s := State{View: tr.FSM.View(), Now: fsm.StampOf(tr.Now())}
		if got := s.staysStopped(api.Node{ID: statetest.N1, State: peer.StateStandby, Status: peer.StatusLeft}); got != want {
			t.Errorf("a stopped node on standby because of %q is reported: %v, want %v", reason, got, want)
		}
	}
}

func TestWarningMetricHasLimitedSeriesAndIsZeroForSilencedWarnings(t *testing.T) {
	tr := statetest.New()
	tr.Seed(t)
	tr.Must(t, &fsm.SilenceWarning{Warning: "c/1"})
	var all []api.Warning
	for i := range 500 {
		all = append(all, NewWarning("c", nodeObject(strconv.Itoa(i)), "", ""))
	}
	all[2].Acknowledged, all[499].Acknowledged = new(api.Acknowledgement), new(api.Acknowledgement)
	series := State{View: tr.FSM.View()}.series(all)
	for object, want := range map[string]float64{"0": 1, "1": 0, "2": 0, "(more)": 1} {
		if got, ok := series[[3]string{"c", "warning", object}]; !ok || got != want || len(series) != seriesPerCode+2 {
			t.Errorf("the series of %s is %v, among %d series; want %v", object, got, len(series), want)
		}
	}
}

func TestWarningOfAHungEngineSaysHowToFreeItsUsers(t *testing.T) {
	n := api.Node{Name: "n1", Engines: []api.Engine{{ID: "1/e", Name: "e", Health: peer.Unhealthy, Busy: true}}}
	spare := api.Node{Engines: []api.Engine{{ID: "2/e", Health: peer.Healthy, NodeState: peer.StateActive}}}
	got := stateOfNodes(n, spare).engineWarnings(n, peer.Load{Engines: []peer.EngineLoad{{Name: "e", Health: peer.Unhealthy, Busy: true}}})
	if want := "usher node drain n1 --engine e --move"; len(got) != 1 || !strings.Contains(got[0].Next, want) {
		t.Errorf("the warnings are %+v, want one that advises %s", got, want)
	}
}
