package admin

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// run simulates one run of a task on n1, which ends with the given error.
func (s *sharedState) run(t *testing.T, task, err string) {
	t.Helper()
	s.Must(t, &fsm.RequestRun{Task: task})
	o := s.FSM.View().LastOccurrence(task)
	id := fsm.OccurrenceID{Task: task, Due: o.Due}
	claim := s.Must(t, &fsm.ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: n1, Engine: "builtin"})
	s.Must(t, &fsm.StartOccurrence{OccurrenceID: id, Fence: claim.Revision, Node: n1})
	s.Must(t, &fsm.FinishOccurrence{OccurrenceID: id, Fence: claim.Revision, Node: n1, Succeeded: err == "", Error: err, Took: time.Second})
}

func (s *sharedState) failedRun(t *testing.T, task string) {
	t.Helper()
	s.Must(t, &fsm.PutTask{Task: fsm.Task{
		Name: task, Document: "d", Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute,
	}})
	s.run(t, task, "disk full\nand more")
}

// A failed run causes a warning until the next run succeeds or the warning is acknowledged. Another failure brings it back.
func TestFailedRunsAreWarnings(t *testing.T) { synctest.Test(t, testFailedRunsAreWarnings) }

func testFailedRunsAreWarnings(t *testing.T) {
	r := newTestCluster(t)
	c := r.client(n2, r.tok.Operator)
	warned := func() (w api.Warning, inStatus bool) {
		t.Helper()
		all, err := c.Warnings(t.Context())
		testkit.OK(t, err)
		s, err := c.Status(t.Context())
		testkit.OK(t, err)
		if i := slices.IndexFunc(all.Items, func(w api.Warning) bool { return w.ID == "task_failed/load" }); i >= 0 {
			w = all.Items[i]
		}
		return w, slices.Contains(s.Warnings, w.String())
	}
	r.tr.failedRun(t, "Ada's load")
	r.tr.failedRun(t, "load")
	all, err := c.Warnings(t.Context())
	if err != nil || !slices.ContainsFunc(all.Items, func(w api.Warning) bool { return w.Next == `usher task explain 'Ada'\''s load'` }) {
		t.Errorf("Warnings = %+v, %v; want a next step that quotes the task's name", all.Items, err)
	}
	if w, told := warned(); !told || !w.Event || w.Since.IsZero() || w.Reason != "disk full" || w.Acknowledged != nil ||
		w.Object != (api.WarningObject{Kind: "task", Name: "load"}) {
		t.Errorf("after a failure the warning is %+v, in Status: %v; want an unacknowledged event with its reason, in Status", w, told)
	}
	_, err = c.AcknowledgeWarning(t.Context(), api.AcknowledgeWarning{ID: "task_failed/load", Note: "known"})
	testkit.OK(t, err)
	_, err = c.AcknowledgeWarning(t.Context(), api.AcknowledgeWarning{ID: "task_failed/load"})
	testkit.OK(t, err)
	if w, told := warned(); told || w.Acknowledged == nil || w.Acknowledged.Note != "known" {
		t.Errorf("after acknowledging the warning is %+v, in Status: %v; want the first note, and not in Status", w, told)
	}
	r.tr.Advance(time.Hour)
	r.tr.run(t, "load", "disk full again")
	if w, told := warned(); !told || w.Acknowledged != nil {
		t.Errorf("after another failure the warning is %+v, in Status: %v; want it unacknowledged, in Status", w, told)
	}
	r.tr.run(t, "load", "")
	if w, told := warned(); told || w.ID != "" {
		t.Errorf("after a success the warning is %+v, in Status: %v; want none", w, told)
	}
	r.tr.Must(t, &fsm.SetSetting{Key: "scheduler.pause", Value: "we move"})
	for id, want := range map[string]api.Code{
		"task_failed/load": api.CodeNotFound, "": api.CodeNotFound, api.WarnSchedulePaused: api.CodeConflict,
	} {
		var p *api.Problem
		if _, err := c.AcknowledgeWarning(t.Context(), api.AcknowledgeWarning{ID: id}); !errors.As(err, &p) || p.Code != want {
			t.Errorf("AcknowledgeWarning(%q) = %v, want %s", id, err, want)
		}
	}
}

func TestDocumentShowsItsLastSuccessfulReload(t *testing.T) {
	synctest.Test(t, testDocumentShowsItsLastSuccessfulReload)
}

func testDocumentShowsItsLastSuccessfulReload(t *testing.T) {
	r := newTestCluster(t)
	r.tr.failedRun(t, "load")
	check := func(want time.Time) {
		t.Helper()
		all, err := r.client(n2, r.tok.Operator).Documents(t.Context())
		i := slices.IndexFunc(all.Items, func(d api.Document) bool { return d.Key == "d" })
		if err != nil || i < 0 || !all.Items[i].Reloaded.Equal(want) {
			t.Errorf("Documents = %+v, %v; want d reloaded at %v", all.Items, err, want)
		}
	}
	check(time.Time{})
	r.tr.Advance(time.Hour)
	r.tr.run(t, "load", "")
	good := r.tr.FSM.View().LastRun("load").Ended.Time()
	r.tr.Advance(time.Hour)
	r.tr.run(t, "load", "disk full")
	check(good)
}

func TestTaskThatNoNodeCanRunIsAWarning(t *testing.T) {
	synctest.Test(t, testTaskThatNoNodeCanRunIsAWarning)
}

func testTaskThatNoNodeCanRunIsAWarning(t *testing.T) {
	r := newTestCluster(t)
	got := r.admin(request{method: "PUT", path: "/v1/tasks/lost", body: `{"document": "d", "every": "1h", "engine": "nowhere"}`})
	if got.status != 200 && got.status != 201 {
		t.Fatalf("PUT /v1/tasks/lost = %d %s, want success", got.status, got.body)
	}
	got = r.admin(request{method: "GET", path: "/v1/status"})
	if !strings.Contains(string(got.body), "task lost cannot run: no node has an engine nowhere") {
		t.Errorf("GET /v1/status = %s, want a warning that task lost cannot run", got.body)
	}
}

func TestSilenceHidesAWarningUntilItEnds(t *testing.T) {
	synctest.Test(t, testSilenceHidesAWarningUntilItEnds)
}

func testSilenceHidesAWarningUntilItEnds(t *testing.T) {
	r := newTestCluster(t)
	c := r.client(n2, r.tok.Operator)
	r.tr.Must(t, &fsm.SetSetting{Key: "scheduler.pause", Value: "we move"})
	const id = api.WarnSchedulePaused
	told := func() (api.Warning, bool) {
		t.Helper()
		s, err := c.Status(t.Context())
		testkit.OK(t, err)
		i := slices.IndexFunc(s.Alarms, func(w api.Warning) bool { return w.ID == id })
		if i < 0 {
			return api.Warning{}, false
		}
		return s.Alarms[i], slices.Contains(s.Warnings, s.Alarms[i].String())
	}
	silence := func(in api.SilenceWarning) api.Warning {
		t.Helper()
		in.ID = id
		w, err := c.SilenceWarning(t.Context(), in)
		testkit.OK(t, err)
		return w
	}
	w := silence(api.SilenceWarning{For: api.Duration(time.Hour), Reason: "the movers are here"})
	if w.Silenced == nil || w.Silenced.Reason != "the movers are here" || w.Silenced.Until.IsZero() {
		t.Errorf("SilenceWarning = %+v, want a silence with its reason and end", w)
	}
	if w, shown := told(); shown || w.Silenced == nil {
		t.Errorf("the silenced warning is %+v, want it marked and left out of Status.Warnings", w)
	}
	r.tr.Advance(2 * time.Hour)
	if w, shown := told(); !shown || w.Silenced != nil {
		t.Errorf("after the silence expired the warning is %+v, shown: %v; want it shown", w, shown)
	}
	silence(api.SilenceWarning{})
	if w := silence(api.SilenceWarning{End: true}); w.Silenced != nil {
		t.Errorf("SilenceWarning(End) = %+v, want no silence", w)
	}
	hour, name := api.Duration(time.Hour), r.tr.FSM.View().Node(n1).Name
	for _, id := range []string{"no_quorum", "node_failed/" + name, "notice/" + name + "/snapshots"} {
		if w, err := c.SilenceWarning(t.Context(), api.SilenceWarning{ID: id, For: hour}); err != nil || w.Silenced == nil {
			t.Errorf("silencing %s in advance returned %+v, %v; want a silence", id, w, err)
		}
	}
	for _, want := range []int{3, 0} {
		if s, err := c.Status(t.Context()); err != nil || len(s.IdleSilences) != want {
			t.Errorf("the status has the idle silences %+v (%v), want %d", s.IdleSilences, err, want)
		}
		r.tr.Advance(2 * time.Hour)
	}
	for _, in := range []api.SilenceWarning{
		{ID: "node_failed/typo", For: hour}, {ID: "node-failed", For: hour}, {ID: "notice/" + name, For: hour}, {ID: "tasks_held"},
		{ID: "nothing"}, {ID: id, End: true}, {ID: id, For: -1}, {ID: id, For: api.Duration(fsm.MaxSilence + time.Hour)},
	} {
		var p *api.Problem
		if _, err := c.SilenceWarning(t.Context(), in); !errors.As(err, &p) {
			t.Errorf("SilenceWarning(%+v) = %v, want a problem", in, err)
		}
	}
}

func TestSilenceEndsAMinuteAfterWarningIsResolved(t *testing.T) {
	synctest.Test(t, testSilenceEndsAMinuteAfterWarningIsResolved)
}

func testSilenceEndsAMinuteAfterWarningIsResolved(t *testing.T) {
	r := newTestCluster(t)
	r.tr.Must(t, &fsm.SetSetting{Key: "scheduler.pause", Value: "we move"})
	r.tr.Must(t, &fsm.SilenceWarning{Warning: api.WarnSchedulePaused})
	go r.node[n1].s.EndSilences(t.Context(), func(_ context.Context, cmd fsm.Command) (fsm.Result, error) { return r.tr.Must(t, cmd), nil })
	over := func(after time.Duration) bool {
		r.tr.Advance(after)
		synctest.Sleep(time.Minute) // Let the loop that ends silences check several times. The cluster's clock stands still meanwhile.
		return len(r.tr.FSM.View().Silences()) == 0
	}
	if over(0) || over(time.Hour) {
		t.Error("the silence ended while its warning was active, want it kept")
	}
	r.tr.Must(t, &fsm.UnsetSetting{Key: "scheduler.pause"})
	if over(0) || over(time.Minute-time.Second) {
		t.Error("the silence ended within a minute of the resolution, want it kept")
	}
	if !over(time.Second) {
		t.Error("the silence remains a minute after the resolution, want it ended")
	}
}

func TestOperatorCanRaiseAndEndATestAlarm(t *testing.T) {
	synctest.Test(t, testOperatorCanRaiseAndEndATestAlarm)
}

func testOperatorCanRaiseAndEndATestAlarm(t *testing.T) {
	r := newTestCluster(t)
	c := r.client(n2, r.tok.Operator)
	got, err := c.TestAlarm(t.Context(), api.TestAlarm{})
	if err != nil || got.Until.Sub(r.tr.Now()) < 10*time.Minute-time.Second || got.MetricsRead != nil {
		t.Errorf("TestAlarm = %+v, %v; want ten minutes, and the metrics not read yet", got, err)
	}
	stands := func() bool {
		all, err := c.Warnings(t.Context())
		return err == nil && slices.ContainsFunc(all.Items, func(w api.Warning) bool { return w.Code == api.WarnTest })
	}
	if !stands() {
		t.Error("Warnings lacks the test alarm, want it listed")
	}
	if _, err := c.TestAlarm(t.Context(), api.TestAlarm{End: true}); err != nil || stands() {
		t.Errorf("TestAlarm(End) = %v, want success and the alarm gone", err)
	}
}

func TestLibraryWarnsOfQuotaAndMissingFiles(t *testing.T) {
	synctest.Test(t, testLibraryWarnsOfQuotaAndMissingFiles)
}

func testLibraryWarnsOfQuotaAndMissingFiles(t *testing.T) {
	r := newTestCluster(t)
	r.seedLibrary() // with one file of 8 bytes
	c := r.client(n2, r.tok.Viewer)
	for _, tt := range []struct {
		name    string
		quota   int64
		missing int
		want    []string // severity and ID
	}{
		{"no quota", 0, 0, nil},
		{"room", 11, 0, nil},
		{"80 %", 10, 0, []string{"warning library_quota/sales"}},
		{"full", 8, 0, []string{"critical library_quota/sales"}},
		{"a file is missing", 0, 1, []string{"critical library_missing/sales"}},
	} {
		r.tr.Must(t, &fsm.PutLibrary{Name: "sales", Copies: 2, Least: 1, Quota: tt.quota})
		r.tr.Must(t, &fsm.ReportCarrier{
			Node: n1, Library: r.tr.FSM.View().Library("sales").ID(), Disk: bytes.Repeat([]byte{1}, 16),
			Folder: "/srv/usher/sales", Missing: tt.missing,
		})
		all, err := c.Warnings(t.Context())
		testkit.OK(t, err)
		var got []string
		for _, w := range all.Items {
			if w.Object.Kind == "library" {
				got = append(got, w.Severity+" "+w.ID)
			}
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: the library's warnings are %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestEveryNodeWarnsOfAnEngineForAppsWithoutAReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.seedApp() // with a replica on alpha
		load := peer.Load{Engines: []peer.EngineLoad{{Name: api.AppsLibrary}}}
		r.tr.morePeers = []peer.Peer{{ID: n2, Name: "beta", Status: peer.StatusAlive, Load: load}}
		warns := func() bool {
			all, err := r.client(n1, r.tok.Viewer).Warnings(t.Context())
			testkit.OK(t, err)
			return slices.ContainsFunc(all.Items, func(w api.Warning) bool { return w.ID == "library_behind/apps/beta/engine" })
		}

		r.tr.Advance(time.Minute)
		if !warns() {
			t.Error("alpha does not warn that beta gets no users of apps")
		}

		r.tr.Must(t, &fsm.PutLibrary{Name: api.AppsLibrary, Copies: 2, Least: 1, Nodes: []string{"apps"}})
		if !warns() {
			t.Error("alpha does not warn about beta, which lacks the library's tag")
		}
		r.tr.Must(t, &fsm.PutLibrary{Name: api.AppsLibrary, Copies: 2, Least: 1})
		r.tr.Must(t, &fsm.ReportCarrier{
			Node: n2, Library: r.tr.FSM.View().Library(api.AppsLibrary).ID(), Disk: bytes.Repeat([]byte{3}, 16), Folder: "/srv/usher/apps",
		})
		if warns() {
			t.Error("alpha still warns although beta has a replica")
		}
	})
}

func TestReplicaWarningsAreShownOnOtherNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.seedLibrary()
		c := r.client(n2, r.tok.Viewer)
		r.tr.Must(t, &fsm.PutLibrary{Name: "sales", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
		unpublished := fsm.CarrierWarning{Code: api.WarnLibraryUnpublished, Text: "one"}
		aside := fsm.CarrierWarning{Code: api.WarnLibrarySetAside, Text: "two"}
		for _, tt := range []struct {
			reported         []fsm.CarrierWarning
			problem, warning string
			ids              []string
			unpublished      int
		}{
			{[]fsm.CarrierWarning{unpublished, aside}, "", "one; two", []string{"library_set_aside/sales/alpha", "library_unpublished/sales/alpha"}, 1},
			{[]fsm.CarrierWarning{aside}, "", "two", []string{"library_set_aside/sales/alpha"}, 0},
			{[]fsm.CarrierWarning{{Code: library.WarnUndone, Text: "two"}}, "", "two", []string{"library_set_aside/sales/alpha/undone"}, 0},
			{nil, "the disk is full", "", []string{"library_behind/sales/alpha"}, 1},
			{nil, "", "", nil, 0},
		} {
			r.tr.Must(t, &fsm.ReportCarrier{
				Node: n1, Library: r.tr.FSM.View().Library("sales").ID(), Disk: bytes.Repeat([]byte{1}, 16),
				Folder: "/srv/usher/sales", Problem: tt.problem, WarningList: tt.reported,
			})
			all, err := c.Warnings(t.Context())
			testkit.OK(t, err)
			var ids []string
			for _, w := range all.Items {
				if w.Object.Kind == "library" {
					ids = append(ids, w.ID)
				}
			}
			if h, err := c.Health(t.Context()); err != nil || h.Status != api.HealthOK || h.UnpublishedFolders != tt.unpublished {
				t.Errorf("Health after the report %q = %+v, %v; want OK with %d unpublished folders", tt.reported, h, err, tt.unpublished)
			}
			l, err := c.Library(t.Context(), "sales")
			if err != nil || !slices.Equal(ids, tt.ids) || l.Carriers[0].Problem != tt.problem || l.Carriers[0].Warning != tt.warning {
				t.Errorf("after the report %q the warnings are %v and the replicas %+v, %v; want %v, the problem %q and the warning %q",
					tt.reported, ids, l.Carriers, err, tt.ids, tt.problem, tt.warning)
			}
		}
	})
}

func TestUnreadableScheduleIsAWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{
			Name: "elsewhere", Document: "sales", Cron: "0 3 * * *", Zone: "Mars/Olympus", Attempts: 1,
			Timeout: time.Minute, CatchUp: time.Minute,
		}})
		all, err := r.client(n2, r.tok.Viewer).Warnings(t.Context())
		if !slices.ContainsFunc(all.Items, func(w api.Warning) bool {
			return w.ID == "task_impossible/elsewhere" && strings.Contains(w.Text, "Mars/Olympus")
		}) {
			t.Errorf("the warnings are %+v, %v; want one about the unknown time zone", all.Items, err)
		}
	})
}

func TestRunThatIsSkippedForAnOverlapIsAWarning(t *testing.T) {
	const overlap = "overlap: the occurrence due earlier was still running"
	for _, tt := range []struct {
		name    string
		every   time.Duration
		reasons []string // of consecutive skipped runs
		want    bool
	}{
		{"hourly", time.Hour, []string{"blackout", overlap}, true},
		{"a later due time has passed", time.Hour, []string{overlap, "blackout"}, false},
		{"polling", time.Minute, []string{overlap, overlap}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newTestCluster(t)
			r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{
				Name: "export", Document: "sales", Every: tt.every, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute,
			}})
			due := r.tr.FSM.View().Task("export").Cursor.Time()
			for _, reason := range tt.reasons {
				due = due.Add(tt.every)
				r.tr.Advance(tt.every + time.Second)
				r.tr.Must(t, &fsm.SkipOccurrence{
					OccurrenceID: fsm.OccurrenceID{Task: "export", Due: fsm.StampOf(due)}, State: fsm.OccurrenceSkipped, Reason: reason,
					Overlapped: reason == overlap,
				})
			}
			all, err := r.client(n2, r.tok.Viewer).Warnings(t.Context())
			testkit.OK(t, err)
			if slices.ContainsFunc(all.Items, func(w api.Warning) bool { return w.ID == "task_skipped/export" }) != tt.want {
				t.Errorf("%s: the warnings are %+v; want task_skipped among them: %v", tt.name, all.Items, tt.want)
			}
		})
	}
}
