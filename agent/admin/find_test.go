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

func TestFindSessions(t *testing.T) { synctest.Test(t, testFindSessions) }

func testFindSessions(t *testing.T) {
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
	if err == nil { // api.All uses large pages. Only a small first page shows whether the nodes sort.
		page, e := c.Sessions(t.Context(), api.SessionFilter{}, api.Page(4, ""), api.Sort("-requests"))
		err = e
		for i, s := range page.Items {
			if s.Requests != uint64(22-i) {
				t.Errorf("%d. is %s with %d requests", i+1, s.ID, s.Requests)
			}
		}
		if page.Totals == nil || page.Totals.Rows != 23 || page.Totals.States["alpha"] != 12 || page.Totals.States["beta"] != 11 || len(busiest.Items) == 0 {
			t.Errorf("totals %+v", page.Totals)
		}
	}
	testkit.OK(t, err)
	found, err := c.Sessions(t.Context(), api.SessionFilter{}, api.Search("user-3 DOC1"), api.Sort("user"), api.InState("beta"))
	if err != nil || found.Totals.All != 1 || len(found.Items) != found.Totals.Rows || found.Totals.Rows != found.Totals.States["beta"] {
		t.Errorf("%+v, %+v, %v", found.Items, found.Totals, err)
	}
	for name, opt := range map[string]api.Option{"sort": api.Sort("-color"), "state": api.InState("gone")} {
		var p *api.Problem
		if _, err := c.Sessions(t.Context(), api.SessionFilter{}, opt); !errors.As(err, &p) || p.Status != http.StatusBadRequest || p.Next == "" {
			t.Errorf("unknown %s: %v", name, err)
		}
	}
}

func TestFindTasks(t *testing.T) { synctest.Test(t, testFindTasks) }

func testFindTasks(t *testing.T) {
	r := newTestCluster(t)
	r.tr.failedRun(t, "broken")
	r.tr.run(t, "sales", "")
	r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{Name: "idle", Document: "Budget", Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}})
	r.tr.Must(t, &fsm.PauseTask{Name: "idle", Paused: true, Reason: "month end"})
	r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{Name: "due", Document: "d", Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}})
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
				t.Errorf("%s has %d past runs", k.Name, len(k.Runs))
			}
		}
		if got := strings.Join(names, " "); got != tt.want {
			t.Errorf("%s, not %s", got, tt.want)
		}
		if s := l.Totals.States; l.Totals.All == 4 && (s["failed"] != 1 || s["waiting"] != 1 || s["paused"] != 1 || s["running"] != 0) {
			t.Errorf("states %v", s)
		}
	}
}

// Every searchable list can be sorted by each of its columns, and reports its number of rows.
func TestEveryColumnSorts(t *testing.T) { synctest.Test(t, testEveryColumnSorts) }

func testEveryColumnSorts(t *testing.T) {
	r := newTestCluster(t)
	r.seedLibrary()
	for _, rt := range routes() {
		for _, column := range rt.Columns {
			got := r.admin(request{method: rt.Method, path: r.sampleRequest(rt).path + "?search=a&sort=-" + column})
			if got.status != http.StatusOK || !strings.Contains(string(got.body), `"totals"`) {
				t.Errorf("%s by %s: %d %.200s", rt.Pattern, column, got.status, got.body)
			}
		}
	}
}

func TestPreviewTask(t *testing.T) { synctest.Test(t, testPreviewTask) }

func testPreviewTask(t *testing.T) {
	r := newTestCluster(t, func(_ peer.ID, c *Config) {
		c.TaskPlaces = func(fsm.View, *fsm.Task) []fsm.Place {
			return []fsm.Place{{Node: n2, Engine: "a"}, {Node: n2, Engine: "b"}, {Node: n1, Engine: "a"}}
		}
	})
	c := r.client(n1, r.tok.Admin)
	got, err := c.PreviewTask(t.Context(), api.TaskSpec{Document: "sales", Every: api.Duration(time.Hour)}, api.NextTimes(3))
	if err != nil || len(got.Next) != 3 || len(got.Nodes) != 2 || got.Nodes[0].Name != "alpha" || r.tr.FSM.View().Task("preview") != nil {
		t.Errorf("%+v, %v", got, err)
	}
	var p *api.Problem
	if _, err := c.PreviewTask(t.Context(), api.TaskSpec{Document: "sales", Cron: "bad"}); !errors.As(err, &p) || p.Status != http.StatusBadRequest && p.Status != http.StatusUnprocessableEntity {
		t.Errorf("a bad one: %v", err)
	}
}

func TestFiguresAnswer(t *testing.T) { synctest.Test(t, testFiguresAnswer) }

func testFiguresAnswer(t *testing.T) {
	r := newTestCluster(t, func(_ peer.ID, c *Config) {
		for _, d := range []*stats.Day{c.Figures.Cluster, c.Figures.Own} {
			d.Put(c.Now().Add(-time.Minute), stats.Values{int32(len(d.Figures(time.Time{}, c.Now(), 0).Nodes))})
		}
		c.Figures.Absences.Note([]api.Ref{{ID: n2}, {ID: "removed"}}, []peer.Peer{{ID: n2, Status: peer.StatusFailed, Since: c.Now()}, {ID: "removed", Status: peer.StatusLeft, Since: c.Now()}}, c.Now())
	})
	c := r.client(n1, r.tok.Viewer)
	for node, want := range map[string]int{"": 2, "alpha": 0, "beta": 1} {
		if got, err := c.Figures(t.Context(), api.FiguresFilter{Node: node}); err != nil || len(got.Absences) != want || want > 0 && got.Absences[want-1].Removed != (node == "") {
			t.Errorf("absences of %q: %+v, %v", node, got.Absences, err)
		}
	}
	for _, f := range []api.FiguresFilter{{}, {Node: "alpha"}, {Node: "beta", Since: "1h"}, {Step: api.Duration(15 * time.Minute)}} {
		if got, err := c.Figures(t.Context(), f); err != nil || len(got.Nodes) == 0 || len(got.Nodes) != len(got.Sessions) || (got.Node != nil) != (f.Node != "") {
			t.Errorf("%+v: %+v, %v", f, got, err)
		}
	}
	r.stop(n3)
	for _, f := range []api.FiguresFilter{{Step: api.Duration(90 * time.Second)}, {Step: api.Duration(2 * time.Hour)}, {Since: "soon"}, {Node: "none"}, {Node: "gamma"}} {
		if _, err := c.Figures(t.Context(), f); err == nil {
			t.Errorf("%+v is answered", f)
		}
	}
}

// Reading a node's log requires that the access is audited, and reveals no secrets.
func TestLogOfAnotherNode(t *testing.T) { synctest.Test(t, testLogOfAnotherNode) }

func testLogOfAnotherNode(t *testing.T) {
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
			t.Fatalf("%+v, %v", got, err)
		}
		if rows() != 1 {
			t.Errorf("%d rows in the audit", rows())
		}
	}
	r.tr.Advance(cluster.LogAuditEvery + time.Minute)
	if _, err := r.client(n2, r.tok.Operator).NodeLog(t.Context(), "beta", api.LogFilter{}); err != nil || rows() != 2 {
		t.Errorf("later: %d rows, %v", rows(), err)
	}
	if got, err := c.NodeLog(t.Context(), "beta", api.LogFilter{Search: "hunter2"}); err != nil || len(got.Lines) != 0 {
		t.Errorf("a secret can be searched: %+v, %v", got, err)
	}
	if _, err := c.NodeLog(t.Context(), "beta", api.LogFilter{Level: "loud"}); err == nil {
		t.Error("there is a level loud")
	}
}

// TestLastLinesOfALog checks that the last matching lines are found even if the newest lines do not match.
func TestLastLinesOfALog(t *testing.T) { synctest.Test(t, testLastLinesOfALog) }

func testLastLinesOfALog(t *testing.T) {
	var lines [][]byte
	for i, level := range []string{"warn", "warn", "info", "warn", "info", "info"} {
		lines = append(lines, fmt.Appendf(nil, `{"level":%q,"message":"%d"}`, level, i))
	}
	r := newTestCluster(t, func(_ peer.ID, c *Config) { c.Debug.Logs = func() ([][]byte, uint64) { return lines, 0 } })
	for f, want := range map[api.LogFilter]string{{}: "012345", {Lines: 2}: "45", {Lines: 2, Level: "warn"}: "13", {Lines: 4, Search: "WARN"}: "013"} {
		l, err := r.client(n1, r.tok.Operator).NodeLog(t.Context(), "alpha", f)
		got := ""
		for _, line := range l.Lines {
			got += line.Message
		}
		if err != nil || got != want {
			t.Errorf("%+v: %s, %v; want %s", f, got, err, want)
		}
	}
}

func TestDoctorOfAnotherNode(t *testing.T) { synctest.Test(t, testDoctorOfAnotherNode) }

func testDoctorOfAnotherNode(t *testing.T) {
	r := newTestCluster(t)
	for _, name := range []string{"alpha", "beta"} {
		if got, err := r.client(n1, r.tok.Operator).DoctorOf(t.Context(), name); err != nil || got.Node.Name != name || len(got.Checks) != 1 {
			t.Errorf("%+v, %v", got, err)
		}
	}
}

func TestSavedSnapshots(t *testing.T) { synctest.Test(t, testSavedSnapshots) }

func testSavedSnapshots(t *testing.T) {
	r := newTestCluster(t, func(id peer.ID, c *Config) {
		if id == n1 || id == n2 {
			c.SavedSnapshots = func() ([]api.SavedSnapshot, error) {
				return []api.SavedSnapshot{{Name: string(id), At: statetest.Epoch().Add(time.Duration(len(id))), Size: 3}}, nil
			}
		}
	})
	got, err := r.client(n1, r.tok.Viewer).SavedSnapshots(t.Context())
	if err != nil || len(got.Items) != 2 || got.Items[0].Node.Name != "alpha" || len(got.Missing) != 0 {
		t.Errorf("%+v, %v", got, err)
	}
}

func TestEngineOfANode(t *testing.T) { synctest.Test(t, testEngineOfANode) }

func testEngineOfANode(t *testing.T) {
	r := newTestCluster(t)
	c, id := r.client(n1, r.tok.Operator), peer.MakeEngineID(n2, "builtin")
	e, err := c.DrainEngine(t.Context(), id, api.StateChange{Reason: "upgrade"})
	if err != nil || e.State != peer.StateDraining || e.StateReason != "upgrade" || e.Weight != 100 || e.Etag == "" {
		t.Fatalf("%+v, %v", e, err)
	}
	weight := 20
	if e, err = c.UpdateEngine(t.Context(), id, api.EngineUpdate{Weight: &weight}, api.IfMatch(e.Etag)); err != nil || e.State != peer.StateDraining || e.Weight != 20 {
		t.Errorf("%+v, %v", e, err)
	}
	if e, err = c.ActivateEngine(t.Context(), id, api.StateChange{}); err != nil || e.State != peer.StateActive || e.NodeState != peer.StateActive {
		t.Errorf("%+v, %v", e, err)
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
			t.Errorf("%s is taken", name)
		}
	}
}

func TestSeatDaysAndWhoWasTurnedAway(t *testing.T) { synctest.Test(t, testSeatDaysAndWhoWasTurnedAway) }

func testSeatDaysAndWhoWasTurnedAway(t *testing.T) {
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
		if _, err := c.AssignSeat(t.Context(), s); err != nil {
			t.Fatal(err)
		}
	}
	v := r.client(n1, r.tok.Viewer)
	days, err := v.SeatDays(t.Context())
	if err != nil || len(days.Items) != 3 || days.Items[0].Taken != 1 || days.Items[1].Kind != "document" || days.Items[2].Taken != 2 || days.Items[0].Day <= days.Items[1].Day {
		t.Errorf("%+v, %v", days.Items, err)
	}
	away, err := v.TurnedAway(t.Context())
	if err != nil || len(away.Items) != 2 || away.Items[0].Node.Name != "alpha" || len(away.Missing) != 1 {
		t.Errorf("%+v, %v", away, err)
	}
}
