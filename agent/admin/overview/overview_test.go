package overview

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// withLists completes a state that a test has built from a literal.
func withLists(s State) State {
	s.deps = &Deps{
		Statistics: stats.NewKeeper(stats.Config{Self: statetest.N1}), Tasks: plainTasks{},
		LicenseWarnings: func(fsm.View, time.Time) []node.Notice { return nil },
	}
	s.clusterLists = newClusterLists(s)
	return s
}

type plainTasks struct{ TaskIndex }

func (plainTasks) Count(v fsm.View) (all, paused int) { return len(v.Tasks()), 0 }

func TestFailedNodeWarningMentionsStandbyNodesOnlyIfAllOfThemAreDown(t *testing.T) {
	engines := []api.Engine{{Name: "builtin"}}
	failed := api.Node{Name: "a", State: peer.StateActive, Status: peer.StatusFailed, Engines: engines}
	spare := func(s peer.Status) api.Node {
		return api.Node{Name: "b", State: peer.StateStandby, Status: s, Engines: engines}
	}
	witness, standby := failed, failed
	witness.Engines, standby.State = nil, peer.StateStandby
	for _, c := range []struct {
		name   string
		failed api.Node
		others []api.Node
		want   bool
	}{
		{"the cluster has no standby", failed, nil, false},
		{"a standby is up", failed, []api.Node{spare(peer.StatusFailed), spare(peer.StatusAlive)}, false},
		{"the standby is down", failed, []api.Node{spare(peer.StatusFailed)}, true},
		{"a witness", witness, []api.Node{spare(peer.StatusFailed)}, false},
		{"it took no sessions", standby, []api.Node{spare(peer.StatusFailed)}, false},
	} {
		if got := noStandbyText(c.failed, append(c.others, c.failed)); (got != "") != c.want {
			t.Errorf("%s: noStandbyText = %q, want a text: %t", c.name, got, c.want)
		}
	}
}

// A node that starts without a quorum does not know the tasks, and does not report that there are none.
func TestTaskCountIsUnknownWithCachedState(t *testing.T) {
	tr := statetest.New()
	tr.Seed(t)
	live := tr.FSM.View()
	var b bytes.Buffer
	testkit.OK(t, live.WriteCache(&b))
	remembered, err := fsm.ReadCache(&b)
	testkit.OK(t, err)
	if n := statusOf(withLists(State{View: live})).Counts; n.TasksUnknown || n.Tasks == 0 {
		t.Errorf("the counts of the live state are %+v, want the tasks known", n)
	}
	if n := statusOf(withLists(State{View: remembered})).Counts; !n.TasksUnknown {
		t.Errorf("the counts of the cached state are %+v, want TasksUnknown", n)
	}
}

// While a third node is catching up, the warning about two voters does not advise adding another.
func TestTwoVoterWarningMentionsNodeCatchingUp(t *testing.T) {
	tr := statetest.New()
	tr.Seed(t)
	s := State{
		View: tr.FSM.View(), Self: statetest.N1,
		Peers: PeersByID{
			statetest.N2: {ID: statetest.N2, Status: peer.StatusAlive}, statetest.N3: {ID: statetest.N3, Status: peer.StatusAlive},
		},
	}
	s.Raft = rest.RaftStatus{Quorum: true, Voters: []peer.ID{statetest.N1, statetest.N2}, Nonvoters: []peer.ID{statetest.N3}}
	if w := withLists(s).warnings(); len(w) == 0 || !strings.Contains(w[0].Text+w[0].Next, "until gamma has caught up") {
		t.Errorf("the warnings are %q, want \"until gamma has caught up\" first", w)
	}
	s.Peers[statetest.N3] = &peer.Peer{ID: statetest.N3, Status: peer.StatusFailed}
	if w := withLists(s).warnings(); len(w) == 0 || !strings.Contains(w[0].Text+w[0].Next, "add a third") {
		t.Errorf("with gamma failed the warnings are %q, want \"add a third\" first", w)
	}
}

// A central node that accepts no connections still sends heartbeats. The warning must not advise removing it.
func TestUnresponsiveCentralNodeIsNotSuggestedForRemoval(t *testing.T) {
	s := State{Raft: rest.RaftStatus{Quorum: true}}
	for status, code := range map[peer.Status]string{peer.StatusSuspect: api.WarnNodeSilent, peer.StatusFailed: api.WarnNodeFailed} {
		w := s.nodeWarnings([]api.Node{{Name: "N1", Central: true, Status: status, ClusterAddr: "10.0.0.1:14747"}})
		if len(w) != 1 || w[0].Code != code || !strings.Contains(w[0].Text, "does not respond at 10.0.0.1:14747") ||
			strings.Contains(w[0].Next, "remove") {
			t.Errorf("nodeWarnings of a %s central node = %q, want %s with its address and no advice to remove it", status, w, code)
		}
	}
}

func TestStallingNodesAreNamedInsteadOfReportedAsDown(t *testing.T) {
	tr := statetest.New()
	tr.Seed(t)
	s := State{
		View: tr.FSM.View(), Self: statetest.N1, Raft: rest.RaftStatus{Voters: []peer.ID{statetest.N1, statetest.N2, statetest.N3}},
		Peers: PeersByID{
			statetest.N2: {ID: statetest.N2, Status: peer.StatusSuspect}, statetest.N3: {ID: statetest.N3, Status: peer.StatusFailed},
		},
	}
	s.Local.Stalling = []peer.ID{statetest.N2, statetest.N3}
	w := fmt.Sprint(withLists(s).warnings())
	if strings.Contains(w, "start ") || !strings.Contains(w, "node gamma is running, but its agent stalls") {
		t.Errorf("the warnings are %s, want one that gamma stalls, and no advice to start a node", w)
	}
}

func TestWarningNamesNodeBlockingCARotation(t *testing.T) {
	tr := statetest.New()
	tr.Seed(t)
	tr.Must(t, &fsm.ReplaceCA{})
	tr.Must(t, &fsm.PutAuthority{Phase: fsm.CATrust, Roots: [][]byte{[]byte("old"), []byte("new")}})
	s := State{
		View: tr.FSM.View(), Self: statetest.N1, Raft: rest.RaftStatus{Quorum: true},
		Peers: PeersByID{
			statetest.N2: {ID: statetest.N2, Status: peer.StatusAlive}, statetest.N3: {ID: statetest.N3, Status: peer.StatusFailed},
		},
	}
	w := fmt.Sprint(withLists(s).warnings())
	if strings.Count(w, "certificate authority") != 1 || !strings.Contains(w, "is waiting for node gamma") {
		t.Errorf("the warnings are %s, want one that the CA waits for gamma", w)
	}
}

func TestEnginesOfLostNodesShowNoLoad(t *testing.T) {
	load := peer.Load{Engines: []peer.EngineLoad{{Name: "r", Health: peer.Healthy, Sessions: 3, InFlight: 1, Permille: -1}}}
	for status, want := range map[peer.Status]api.Engine{
		peer.StatusAlive:   {Health: peer.Healthy, Sessions: 3, InFlight: 1},
		peer.StatusSuspect: {Health: peer.Healthy, Sessions: 3, InFlight: 1},
		peer.StatusFailed:  {},
		peer.StatusLeft:    {},
	} {
		s := State{
			View:  fsm.New(fsm.Options{}).View(),
			Peers: PeersByID{statetest.N2: {ID: statetest.N2, Status: status, Load: load}}, Self: statetest.N1,
		}
		s.clusterLists = newClusterLists(s)
		got := enginesOf(&s, &fsm.Node{ID: statetest.N2, Name: "beta", Engines: []string{"r"}}, engineRules{})
		if len(got) != 1 || got[0].Health != want.Health || got[0].Sessions != want.Sessions || got[0].InFlight != want.InFlight {
			t.Errorf("enginesOf a %s node = %+v, want the health and load of %+v", status, got, want)
		}
	}
}

// TestFailedNodesAreNotQueriedForSessions also checks the exception: a node that is cut off sees all others as failed, and queries
// them anyway.
func TestFailedNodesAreNotQueriedForSessions(t *testing.T) {
	tr := statetest.New()
	tr.Seed(t)
	for _, quorum := range []bool{true, false} {
		s := State{
			View: tr.FSM.View(), Self: statetest.N1, Raft: rest.RaftStatus{Quorum: quorum},
			Peers: PeersByID{statetest.N2: {Status: peer.StatusFailed}},
		}
		got := withLists(s).SessionNodes()
		if slices.Contains(got, statetest.N2) == quorum || !slices.Contains(got, statetest.N1) || !slices.Contains(got, statetest.N3) {
			t.Errorf("SessionNodes with quorum %v = %v, want the failed node only without quorum", quorum, got)
		}
	}
}

func TestCPUHistogramIsOnlyForLargeClusters(t *testing.T) {
	nodes := slices.Repeat([]api.Node{{Status: peer.StatusAlive, Load: api.NodeLoad{CPUPermille: 199}}}, api.ManyNodes)
	nodes[0].Load.CPUPermille, nodes[1].Status = 1000, peer.StatusFailed
	if got := nodesByCPU(nodes); !slices.Equal(got, []int{0, 48, 0, 0, 0, 0, 0, 0, 0, 1}) {
		t.Errorf("nodesByCPU of ManyNodes = %v, want 48 in the second bucket and 1 in the last", got)
	}
	if got := nodesByCPU(nodes[1:]); got != nil {
		t.Errorf("nodesByCPU of fewer nodes = %v, want nil", got)
	}
}

// TestDoorsRefusingNewUsersCauseCriticalWarnings expects one warning if all doors refuse new sessions, and otherwise one for each
// refusing door.
func TestDoorsRefusingNewUsersCauseCriticalWarnings(t *testing.T) {
	tr := statetest.New()
	tr.Seed(t)
	view := tr.FSM.View()
	for _, c := range []struct {
		name     string
		refuses  map[peer.ID]string
		away     peer.ID
		admitted bool
		want     []string // IDs of the warnings
	}{
		{"all admit", nil, "", true, nil},
		{"another refuses", map[peer.ID]string{statetest.N2: "the door's certificate ended"}, "", true, []string{"new_users_refused/beta"}},
		{"this one refuses", map[peer.ID]string{statetest.N1: "x"}, "", true, []string{"new_users_refused/alpha"}},
		{
			"all refuse", map[peer.ID]string{statetest.N1: "drained", statetest.N2: "drained", statetest.N3: "drained"},
			"", false, []string{"new_users_refused"},
		},
		{
			"all refuse, for several reasons", map[peer.ID]string{statetest.N1: "drained", statetest.N2: "drained", statetest.N3: "ended"},
			"", false, []string{"new_users_refused/alpha", "new_users_refused/beta", "new_users_refused/gamma"},
		},
		{
			"a failed node is ignored", map[peer.ID]string{statetest.N1: "drained", statetest.N2: "drained"},
			statetest.N3, false, []string{"new_users_refused"},
		},
	} {
		s := State{View: view, Self: statetest.N1, Raft: rest.RaftStatus{Quorum: true}, Peers: PeersByID{}}
		for _, id := range []peer.ID{statetest.N2, statetest.N3} {
			s.Peers[id] = &peer.Peer{ID: id, Status: peer.StatusAlive, Load: peer.Load{Refuses: c.refuses[id]}}
		}
		if c.away != "" {
			s.Peers[c.away] = &peer.Peer{ID: c.away, Status: peer.StatusFailed}
		}
		s.Local.Refuses = c.refuses[statetest.N1]
		s = withLists(s)
		var got []string
		for _, w := range s.newUserWarnings() {
			got = append(got, w.ID)
			if w.Severity != api.SeverityCritical {
				t.Errorf("%s: the warning %s is %s, want critical", c.name, w.ID, w.Severity)
			}
		}
		if !slices.Equal(got, c.want) || s.newUsers().Admitted != c.admitted {
			t.Errorf("%s: the warnings are %v and Admitted is %v, want %v and %v", c.name, got, s.newUsers().Admitted, c.want, c.admitted)
		}
	}
}

func TestNodeWarningsSayWhatToDo(t *testing.T) {
	got := stateOfNodes().nodeWarnings([]api.Node{
		{Name: "N1", Status: peer.StatusFailed},
		{Name: "N2", Status: peer.StatusAlive, Engines: []api.Engine{{Name: "shiny", Health: peer.Dead}}},
	})
	want := []string{
		"node N1 has failed; start it; if it is permanently lost: usher node remove N1",
		"engine shiny on node N2 is dead; usher node show N2 shows the result of the last health probe",
	}
	if len(got) != len(want) || got[0].String() != want[0] || got[1].String() != want[1] {
		t.Errorf("nodeWarnings = %v, want %q", got, want)
	}
}

func TestNodeThatAloneCannotReachTheCentralNodeIsNamed(t *testing.T) {
	nodes := []api.Node{{ID: "a", Name: "n1", Central: true}, {ID: "b", Name: "n2"}, {ID: "c", Name: "n3"}}
	cutOff := &peer.Peer{Status: peer.StatusAlive, Load: peer.Load{Unreachable: []peer.ID{"a"}}}
	for want, third := range map[string]*peer.Peer{
		"n2 cannot reach the central node n1": {Status: peer.StatusAlive},
		"n1 is running, but does not respond": cutOff,
	} {
		s := State{Raft: rest.RaftStatus{Quorum: true}, Peers: PeersByID{"b": cutOff, "c": third}, unreachable: []peer.ID{"a"}}
		if w := s.nodeWarnings(nodes); len(w) != 1 || w[0].ID != "node_failed/n1" || !strings.Contains(w[0].Text, want) {
			t.Errorf("the warnings are %q, want node_failed/n1 with %q", w, want)
		}
	}
}
