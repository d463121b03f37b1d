package admin

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestNoStandbyText(t *testing.T) {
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
		{"nobody was meant to", failed, nil, false},
		{"somebody will", failed, []api.Node{spare(peer.StatusFailed), spare(peer.StatusAlive)}, false},
		{"who should is away", failed, []api.Node{spare(peer.StatusFailed)}, true},
		{"a witness", witness, []api.Node{spare(peer.StatusFailed)}, false},
		{"it took no sessions", standby, []api.Node{spare(peer.StatusFailed)}, false},
	} {
		if got := noStandbyText(c.failed, append(c.others, c.failed)); (got != "") != c.want {
			t.Errorf("%s: %q", c.name, got)
		}
	}
}

// A node that starts without a quorum does not know the tasks, and does not report that there are none.
func TestTasksUnknownWithoutState(t *testing.T) { synctest.Test(t, testTasksUnknownWithoutState) }

func testTasksUnknownWithoutState(t *testing.T) {
	r := newTestCluster(t)
	live := r.tr.fsm.View()
	var b bytes.Buffer
	if err := live.WriteCache(&b); err != nil {
		t.Fatal(err)
	}
	remembered, err := fsm.ReadCache(&b)
	if err != nil {
		t.Fatal(err)
	}
	if n := statusOf(withLists(clusterState{view: live})).Counts; n.TasksUnknown || n.Tasks == 0 {
		t.Errorf("live: %+v", n)
	}
	if n := statusOf(withLists(clusterState{view: remembered})).Counts; !n.TasksUnknown {
		t.Errorf("remembered: %+v", n)
	}
}

// While a third node is catching up, the warning about two voters does not advise adding another.
func TestTwoVotersAndAThirdServer(t *testing.T) { synctest.Test(t, testTwoVotersAndAThirdServer) }

func testTwoVotersAndAThirdServer(t *testing.T) {
	r := newTestCluster(t)
	s := clusterState{view: r.tr.fsm.View(), self: n1, peers: peersByID{n2: {ID: n2, Status: peer.StatusAlive}, n3: {ID: n3, Status: peer.StatusAlive}}}
	s.raft = RaftStatus{Quorum: true, Voters: []peer.ID{n1, n2}, Nonvoters: []peer.ID{n3}}
	if w := withLists(s).warnings(); len(w) == 0 || !strings.Contains(w[0].Text+w[0].Next, "until gamma has caught up") {
		t.Errorf("%q", w)
	}
	s.peers[n3] = &peer.Peer{ID: n3, Status: peer.StatusFailed}
	if w := withLists(s).warnings(); len(w) == 0 || !strings.Contains(w[0].Text+w[0].Next, "add a third") {
		t.Errorf("%q", w)
	}
}

// A central node that accepts no connections still sends heartbeats. The warning must not advise removing it.
func TestCentralNodeThatDoesNotAnswer(t *testing.T) {
	s := clusterState{raft: RaftStatus{Quorum: true}}
	for status, code := range map[peer.Status]string{peer.StatusSuspect: api.WarnNodeSilent, peer.StatusFailed: api.WarnNodeFailed} {
		w := s.nodeWarnings([]api.Node{{Name: "n1", Central: true, Status: status, ClusterAddr: "10.0.0.1:14747"}})
		if len(w) != 1 || w[0].Code != code || !strings.Contains(w[0].Text, "does not answer at 10.0.0.1:14747") || strings.Contains(w[0].Next, "remove") {
			t.Errorf("%s: %q", status, w)
		}
	}
}

func TestStatusNamesWhoHoldsUpTheCA(t *testing.T) { synctest.Test(t, testStatusNamesWhoHoldsUpTheCA) }

func testStatusNamesWhoHoldsUpTheCA(t *testing.T) {
	r := newTestCluster(t)
	r.tr.must(t, &fsm.ReplaceCA{})
	r.tr.must(t, &fsm.PutAuthority{Phase: fsm.CATrust, Roots: [][]byte{[]byte("old"), []byte("new")}})
	s := clusterState{view: r.tr.fsm.View(), self: n1, raft: RaftStatus{Quorum: true}, peers: peersByID{n2: {ID: n2, Status: peer.StatusAlive}, n3: {ID: n3, Status: peer.StatusFailed}}}
	if w := fmt.Sprint(withLists(s).warnings()); strings.Count(w, "certificate authority") != 1 || !strings.Contains(w, "waits for node gamma") {
		t.Errorf("%s", w)
	}
}

func TestTasksThatNoNodeCanRun(t *testing.T) { synctest.Test(t, testTasksThatNoNodeCanRun) }

func testTasksThatNoNodeCanRun(t *testing.T) {
	nodes := []api.Node{
		{Name: "alpha", Tags: []string{"big"}, Engines: []api.Engine{{Name: "bi"}}},
		{Name: "beta", Engines: []api.Engine{{Name: "shiny"}}, Programs: []string{"copy"}},
	}
	for _, c := range []struct{ engine, program, tag, want string }{
		{"", "", "", ""},
		{"bi", "", "", ""},
		{"", "", "big", ""},
		{"bi", "", "big", ""},
		{"", "copy", "", ""},
		{"bj", "", "", "no node has an engine bj"},
		{"", "move", "", "no node offers a program move"},
		{"", "", "small", "no node has the tag small"},
		{"shiny", "", "big", "no node with the tag big has an engine shiny"},
		{"", "copy", "big", "no node with the tag big offers a program copy"},
	} {
		if got := unmetRequirement(&fsm.Task{Engine: c.engine, Program: c.program, Tag: c.tag}, nodes); got != c.want {
			t.Errorf("engine %q, program %q, tag %q: %q, want %q", c.engine, c.program, c.tag, got, c.want)
		}
	}
	r := newTestCluster(t)
	if got := r.admin(request{method: "PUT", path: "/v1/tasks/lost", body: `{"document": "d", "every": "1h", "engine": "nowhere"}`}); got.status != 200 && got.status != 201 {
		t.Fatalf("%d %s", got.status, got.body)
	}
	if got := r.admin(request{method: "GET", path: "/v1/status"}); !strings.Contains(string(got.body), "task lost cannot run: no node has an engine nowhere") {
		t.Errorf("%s", got.body)
	}
}

// withLists completes a state that a test has built from a literal.
func withLists(s clusterState) clusterState {
	s.statistics, s.taskRows = stats.NewKeeper(stats.Config{Self: n1}), new(taskRows)
	s.clusterLists = newClusterLists(s)
	return s
}
