package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/admin/cluster"
	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestSessionsAreSortedAndSearchedAcrossNodes(t *testing.T) {
	synctest.Test(t, testSessionsAreSortedAndSearchedAcrossNodes)
}

func testSessionsAreSortedAndSearchedAcrossNodes(t *testing.T) {
	r := newTestCluster(t)
	for i := range 23 {
		node := []peer.ID{n1, n2}[i%2]
		s := testSession(fmt.Sprintf("s%02d", i), node, fmt.Sprintf("doc%d", i%3))
		s.User, s.Requests = fmt.Sprintf("User-%d", i%5), uint64(i*7%23)
		r.node[node].b.sessions = append(r.node[node].b.sessions, s)
	}
	c := r.client(n1, r.tok.Viewer)
	busiest, err := api.All(t.Context(), func(ctx context.Context, opts ...api.Option) (api.List[api.Session], error) {
		return c.Sessions(ctx, api.SessionFilter{}, append(opts, api.Page(4, ""), api.Sort("-requests"))...)
	})
	// api.All uses large pages, so request a small first page too. Only that shows whether each node sorts its sessions.
	if err == nil {
		page, e := c.Sessions(t.Context(), api.SessionFilter{}, api.Page(4, ""), api.Sort("-requests"))
		err = e
		for i, s := range page.Items {
			if s.Requests != uint64(22-i) {
				t.Errorf("row %d is %s with %d requests, want %d", i+1, s.ID, s.Requests, 22-i)
			}
		}
		if page.Totals == nil || page.Totals.Rows != 23 || page.Totals.States["alpha"] != 12 || page.Totals.States["beta"] != 11 ||
			len(busiest.Items) == 0 {
			t.Errorf("Sessions has the totals %+v, want 23 rows: 12 on alpha and 11 on beta", page.Totals)
		}
	}
	testkit.OK(t, err)
	found, err := c.Sessions(t.Context(), api.SessionFilter{}, api.Search("user-3 DOC1"), api.Sort("user"), api.InState("beta"))
	if err != nil || found.Totals.All != 1 || len(found.Items) != found.Totals.Rows || found.Totals.Rows != found.Totals.States["beta"] {
		t.Errorf("a search of sessions = %+v with the totals %+v, %v; want one match, and only beta's rows", found.Items, found.Totals, err)
	}
	for name, opt := range map[string]api.Option{"sort": api.Sort("-color"), "state": api.InState("gone")} {
		var p *api.Problem
		_, err := c.Sessions(t.Context(), api.SessionFilter{}, opt)
		if !errors.As(err, &p) || p.Status != http.StatusBadRequest || p.Next == "" {
			t.Errorf("Sessions with an unknown %s = %v, want 400 with a next step", name, err)
		}
	}
}

func TestTasksAreSortedSearchedAndFilteredByState(t *testing.T) {
	synctest.Test(t, testTasksAreSortedSearchedAndFilteredByState)
}

func testTasksAreSortedSearchedAndFilteredByState(t *testing.T) {
	r := newTestCluster(t)
	r.tr.failedRun(t, "broken")
	r.tr.run(t, "sales", "")
	r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{
		Name: "idle", Document: "Budget", Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}})
	r.tr.Must(t, &fsm.PauseTask{Name: "idle", Paused: true, Reason: "month end"})
	r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{
		Name: "due", Document: "d", Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}})
	r.tr.Must(t, &fsm.RequestRun{Task: "due"})
	c := r.client(n1, r.tok.Viewer)
	for _, tt := range []struct {
		opts []api.Option
		want string
	}{
		{nil, "broken due idle sales"},
		{[]api.Option{api.Sort("attention")}, "broken due sales idle"},
		{[]api.Option{api.Sort("-name")}, "sales idle due broken"},
		{[]api.Option{api.InState("failed")}, "broken"},
		{[]api.Option{api.InState("running")}, ""},
		{[]api.Option{api.Search("budget")}, "idle"},
		{[]api.Option{api.Search("month END")}, "idle"},
	} {
		l, err := c.Tasks(t.Context(), append(tt.opts, api.LastRuns(14))...)
		testkit.OK(t, err)
		var names []string
		for _, k := range l.Items {
			names = append(names, k.Name)
			if runs := map[string]int{"broken": 1, "sales": 1}[k.Name]; len(k.Runs) != runs {
				t.Errorf("task %s has %d past runs, want %d", k.Name, len(k.Runs), runs)
			}
		}
		if got := strings.Join(names, " "); got != tt.want {
			t.Errorf("Tasks = %q, want %q", got, tt.want)
		}
		if s := l.Totals.States; l.Totals.All == 4 && (s["failed"] != 1 || s["waiting"] != 1 || s["paused"] != 1 || s["running"] != 0) {
			t.Errorf("Tasks counts the states %v, want one each failed, waiting and paused", s)
		}
	}
}

func TestEveryListSortsByEachOfItsColumns(t *testing.T) {
	synctest.Test(t, testEveryListSortsByEachOfItsColumns)
}

func testEveryListSortsByEachOfItsColumns(t *testing.T) {
	r := newTestCluster(t)
	r.seedLibrary()
	for _, rt := range routes() {
		for _, column := range rt.Columns {
			got := r.admin(request{method: rt.Method, path: r.sampleRequest(rt).path + "?search=a&sort=-" + column})
			if got.status != http.StatusOK || !strings.Contains(string(got.body), `"totals"`) {
				t.Errorf("%s sorted by %s = %d %.200s, want 200 with totals", rt.Pattern, column, got.status, got.body)
			}
		}
	}
}

func TestTaskPreviewShowsTimesAndNodesWithoutSaving(t *testing.T) {
	synctest.Test(t, testTaskPreviewShowsTimesAndNodesWithoutSaving)
}

func testTaskPreviewShowsTimesAndNodesWithoutSaving(t *testing.T) {
	r := newTestCluster(t, func(_ peer.ID, c *Config) {
		c.TaskPlaces = func(fsm.View, *fsm.Task) []fsm.Place {
			return []fsm.Place{{Node: n2, Engine: "a"}, {Node: n2, Engine: "b"}, {Node: n1, Engine: "a"}}
		}
	})
	c := r.client(n1, r.tok.Admin)
	got, err := c.PreviewTask(t.Context(), api.TaskSpec{Document: "sales", Every: api.Duration(time.Hour)}, api.NextTimes(3))
	if err != nil || len(got.Next) != 3 || len(got.Nodes) != 2 || got.Nodes[0].Name != "alpha" || r.tr.FSM.View().Task("preview") != nil {
		t.Errorf("PreviewTask = %+v, %v; want three times, two nodes and nothing stored", got, err)
	}
	var p *api.Problem
	_, err = c.PreviewTask(t.Context(), api.TaskSpec{Document: "sales", Cron: "bad"})
	if !errors.As(err, &p) || p.Status != http.StatusBadRequest && p.Status != http.StatusUnprocessableEntity {
		t.Errorf("PreviewTask with an invalid cron = %v, want 400 or 422", err)
	}
}

func TestStatisticsAreServedForClusterAndNodes(t *testing.T) {
	synctest.Test(t, testStatisticsAreServedForClusterAndNodes)
}

func testStatisticsAreServedForClusterAndNodes(t *testing.T) {
	r := newTestCluster(t, func(_ peer.ID, c *Config) {
		for _, d := range []*stats.Day{c.Figures.Cluster, c.Figures.Own} {
			d.Put(c.Now().Add(-time.Minute), stats.Values{int32(len(d.Figures(time.Time{}, c.Now(), 0).Nodes))})
		}
		c.Figures.Absences.Note([]api.Ref{{ID: n2}, {ID: "removed"}}, []peer.Peer{
			{ID: n2, Status: peer.StatusFailed, Since: c.Now()}, {ID: "removed", Status: peer.StatusLeft, Since: c.Now()},
		}, c.Now())
	})
	c := r.client(n1, r.tok.Viewer)
	for node, want := range map[string]int{"": 2, "alpha": 0, "beta": 1} {
		got, err := c.Figures(t.Context(), api.FiguresFilter{Node: node})
		if err != nil || len(got.Absences) != want || want > 0 && got.Absences[want-1].Removed != (node == "") {
			t.Errorf("Figures(%q) has the absences %+v, %v; want %d", node, got.Absences, err, want)
		}
	}
	for _, f := range []api.FiguresFilter{{}, {Node: "alpha"}, {Node: "beta", Since: "1h"}, {Step: api.Duration(15 * time.Minute)}} {
		got, err := c.Figures(t.Context(), f)
		if err != nil || len(got.Nodes) == 0 || len(got.Nodes) != len(got.Sessions) || (got.Node != nil) != (f.Node != "") {
			t.Errorf("Figures(%+v) = %+v, %v; want series of equal length, and a node only if one was named", f, got, err)
		}
	}
	r.stop(n3)
	for _, f := range []api.FiguresFilter{
		{Step: api.Duration(90 * time.Second)}, {Step: api.Duration(2 * time.Hour)}, {Since: "soon"}, {Node: "none"}, {Node: "gamma"},
	} {
		if _, err := c.Figures(t.Context(), f); err == nil {
			t.Errorf("Figures(%+v) succeeded, want an error", f)
		}
	}
}

func TestNodeLogIsAuditedAndHidesSecrets(t *testing.T) {
	synctest.Test(t, testNodeLogIsAuditedAndHidesSecrets)
}

func testNodeLogIsAuditedAndHidesSecrets(t *testing.T) {
	r := newTestCluster(t)
	c := r.client(n1, r.tok.Operator)
	rows := func() (n int) {
		for a := range r.tr.FSM.View().Audit(0) {
			if a.Action == "node.log" && a.Target == string(n2) {
				n++
			}
		}
		return n
	}
	for range 3 {
		got, err := c.NodeLog(t.Context(), "beta", api.LogFilter{Lines: 1, Search: "X"})
		if err != nil || got.Node.Name != "beta" || len(got.Lines) != 1 || got.Lines[0].Message != "x" || got.Before != 7 {
			t.Fatalf("NodeLog = %+v, %v; want beta's one scrubbed line", got, err)
		}
		if rows() != 1 {
			t.Errorf("the audit has %d rows for the log, want 1", rows())
		}
	}
	r.tr.Advance(cluster.LogAuditEvery + time.Minute)
	if _, err := r.client(n2, r.tok.Operator).NodeLog(t.Context(), "beta", api.LogFilter{}); err != nil || rows() != 2 {
		t.Errorf("after LogAuditEvery the audit has %d rows, %v; want 2", rows(), err)
	}
	if got, err := c.NodeLog(t.Context(), "beta", api.LogFilter{Search: "hunter2"}); err != nil || len(got.Lines) != 0 {
		t.Errorf("NodeLog with a search for a secret = %+v, %v; want no lines", got, err)
	}
	if _, err := c.NodeLog(t.Context(), "beta", api.LogFilter{Level: "loud"}); err == nil {
		t.Error("NodeLog with the level loud succeeded, want an error")
	}
}

// In this log, the newest lines do not match the filters, so the search has to go further back.
func TestNodeLogReturnsTheLastMatchingLines(t *testing.T) {
	synctest.Test(t, testNodeLogReturnsTheLastMatchingLines)
}

func testNodeLogReturnsTheLastMatchingLines(t *testing.T) {
	var lines [][]byte
	for i, level := range []string{"warn", "warn", "info", "warn", "info", "info"} {
		lines = append(lines, fmt.Appendf(nil, `{"level":%q,"message":"%d"}`, level, i))
	}
	r := newTestCluster(t, func(_ peer.ID, c *Config) { c.Debug.Logs = func() ([][]byte, uint64) { return lines, 0 } })
	for f, want := range map[api.LogFilter]string{
		{}: "012345", {Lines: 2}: "45", {Lines: 2, Level: "warn"}: "13", {Lines: 4, Search: "WARN"}: "013",
	} {
		l, err := r.client(n1, r.tok.Operator).NodeLog(t.Context(), "alpha", f)
		got := ""
		for _, line := range l.Lines {
			got += line.Message
		}
		if err != nil || got != want {
			t.Errorf("NodeLog(%+v) = %s, %v; want %s", f, got, err, want)
		}
	}
}

func TestDoctorRunsOnTheNamedNode(t *testing.T) { synctest.Test(t, testDoctorRunsOnTheNamedNode) }

func testDoctorRunsOnTheNamedNode(t *testing.T) {
	r := newTestCluster(t)
	for _, name := range []string{"alpha", "beta"} {
		got, err := r.client(n1, r.tok.Operator).DoctorOf(t.Context(), name)
		if err != nil || got.Node.Name != name || len(got.Checks) != 1 {
			t.Errorf("DoctorOf(%s) = %+v, %v; want that node's one check", name, got, err)
		}
	}
}

func TestSavedSnapshotsAreCollectedFromAllNodes(t *testing.T) {
	synctest.Test(t, testSavedSnapshotsAreCollectedFromAllNodes)
}

func testSavedSnapshotsAreCollectedFromAllNodes(t *testing.T) {
	r := newTestCluster(t, func(id peer.ID, c *Config) {
		if id == n1 || id == n2 {
			c.SavedSnapshots = func() ([]api.SavedSnapshot, error) {
				return []api.SavedSnapshot{{Name: string(id), At: statetest.Epoch().Add(time.Duration(len(id))), Size: 3}}, nil
			}
		}
	})
	got, err := r.client(n1, r.tok.Viewer).SavedSnapshots(t.Context())
	if err != nil || len(got.Items) != 2 || got.Items[0].Node.Name != "alpha" || len(got.Missing) != 0 {
		t.Errorf("SavedSnapshots = %+v, %v; want two, alpha's first, and no node missing", got, err)
	}
}

func TestEngineIsDrainedWeightedAndActivated(t *testing.T) {
	synctest.Test(t, testEngineIsDrainedWeightedAndActivated)
}

func testEngineIsDrainedWeightedAndActivated(t *testing.T) {
	r := newTestCluster(t)
	c, id := r.client(n1, r.tok.Operator), peer.MakeEngineID(n2, "builtin")
	e, err := c.DrainEngine(t.Context(), id, api.StateChange{Reason: "upgrade"})
	if err != nil || e.State != peer.StateDraining || e.StateReason != "upgrade" || e.Weight != 100 || e.Etag == "" {
		t.Fatalf("DrainEngine = %+v, %v; want draining, with the reason, weight 100 and an etag", e, err)
	}
	weight := 20
	e, err = c.UpdateEngine(t.Context(), id, api.EngineUpdate{Weight: &weight}, api.IfMatch(e.Etag))
	if err != nil || e.State != peer.StateDraining || e.Weight != 20 {
		t.Errorf("UpdateEngine = %+v, %v; want weight 20, still draining", e, err)
	}
	e, err = c.ActivateEngine(t.Context(), id, api.StateChange{})
	if err != nil || e.State != peer.StateActive || e.NodeState != peer.StateActive {
		t.Errorf("ActivateEngine = %+v, %v; want engine and node active", e, err)
	}
	weight = 0
	for name, call := range map[string]func() (api.Engine, error){
		"weight 0": func() (api.Engine, error) { return c.UpdateEngine(t.Context(), id, api.EngineUpdate{Weight: &weight}) },
		"nothing":  func() (api.Engine, error) { return c.UpdateEngine(t.Context(), id, api.EngineUpdate{}) },
		"no engine": func() (api.Engine, error) {
			return c.DrainEngine(t.Context(), peer.MakeEngineID(n2, "x"), api.StateChange{})
		},
		"deadline": func() (api.Engine, error) {
			return c.DrainEngine(t.Context(), id, api.StateChange{Deadline: api.Duration(time.Hour)})
		},
	} {
		if _, err := call(); err == nil {
			t.Errorf("the invalid change %q succeeded, want an error", name)
		}
	}
}

func TestSeatHistoryAndDeniedUsersAreListed(t *testing.T) {
	synctest.Test(t, testSeatHistoryAndDeniedUsersAreListed)
}

func testSeatHistoryAndDeniedUsersAreListed(t *testing.T) {
	r := newTestCluster(t, func(id peer.ID, c *Config) {
		c.TurnedAway = func() []api.TurnedAway {
			return []api.TurnedAway{{User: string(id), Last: statetest.Epoch(), Count: 2}}
		}
	})
	r.stop(n3)
	r.mustApply("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;5\nDOCUMENT_CALS;3")
	c := r.client(n1, r.token(fsm.RoleLicense, nil, nil))
	for i, s := range []api.SeatSpec{{User: "ada"}, {User: "bob"}, {User: "cy", Document: "sales"}, {User: "dee"}} {
		if i == 3 {
			r.tr.Advance(24 * time.Hour)
		}
		_, err := c.AssignSeat(t.Context(), s)
		testkit.OK(t, err)
	}
	v := r.client(n1, r.tok.Viewer)
	days, err := v.SeatDays(t.Context())
	if err != nil || len(days.Items) != 3 || days.Items[0].Taken != 1 || days.Items[1].Kind != "document" ||
		days.Items[2].Taken != 2 || days.Items[0].Day <= days.Items[1].Day {
		t.Errorf("SeatDays = %+v, %v; want three rows by day and kind, newest first", days.Items, err)
	}
	away, err := v.TurnedAway(t.Context())
	if err != nil || len(away.Items) != 2 || away.Items[0].Node.Name != "alpha" || len(away.Missing) != 1 {
		t.Errorf("TurnedAway = %+v, %v; want two users and one node missing", away, err)
	}
}
