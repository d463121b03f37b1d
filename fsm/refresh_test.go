package fsm

import (
	"fmt"
	"testing"
	"time"
)

func hourlyRefresh(app string) Refresh {
	return Refresh{App: app, Engine: AppsEngine, Every: time.Hour, Attempts: 3, Timeout: time.Hour}
}

// refreshes gives an app a script, runs it, and removes it again. Below level 15, its output file is like any other.
func (r *recorder) refreshes(raised bool) {
	n, serial := r.f.View().Nodes()[0].ID, byte(100)
	if !raised {
		serial = 0
		r.ok(&PutLibrary{Name: appsLibrary, Copies: 1, Least: 1})
		r.ok(&ReportCarrier{Node: n, Library: r.f.View().Library(appsLibrary).ID(), Disk: diskID('}'), Folder: "/apps"})
	}
	l := r.f.View().Library(appsLibrary).ID()
	stage := func(changes ...FileChange) Publication {
		serial++
		p := Publication{ID: PublicationID{122, serial}, Files: len(changes), Disks: r.disks(l)}
		r.ok(&StageFiles{Node: n, Publication: p.ID, Library: l, Changes: changes})
		return p
	}

	p, on := stage(put("news/usher-app.yaml", 1)), hourlyRefresh("news")
	if !raised {
		r.ok(&PublishFiles{appsLibrary, stage(put("sales/"+OutputFile, 1))})
		r.ok(&RecordDeployment{Node: string(n), App: "sales", Revision: r.f.View().Revision()})
		r.ok(&PublishFiles{appsLibrary, stage(put("sales/"+OutputFile, 2))})
		return
	}

	task := on.Task()
	r.no(&PublishApps{p, []Refresh{hourlyRefresh("other")}})
	r.ok(&PublishApps{p, []Refresh{on}})
	r.no(&PutTask{Task: task}, &RemoveTask{Name: task.Name})

	publish := func(during ...Command) *PublishRun {
		id := r.f.View().OpenOf(task.Name)[0].ID()
		fence := r.ok(&ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: n, Engine: AppsEngine}).Revision
		r.ok(append([]Command{&StartOccurrence{OccurrenceID: id, Fence: fence, Node: n}}, during...)...)
		return &PublishRun{OccurrenceID: id, Fence: fence, Node: n, Files: []RunFiles{{l, stage(put("news/"+OutputFile, 2))}}}
	}
	late := publish(&PublishFiles{appsLibrary, stage(put("news/r.py", 1))})
	r.no(late)
	r.ok(&FinishOccurrence{OccurrenceID: late.OccurrenceID, Fence: late.Fence, Node: n})
	r.ok(publish())

	off, settings := []Refresh{{App: "news"}}, FileChange{Path: "news/usher-app.yaml", Deleted: true}
	r.no(&PublishApps{stage(settings), off})
	r.ok(&PublishApps{stage(settings, FileChange{Path: "news/" + OutputFile, Deleted: true}), off})
}

// refreshHistory has the app a, whose script has not run yet.
type refreshHistory struct{ appHistory }

const taskOfA = RefreshPrefix + "a"

func newRefreshHistory(t *testing.T) refreshHistory {
	h := refreshHistory{newAppHistoryAt(t, LevelRefresh)}
	h.must(&PublishApps{h.stage(put("a/main", 1)), []Refresh{hourlyRefresh("a")}})
	return h
}

func (h refreshHistory) stage(changes ...FileChange) Publication {
	l := h.f.View().Library(appsLibrary).ID()
	h.serial++
	h.now = h.now.Add(time.Second)
	p := Publication{ID: PublicationID{1, h.serial}, Files: len(changes), Disks: []uint64{h.f.View().Carriers(l)[0].Number}}
	h.must(&StageFiles{Node: nodeID(1), Publication: p.ID, Library: l, Changes: changes})
	return p
}

// run starts the pending run, and returns the command that would publish its output.
func (h refreshHistory) run() *PublishRun {
	id := h.f.View().OpenOf(taskOfA)[0].ID()
	fence := h.must(&ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: nodeID(1), Engine: AppsEngine}).Revision
	h.must(&StartOccurrence{OccurrenceID: id, Fence: fence, Node: nodeID(1)})
	files := []RunFiles{{h.f.View().Library(appsLibrary).ID(), h.stage(put("a/"+OutputFile, int64(fence)))}}
	return &PublishRun{OccurrenceID: id, Fence: fence, Node: nodeID(1), Files: files}
}

func TestOutputIsNoDeploymentAndWithdrawsTheFailureOfOneThatHadNone(t *testing.T) {
	h := newRefreshHistory(t)
	state := func() string {
		all := h.f.View().Deployments("a")
		return fmt.Sprintf("%d %q %t %d", len(all), all[0].Result, h.f.View().AwaitsOutput("a"), len(h.f.View().OpenOf(taskOfA)))
	}
	fail := &RecordDeployment{App: "a", Revision: h.f.View().Deployments("a")[0].Code.Revision, Result: DeploymentFailed}

	h.must(fail)
	if want := `1 "failed" true 1`; state() != want {
		t.Errorf("before the first output: %s, want %s", state(), want)
	}
	h.must(h.run())
	if want := `1 "" false 0`; state() != want {
		t.Errorf("after the first output: %s, want %s", state(), want)
	}

	h.must(fail) // This time, the app itself has not started.
	h.must(&RequestRun{Task: taskOfA})
	h.must(h.run())
	if want := `1 "failed" false 0`; state() != want {
		t.Errorf("after the second output: %s, want %s", state(), want)
	}
}

func TestRunCannotPublishOnceItsAppHasChangedOrGone(t *testing.T) {
	for name, change := range map[string]func(refreshHistory) Command{
		"changed": func(h refreshHistory) Command { return &PublishFiles{appsLibrary, h.stage(put("a/main", 2))} },
		"gone": func(h refreshHistory) Command {
			return &PublishApps{h.stage(FileChange{Path: "a/main", Deleted: true}), []Refresh{{App: "a"}}}
		},
	} {
		h := newRefreshHistory(t)
		publish := h.run()
		h.must(change(h))
		if res := h.do(publish); res.Code != CodeState || h.f.View().AppOutput("a") != nil {
			t.Errorf("%s: publishing gave %q, want a rejection and no output", name, res.Code)
		}
	}
}

func TestScriptStaysWhileAnotherTaskWaitsForIt(t *testing.T) {
	h := newRefreshHistory(t)
	next := hourlyTask()
	next.Triggers = []Trigger{{Kind: TriggerAfter, Tasks: []string{taskOfA}}}
	h.must(&PutTask{Task: next})

	res := h.do(&PublishApps{h.stage(FileChange{Path: "a/main", Deleted: true}), []Refresh{{App: "a"}}})
	if res.Code != CodeState || h.f.View().Deployments("a") == nil {
		t.Errorf("the removal gave %q, want a rejection that keeps the app", res.Code)
	}

	h.must(h.run())
	if n := len(h.f.View().OpenOf(next.Name)); n != 1 {
		t.Errorf("the waiting task has %d runs after the script's, want 1", n)
	}
}
