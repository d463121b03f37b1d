package admin

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// run simulates one run of a task on n1, which ends with the given error.
func (s *sharedState) run(t *testing.T, task, err string) {
	t.Helper()
	s.must(t, &fsm.RequestRun{Task: task})
	o := s.fsm.View().LastOccurrence(task)
	id := fsm.OccurrenceID{Task: task, Due: o.Due}
	claim := s.must(t, &fsm.ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: n1, Engine: "builtin"})
	s.must(t, &fsm.StartOccurrence{OccurrenceID: id, Fence: claim.Revision, Node: n1})
	s.must(t, &fsm.FinishOccurrence{OccurrenceID: id, Fence: claim.Revision, Node: n1, Succeeded: err == "", Error: err, Took: time.Second})
}

func (s *sharedState) failedRun(t *testing.T, task string) {
	t.Helper()
	s.must(t, &fsm.PutTask{Task: fsm.Task{Name: task, Document: "d", Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}})
	s.run(t, task, "disk full\nand more")
}

// A failed run causes a warning until the next run succeeds or the warning is acknowledged. Another failure brings it back.
func TestFailedRunsAreWarnings(t *testing.T) { synctest.Test(t, testFailedRunsAreWarnings) }

func testFailedRunsAreWarnings(t *testing.T) {
	r := newTestCluster(t)
	c := r.client(n2, r.tok.operator)
	warned := func() (w api.Warning, inStatus bool) {
		t.Helper()
		all, err := c.Warnings(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		s, err := c.Status(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if i := slices.IndexFunc(all.Items, func(w api.Warning) bool { return w.ID == "task_failed/load" }); i >= 0 {
			w = all.Items[i]
		}
		return w, slices.Contains(s.Warnings, w.String())
	}
	r.tr.failedRun(t, "Ada's load")
	r.tr.failedRun(t, "load")
	if all, err := c.Warnings(t.Context()); err != nil || !slices.ContainsFunc(all.Items, func(w api.Warning) bool { return w.Next == `usher task explain 'Ada'\''s load'` }) {
		t.Errorf("%+v, %v", all.Items, err)
	}
	if w, told := warned(); !told || !w.Event || w.Since.IsZero() || w.Reason != "disk full" || w.Acknowledged != nil || w.Object != (api.WarningObject{Kind: "task", Name: "load"}) {
		t.Errorf("failed: %+v, in status %v", w, told)
	}
	if _, err := c.AcknowledgeWarning(t.Context(), api.AcknowledgeWarning{ID: "task_failed/load", Note: "known"}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.AcknowledgeWarning(t.Context(), api.AcknowledgeWarning{ID: "task_failed/load"}); err != nil {
		t.Fatal(err)
	}
	if w, told := warned(); told || w.Acknowledged == nil || w.Acknowledged.Note != "known" {
		t.Errorf("seen: %+v, in status %v", w, told)
	}
	r.tr.now = r.tr.now.Add(time.Hour)
	r.tr.run(t, "load", "disk full again")
	if w, told := warned(); !told || w.Acknowledged != nil {
		t.Errorf("failed again: %+v, in status %v", w, told)
	}
	r.tr.run(t, "load", "")
	if w, told := warned(); told || w.ID != "" {
		t.Errorf("succeeded: %+v, in status %v", w, told)
	}
	r.tr.must(t, &fsm.SetSetting{Key: "scheduler.pause", Value: "we move"})
	for id, want := range map[string]api.Code{"task_failed/load": api.CodeNotFound, "": api.CodeNotFound, api.WarnSchedulePaused: api.CodeConflict} {
		var p *api.Problem
		if _, err := c.AcknowledgeWarning(t.Context(), api.AcknowledgeWarning{ID: id}); !errors.As(err, &p) || p.Code != want {
			t.Errorf("acknowledge %q: %v, want %s", id, err, want)
		}
	}
}

// A document's reload time is that of its last successful reload.
func TestDocumentIsReloaded(t *testing.T) { synctest.Test(t, testDocumentIsReloaded) }

func testDocumentIsReloaded(t *testing.T) {
	r := newTestCluster(t)
	r.tr.failedRun(t, "load")
	check := func(want time.Time) {
		t.Helper()
		all, err := r.client(n2, r.tok.operator).Documents(t.Context())
		i := slices.IndexFunc(all.Items, func(d api.Document) bool { return d.Key == "d" })
		if err != nil || i < 0 || !all.Items[i].Reloaded.Equal(want) {
			t.Errorf("%+v, %v; want one that was reloaded at %v", all.Items, err, want)
		}
	}
	check(time.Time{})
	r.tr.now = r.tr.now.Add(time.Hour)
	r.tr.run(t, "load", "")
	good := r.tr.fsm.View().LastRun("load").Ended.Time()
	r.tr.now = r.tr.now.Add(time.Hour)
	r.tr.run(t, "load", "disk full")
	check(good)
}

func TestNodesByCPU(t *testing.T) {
	nodes := slices.Repeat([]api.Node{{Status: peer.StatusAlive, Load: api.NodeLoad{CPUPermille: 199}}}, api.ManyNodes)
	nodes[0].Load.CPUPermille, nodes[1].Status = 1000, peer.StatusFailed
	if got := nodesByCPU(nodes); !slices.Equal(got, []int{0, 48, 0, 0, 0, 0, 0, 0, 0, 1}) {
		t.Errorf("of many nodes: %v", got)
	}
	if got := nodesByCPU(nodes[1:]); got != nil {
		t.Errorf("of few nodes: %v", got)
	}
}

// TestNewUsersRefused expects one warning if all doors refuse new sessions, and otherwise one for each refusing door.
func TestNewUsersRefused(t *testing.T) { synctest.Test(t, testNewUsersRefused) }

func testNewUsersRefused(t *testing.T) {
	r := newTestCluster(t)
	view := r.tr.fsm.View()
	for _, c := range []struct {
		name     string
		refuses  map[peer.ID]string
		away     peer.ID
		admitted bool
		want     []string // IDs of the warnings
	}{
		{"all let them in", nil, "", true, nil},
		{"one does not", map[peer.ID]string{n2: "the door's certificate ended"}, "", true, []string{"new_users_refused/beta"}},
		{"this one does not", map[peer.ID]string{n1: "x"}, "", true, []string{"new_users_refused/alpha"}},
		{"none does", map[peer.ID]string{n1: "drained", n2: "drained", n3: "drained"}, "", false, []string{"new_users_refused"}},
		{"none does, for several reasons", map[peer.ID]string{n1: "drained", n2: "drained", n3: "ended"}, "", false, []string{"new_users_refused/alpha", "new_users_refused/beta", "new_users_refused/gamma"}},
		{"who is away does not count", map[peer.ID]string{n1: "drained", n2: "drained"}, n3, false, []string{"new_users_refused"}},
	} {
		s := clusterState{view: view, self: n1, raft: RaftStatus{Quorum: true}, peers: peersByID{}}
		for _, id := range []peer.ID{n2, n3} {
			s.peers[id] = &peer.Peer{ID: id, Status: peer.StatusAlive, Load: peer.Load{Refuses: c.refuses[id]}}
		}
		if c.away != "" {
			s.peers[c.away] = &peer.Peer{ID: c.away, Status: peer.StatusFailed}
		}
		s.local.Refuses = c.refuses[n1]
		s = withLists(s)
		var got []string
		for _, w := range s.newUserWarnings() {
			got = append(got, w.ID)
			if w.Severity != api.SeverityCritical {
				t.Errorf("%s: %s is %s", c.name, w.ID, w.Severity)
			}
		}
		if !slices.Equal(got, c.want) || s.newUsers().Admitted != c.admitted {
			t.Errorf("%s: %v, admitted %v", c.name, got, s.newUsers().Admitted)
		}
	}
}

func TestNodeWarningsSayWhatToDo(t *testing.T) {
	got := clusterState{}.nodeWarnings([]api.Node{
		{Name: "n1", Status: peer.StatusFailed},
		{Name: "n2", Status: peer.StatusAlive, Engines: []api.Engine{{Name: "shiny", Health: peer.Dead}}},
	})
	want := []string{"node n1 has failed; start it; if it is lost for good: usher node remove n1", "engine shiny on node n2 is dead; usher node show n2 says what the last probe met"}
	if len(got) != len(want) || got[0].String() != want[0] || got[1].String() != want[1] {
		t.Errorf("%v", got)
	}
}
