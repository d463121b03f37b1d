package scheduler

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// files adds a library with replicas 1 and 2 on the two nodes, and sets the files that each task writes.
func (s *roundBuilder) files(writes map[string][]string, wrote ...*fsm.TaskFiles) *roundBuilder {
	s.in.Files = &fileInput{
		Libraries: []libraryReplicas{
			{7, "docs", []*fsm.Carrier{{Node: "a", Number: 1, Complete: 50}, {Node: "b", Number: 2, Complete: 50}}, false},
		},
		Writes: func(t *fsm.Task) []string { return writes[t.Name] },
		Wrote: func(task string) *fsm.TaskFiles {
			for _, w := range wrote {
				if w.Task == task {
					return w
				}
			}
			return nil
		},
	}
	return s
}

func TestPlanSerializesRunsThatWriteSameFile(t *testing.T) {
	const still = "task t is running, and writes docs/Sales.qvw"
	same := map[string][]string{"t": {"docs/Sales.qvw"}, "u": {"docs/sales*"}, "v": {"docs/people.qvw"}}
	allow := func(t *fsm.Task) { t.Overlap = fsm.OverlapAllow }
	runPlans(t, []planCase{
		{"two that write one file are due", roundAt(10).task("t", 0).task("u", 0).task("v", 0).files(same), []string{
			"claim t@10 attempt 1 on a/builtin", "claim v@10 attempt 1 on b/builtin", "wake at 20s",
		}},
		{"the other one runs", roundAt(19).task("t", 10).task("u", 0).open("t", 10, fsm.OccurrenceStarted).files(same),
			[]string{"wake at 20s"}},
		{"the other one runs for too long", roundAt(20).task("t", 15, func(t *fsm.Task) { t.Every = fsm.LeaseLost }).task("u", 0).
			open("t", 15, fsm.OccurrenceClaimed).files(same), []string{
			"missed u@10: run-latest: waited until 2026-03-01T00:00:20Z was due: " + still, "wake at 30s",
		}},
		{"a claim of the other one is in flight", roundAt(10).task("t", 0).task("u", 0).files(same).
			with(func(in *input) { in.Busy = map[string]bool{"t": true} }), []string{"wake at 20s"}},
		{"runs of one task that may overlap", roundAt(20).task("t", 10, allow).open("t", 10, fsm.OccurrenceStarted).files(same),
			[]string{"wake at 30s"}},
		{"the same without files", roundAt(20).task("t", 10, allow).open("t", 10, fsm.OccurrenceStarted).files(nil),
			[]string{"claim t@20 attempt 1 on b/builtin", "wake at 55s"}},
		{"only one node has a healthy replica", roundAt(10).task("t", 0).files(same).
			with(func(in *input) { in.Files.Libraries[0].Carriers[0].Problem = "full" }), []string{
			"claim t@10 attempt 1 on b/builtin",
		}},
		{"no node has a copy", roundAt(65).task("t", 0, func(t *fsm.Task) { t.Every, t.CatchUp = 60*1e9, 5*1e9 }).files(same).
			with(func(in *input) { in.Files.Libraries[0].Carriers = nil }), []string{
			"missed t@60: waited 5s: no eligible node has a replica of library docs that is healthy", "wake at 2m0s",
		}},
	})
}

func TestPlanPlacesDependentRunWhereItsFilesAre(t *testing.T) {
	wrote := func(disks ...uint64) *fsm.TaskFiles {
		return &fsm.TaskFiles{Task: "load", Revision: 60,
			Published: []fsm.PublishedFiles{{Library: 7, File: "a.qvd", Files: 3, Disks: disks}}}
	}
	after := func(t *fsm.Task) {
		t.Every, t.Triggers = 0, []fsm.Trigger{{Kind: fsm.TriggerAfter, Tasks: []string{"load"}}}
	}
	caused := func(o *fsm.Occurrence) {
		o.Manual, o.Attempt, o.Node, o.Cause = true, 0, "", fsm.CauseAfter
	}
	begin := func(now int, change ...func(*fsm.Task)) *roundBuilder {
		return roundAt(now).task("t", 0, append(change, after)...).open("t", 10, fsm.OccurrencePending, caused)
	}
	call := func(t *fsm.Task) { t.Action = fsm.ActionHTTP }
	runPlans(t, []planCase{
		{"where the files were published", begin(10).files(nil, wrote(2)), []string{"claim t@10 attempt 1 on b/builtin"}},
		{"where they are by now", begin(10).files(nil, wrote()).
			with(func(in *input) { in.Files.Libraries[0].Carriers[1].Complete = 60 }), []string{"claim t@10 attempt 1 on b/builtin"}},
		{"no node has them yet", begin(11).files(nil, wrote()), []string{"wake at 1m10s"}},
		{"no node gets them", begin(70).files(nil, wrote()), []string{
			"missed t@10: attempt 1: waited 1m0s: no eligible node has docs/a.qvd and 2 more, which task load wrote",
		}},
		{"the node that has them has failed", begin(11).files(nil, wrote(2)).
			with(func(in *input) { in.Peers[1].Status = peer.StatusFailed }), []string{"wake at 1m10s"}},
		{"a replica lacks files", begin(10).files(nil).with(func(in *input) { in.Files.Libraries[0].Carriers[0].Missing = 1 }),
			[]string{"claim t@10 attempt 1 on b/builtin"}},
		{"every replica is behind", begin(10).files(nil).with(func(in *input) {
			in.Files.Libraries[0].Carriers[0].Missing, in.Files.Libraries[0].Carriers[1].Problem = 1, "full"
		}), []string{"claim t@10 attempt 1 on a/builtin"}},
		{"a call needs none", begin(10, call).files(nil, wrote()), []string{"claim t@10 attempt 1 on a/"}},
		{"the library was removed", begin(10).files(nil, wrote()).with(func(in *input) { in.Files.Libraries = nil }),
			[]string{"claim t@10 attempt 1 on a/builtin"}},
		{"started by hand", begin(10).files(nil, wrote(2)).with(func(in *input) { in.Open[0].Cause = "" }),
			[]string{"claim t@10 attempt 1 on a/builtin"}},
	})
}

// changes is a fake FileChanges that publishes its files after pause.
type changes struct {
	pause  time.Duration
	err    error
	files  []fsm.RunFiles // empty if nothing changed
	closed int
	kept   string // the note of Close
	open   string // a file that a killed child of the program had open
}

func (c *changes) Publish(ctx context.Context, commit func(context.Context, []fsm.RunFiles) (fsm.Result, error)) error {
	time.Sleep(c.pause)
	if c.err != nil || len(c.files) == 0 {
		return c.err
	}
	_, err := commit(ctx, c.files)
	return err
}

func (c *changes) Flush(context.Context, bool, bool) (string, error) { return "", nil }

func (c *changes) Close(bool) string {
	c.closed++
	return c.kept
}

func (c *changes) NeedsComplete(name string) bool { return name == "/docs/a" }

type permanent struct{ error }

func (permanent) Permanent() bool { return true }

// A run's files take effect when it ends. Publishing them does not count toward the task's timeout.
func TestRunPublishesItsFilesOnlyOnSuccess(t *testing.T) {
	for _, test := range []struct {
		name    string
		changes changes
		work    error
		state   fsm.OccurrenceState
		says    string // error, or output
	}{
		{"published", changes{pause: 5 * time.Minute, files: make([]fsm.RunFiles, 1)}, nil, fsm.OccurrenceSucceeded, "on only 1 of 2 disks"},
		{"nothing changed", changes{}, nil, fsm.OccurrenceSucceeded, ""},
		{"it changed what it may not", changes{err: permanent{errors.New("strays")}}, nil, fsm.OccurrenceFailed, "strays"},
		{"its files are kept", changes{kept: "they are in /docs"}, errors.New("no source"), fsm.OccurrenceFailed, "they are in /docs"},
		{"a killed child used a declared file", changes{open: "/docs/a"}, nil, fsm.OccurrenceFailed, "killed while it had /docs/a open"},
		{"a killed child used another file", changes{open: "/tmp/a"}, nil, fsm.OccurrenceSucceeded, ""},
		{"the work failed", changes{err: errors.New("nobody publishes")}, errors.New("no source"), fsm.OccurrenceFailed, "no source"},
	} {
		t.Run(test.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := newCluster(t, 1)
				m, is := c.nodes[0], test.changes
				library := c.must(&fsm.PutLibrary{Name: "docs", Copies: 2, Least: 1}).Revision
				disk := c.must(&fsm.ReportCarrier{Node: m.id, Library: library, Disk: bytes.Repeat([]byte{1}, 16), Folder: "/docs"}).Revision
				c.must(&fsm.StageFiles{Node: m.id, Publication: fsm.PublicationID{1}, Library: library,
					Changes: []fsm.FileChange{{Path: "a", Content: fsm.Content{1}, Size: 1}}})
				for i := range is.files {
					is.files[i] = fsm.RunFiles{Library: library,
						Publication: fsm.Publication{ID: fsm.PublicationID{1}, Files: 1, Disks: []uint64{disk}}}
				}
				m.files = func(Job) FileChanges { return &is }
				m.work = func(context.Context, Job) Outcome {
					return Outcome{Err: test.work, Permanent: test.work != nil, LeftOpen: []string{is.open}}
				}
				task := one("sales")
				task.Timeout = time.Minute
				c.put(task)
				c.lead(m)
				synctest.Sleep(10 * time.Minute)
				c.check()
				o := c.only("sales")
				if o.State != test.state || o.Attempt != 1 || !strings.Contains(o.Error+o.Output, test.says) || is.closed != 1 {
					t.Errorf("occurrence = %+v, Close calls = %d, want %s at attempt 1 with %q, and one call",
						o, is.closed, test.state, test.says)
				}
				file := c.truth.View().File(library, "a")
				if v, there := file.Present(); there != (len(is.files) > 0) || there && (v.Fence != o.Fence || v.By != "task:sales") {
					t.Errorf("file present = %v, version %+v, want it present only if the run published it, with the run's fence and task",
						there, v)
				}
			})
		})
	}
}

func TestSuccessfulProgramIsNotRepeatedIfItsPublicationIsInterrupted(t *testing.T) {
	for action, want := range map[fsm.Action]bool{fsm.ActionExec: true, fsm.ActionReload: false} {
		j := &job{Scheduler: &Scheduler{}}
		j.Action = action
		if got := j.unpublished(Outcome{}, errStopped).Permanent; got != want {
			t.Errorf("after a successful %s, the failure is permanent: %v, want %v", action, got, want)
		}
	}
}

// withDocs creates the library "docs" with a replica on each node, and publishes a file in it.
func (c *cluster) withDocs(path string) (library uint64, disks []uint64) {
	c.t.Helper()
	library = c.must(&fsm.PutLibrary{Name: "docs", Copies: 1, Least: 1}).Revision
	for _, n := range c.truth.View().Nodes() {
		report := &fsm.ReportCarrier{Node: n.ID, Library: library, Disk: bytes.Repeat([]byte(n.ID[15:]), 16), Folder: "/docs"}
		disks = append(disks, c.must(report).Revision)
	}
	c.must(&fsm.PublishFiles{Library: "docs", Publication: c.staged(library, disks, path)})
	return library, disks
}

func (c *cluster) staged(library uint64, disks []uint64, path string) fsm.Publication {
	c.t.Helper()
	id := fsm.PublicationID{byte(c.truth.View().Revision())}
	c.must(&fsm.StageFiles{Node: nodeName(0), Publication: id, Library: library,
		Changes: []fsm.FileChange{{Path: path, Content: fsm.Content{1}, Size: 1}}})
	return fsm.Publication{ID: id, Files: 1, Disks: disks}
}

func TestTaskMayWriteItsDeclaredFilesOrByDefaultItsDocument(t *testing.T) {
	c := newState(t, 1, fsm.FeatureLevel)
	c.withDocs("eu/Sales.qvw")
	own := JobFiles{Writes: []string{"docs/eu/Sales.qvw"}, Reads: []string{"docs"}}
	for _, test := range []struct {
		name       string
		task       fsm.Task
		writes     []string
		ignoreCase bool
		want       JobFiles
	}{
		{"its document", fsm.Task{Document: "eu/Sales.qvw"}, nil, false, own},
		{"with the library's name", fsm.Task{Document: "docs/eu/Sales.qvw"}, nil, false, own},
		{"another document", fsm.Task{Document: "eu/sales.qvw"}, nil, false, JobFiles{}},
		{"names that ignore case, as on Windows", fsm.Task{Document: `EU\sales.qvw`}, nil, true, own},
		{"on all places", fsm.Task{Document: "eu/Sales.qvw", Spread: fsm.SpreadAtOnce}, nil, false, JobFiles{Reads: []string{"docs"}}},
		{"declared files", fsm.Task{Document: "eu/Sales.qvw"}, []string{"docs/*.qvd"}, false,
			JobFiles{Writes: []string{"docs/*.qvd"}, Reads: []string{"docs"}}},
		{"folders", fsm.Task{Action: fsm.ActionExec, Program: "p"}, []string{"docs/eu", "docs/new", "docs/new.csv", "docs/v1.2/"}, false,
			JobFiles{Writes: []string{"docs/eu", "docs/eu/*", "docs/new", "docs/new/*", "docs/new.csv", "docs/v1.2/", "docs/v1.2/*"}}},
		{"a program", fsm.Task{Action: fsm.ActionExec, Program: "p"}, nil, false, JobFiles{Direct: true}},
	} {
		k := test.task
		k.Name, k.Every, k.Attempts, k.Timeout, k.CatchUp = "t", time.Hour, 1, time.Hour, time.Hour
		c.must(&fsm.SetSetting{Key: "document.ignore_case", Value: fmt.Sprint(test.ignoreCase)})
		c.must(&fsm.PutWritingTask{Task: k, Writes: test.writes})
		if d := cmp.Diff(test.want, filesOf(c.truth.View(), &k)); d != "" {
			t.Errorf("%s: filesOf (-want +got):\n%s", test.name, d)
		}
	}
}

// The wait reason names the missing file after the only node that had it has lost its replica.
func TestWaitReasonNamesTheMissingFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newState(t, 2, fsm.FeatureLevel)
		library, disks := c.withDocs("a.qvd")
		load, report := every("load", time.Hour), every("report", 0)
		report.Triggers = []fsm.Trigger{{Kind: fsm.TriggerAfter, Tasks: []string{"load"}}}
		c.put(load)
		c.put(report)
		c.must(&fsm.RequestRun{Task: "load"})
		id := c.truth.View().LastOccurrence("load").ID()
		fence := c.must(&fsm.ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: nodeName(0), Engine: "builtin"}).Revision
		c.must(&fsm.StartOccurrence{OccurrenceID: id, Fence: fence, Node: nodeName(0)})
		files := []fsm.RunFiles{{Library: library, Publication: c.staged(library, disks[:1], "a.qvd")}}
		c.must(&fsm.PublishRun{OccurrenceID: id, Fence: fence, Node: nodeName(0), Files: files})
		peers := []peer.Peer{}
		for i := range 2 {
			load := peer.Load{Engines: []peer.EngineLoad{{Name: "builtin", Health: peer.Healthy}}}
			peers = append(peers, peer.Peer{ID: nodeName(i), Status: peer.StatusAlive, Load: load})
		}
		reason := func() string {
			v := c.truth.View()
			return WaitReason(v, peers, nil, time.Now(), v.Task("report"), v.LastOccurrence("report"))
		}
		if got := reason(); got != "" {
			t.Errorf("WaitReason = %q while a node has the file, want none", got)
		}
		c.must(&fsm.ReportCarrier{Node: nodeName(0), Library: library})
		if got, want := reason(), "no eligible node has docs/a.qvd, which task load wrote"; got != want {
			t.Errorf("WaitReason = %q, want %q", got, want)
		}
	})
}

func TestEarlierRunsIncludeAllUpstreamTasks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newState(t, 1, fsm.FeatureLevel)
		after := func(name, upstream string) fsm.Task {
			k := every(name, 0)
			k.Triggers = []fsm.Trigger{{Kind: fsm.TriggerAfter, Tasks: []string{upstream}}}
			return k
		}
		for _, k := range []fsm.Task{every("a", time.Hour), after("b", "a"), after("c", "b"), every("other", time.Hour)} {
			c.put(k)
		}
		fences := map[string]uint64{}
		for _, name := range []string{"other", "a", "b", "c", "a", "b"} {
			if len(c.truth.View().OpenOf(name)) == 0 {
				c.must(&fsm.RequestRun{Task: name})
			}
			id := c.truth.View().LastOccurrence(name).ID()
			fence := c.must(&fsm.ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: nodeName(0), Engine: "builtin"}).Revision
			c.must(&fsm.StartOccurrence{OccurrenceID: id, Fence: fence, Node: nodeName(0)})
			c.must(&fsm.FinishOccurrence{OccurrenceID: id, Fence: fence, Node: nodeName(0), Succeeded: true})
			fences[name] = fence
		}
		var got []uint64
		v := c.truth.View()
		for _, o := range earlierRuns(v, v.Task("c")) {
			got = append(got, o.Fence)
		}
		if d := cmp.Diff([]uint64{fences["c"], fences["b"], fences["a"]}, got); d != "" {
			t.Errorf("fences of the runs before task c (-want +got):\n%s", d)
		}
	})
}

func TestStuckReplicaRulesOutOnlyTasksThatUseItsOldestMissingChange(t *testing.T) {
	c := newState(t, 2, fsm.FeatureLevel)
	library, disks := c.withDocs("first")
	publish := func(path string, content byte) uint64 {
		id := fsm.PublicationID{0, content}
		c.must(&fsm.StageFiles{Node: nodeName(0), Publication: id, Library: library,
			Changes: []fsm.FileChange{{Path: path, Content: fsm.Content{content}, Size: 1}}})
		return c.must(&fsm.PublishFiles{Library: "docs", Publication: fsm.Publication{ID: id, Files: 1, Disks: disks[:1]}}).Revision
	}
	stuck := &fsm.Carrier{Library: library, Number: disks[1], Complete: publish("stuck", 2) - 1}
	publish("later", 3)
	for _, when := range []string{"at first", "after another version"} {
		for document, want := range map[string]string{"stuck": "docs/stuck", "later": ""} {
			if got := lackedFile(c.truth.View(), &fsm.Task{Name: "t", Document: document}, stuck); got != want {
				t.Errorf("%s, a reload of %s lacks %q, want %q", when, document, got, want)
			}
		}
		publish("stuck", byte(len(when)))
	}
}

func TestReloadOfADeployedAppRunsOnEveryEngine(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newClusterAt(t, 3, fsm.StartLevel)
		library := c.must(&fsm.PutLibrary{Name: "apps", Copies: 1, Least: 1}).Revision
		disk := c.must(&fsm.ReportCarrier{Node: nodeName(0), Library: library, Disk: make([]byte, 16), Folder: "/apps"}).Revision
		c.must(&fsm.PublishFiles{Library: "apps", Publication: c.staged(library, []uint64{disk}, "sales/app.R")})
		for _, name := range []string{"sales", "other"} {
			task := one(name)
			task.Document = name
			c.put(task)
		}
		c.lead(c.nodes[0])
		time.Sleep(time.Minute)
		if app, other := len(c.launches("sales")), len(c.launches("other")); app != 3 || other != 1 {
			t.Errorf("the app is reloaded %d times and another document %d times, want 3 and 1", app, other)
		}
	})
}

func TestRunTriesAnotherNodeBeforeItWaitsLongForItsFiles(t *testing.T) {
	now := time.Unix(1e9, 0)
	for name, test := range map[string]struct {
		attempts int
		history  []fsm.Attempt
		delay    time.Duration
		want     time.Duration
	}{
		"the first attempt":  {3, nil, 0, 0},
		"a retry":            {3, []fsm.Attempt{{Started: fsm.StampOf(now.Add(-time.Minute))}}, 0, 59 * time.Minute},
		"the only attempt":   {1, nil, 0, time.Hour},
		"one before a delay": {3, nil, time.Minute, time.Minute},
		"one after a delay":  {3, []fsm.Attempt{{Started: fsm.StampOf(now.Add(-121 * time.Minute))}}, 2 * time.Hour, 59 * time.Minute},
	} {
		task := &fsm.Task{Attempts: test.attempts, RetryDelay: test.delay, CatchUp: time.Hour}
		if got := patienceOf(task, &fsm.Occurrence{History: test.history}, now); got != test.want {
			t.Errorf("%s waits for %s, want %s", name, got, test.want)
		}
	}
}

func TestAlertIsADependentOnlyOfTasksThatMayWriteInPlace(t *testing.T) {
	writes := map[fsm.Writing][]string{
		fsm.WritingUnstated: nil,
		fsm.WritingNothing:  {fsm.WritesNothing},
		fsm.WritingDirect:   {fsm.WritesDirect},
		fsm.WritingShared:   {"orders/a.csv"},
		fsm.WritingOutput:   {"out/a.csv"},
		fsm.WritingBoth:     {"orders/a.csv", "out/a.csv"},
	}
	for writing := range fsm.Writings {
		for _, result := range []string{"succeeded", "any", "failed"} {
			s := newProgramState(t)
			s.must(&fsm.PutLibrary{Name: "out", Copies: 2, Least: 1})
			s.must(&fsm.PutWritingTask{Task: hourlyProgram("export"), Writes: writes[writing]})
			if got := s.fsm.View().WritingOf("export"); got != writing {
				t.Fatalf("the case for the way of writing %d has the way %d", writing, got)
			}

			trigger, err := fsm.ParseTrigger("after export " + result)
			testkit.OK(t, err)
			mail := hourlyProgram("mail")
			mail.Triggers = []fsm.Trigger{trigger}
			s.must(&fsm.PutWritingTask{Task: mail})

			want := result != "failed" || writing != fsm.WritingOutput
			if got := hasDependents(s.fsm.View(), "export"); got != want {
				t.Errorf("with --writes %q and the trigger \"after export %s\": hasDependents = %t, want %t", writes[writing], result, got, want)
			}
		}
	}
}
