package fsm

import (
	"fmt"
	"testing"
	"time"
)

// deployments deploys an app three times, and records its deployments if the cluster is at level 12.
func (r *recorder) deployments(raised bool) {
	n := r.f.View().Carriers(r.f.View().Library("whole").ID())[0].Node
	if !raised {
		r.ok(&PutLibrary{Name: appsLibrary, Copies: 1, Least: 1})
		r.ok(&ReportCarrier{Node: n, Library: r.f.View().Library(appsLibrary).ID(), Disk: diskID('~'), Folder: "/apps"})
	}
	l := r.f.View().Library(appsLibrary).ID()
	for i := range 3 {
		p := Publication{ID: PublicationID{113, byte(i)}, Files: 1, Disks: r.disks(l)}
		r.ok(&StageFiles{Node: n, Publication: p.ID, Library: l, Changes: []FileChange{put("sales/app.R", int64(i+1))}},
			&PublishFiles{appsLibrary, p})
		if revision := r.f.View().Revision(); raised {
			r.ok(&RecordDeployment{string(n), "sales", revision, DeploymentStarted, 1})
			r.no(&RecordDeployment{string(n), "sales", revision, "lost", 0}, &RecordDeployment{string(n), "none", revision, "", 0})
		}
	}
	if !raised {
		return
	}
	own := Application{Name: "own", Hosts: []string{"own.example"}, Engines: []string{"own"}}
	own.Settings = []Pair{{string(DoorDocumentHosts), "own.example=sales"}}
	r.no(&PutApplication{Application: own})
}

// appHistory has the libraries of the apps and of their data.
type appHistory struct{ *history }

func newAppHistory(t *testing.T) appHistory { return newAppHistoryAt(t, levelDeployments) }

func newAppHistoryAt(t *testing.T, level uint32) appHistory {
	h := appHistory{newHistory(t, level)}
	for i, name := range []string{appsLibrary, appDataLibrary} {
		h.must(&PutLibrary{Name: name, Copies: 1, Least: 1})
		h.must(&ReportCarrier{Node: nodeID(1), Library: h.f.View().Library(name).ID(), Disk: diskID('2' + byte(i)), Folder: "/" + name})
	}
	return h
}

func (h appHistory) publish(library string, changes ...FileChange) uint64 {
	l := h.f.View().Library(library).ID()
	h.serial, h.now = h.serial+1, h.now.Add(time.Second)
	p := Publication{ID: PublicationID{1, h.serial}, Files: len(changes), Disks: []uint64{h.f.View().Carriers(l)[0].Number}}
	h.must(&StageFiles{Node: nodeID(1), Publication: p.ID, Library: l, Changes: changes})
	return h.must(&PublishFiles{library, p}).Revision
}

func (h appHistory) deploy(result string, changes ...FileChange) {
	h.must(&RecordDeployment{App: "a", Revision: h.publish(appsLibrary, changes...), Result: result})
}

// kept lists each deployment's number, and the sizes of its files and of its data.
func (h appHistory) kept() (out string) {
	v := h.f.View()
	sizes := func(library string, at Checkpoint) (all []int64) {
		for _, f := range v.FilesAt(v.Library(library), "a", at.Revision) {
			all = append(all, f.Size)
		}
		return all
	}
	for _, d := range v.Deployments("a") {
		out += fmt.Sprint(d.Number, sizes(appsLibrary, d.Code), sizes(appDataLibrary, d.Data), "; ")
	}
	return out
}

func TestRecordedDeploymentsKeepTheirCodeAndData(t *testing.T) {
	h := newAppHistory(t)
	check := func(when, want string) {
		if t.Helper(); h.kept() != want {
			t.Errorf("the deployments %s are %q, want %q", when, h.kept(), want)
		}
	}
	for i := range int64(6) {
		h.deploy(DeploymentStarted, put("a/main", i+1))
		for j := range int64(5) { // These are more versions than a history keeps.
			h.publish(appDataLibrary, put("a/db", 10*(i+1)+j))
		}
	}
	check("after six that started", "6 [6] []; 5 [5] [54]; 4 [4] [44]; 3 [3] [34]; 2 [2] [24]; ")
	for i := range int64(6) {
		h.deploy(DeploymentFailed, put("a/main", i+7))
		h.publish(appDataLibrary, put("a/db", 70+i))
	}
	check("after six that failed", "12 [12] []; 11 [11] [74]; 10 [10] [73]; 9 [9] [72]; 6 [6] [64]; ")
	h.must(&RecordDeployment{App: "a", Revision: h.f.View().Deployments("a")[0].Code.Revision, Keep: 9})
	h.deploy("", put("a/main", 9))
	check("while 9 is being restored", "13 [9] []; 12 [12] [75]; 11 [11] [74]; 9 [9] [72]; 6 [6] [64]; ")
	h.publish(appsLibrary, FileChange{Path: "a/main", Deleted: true}, put("b/main", 1))
	check("of a removed app", "")
	if all := h.f.View().Deployments("b"); all != nil {
		t.Errorf("a folder that was never deployed has the records %v, want none", all)
	}
}

func TestCodeOfARecordedDeploymentDoesNotExpire(t *testing.T) {
	h := newAppHistory(t)
	h.deploy(DeploymentStarted, put("a/main", 1), put("a/old", 2))
	h.deploy(DeploymentStarted, FileChange{Path: "a/old", Deleted: true})
	later := StampOf(h.now.Add(2 * DefaultKeepDeleted))
	if c := h.f.View().ExpiredFiles(later); c != nil {
		t.Errorf("ExpiredFiles = %v, want nothing while a deployment has the file", c)
	}
	for i := range int64(keptDeployments - 1) {
		h.deploy("", put("a/main", i+3))
	}
	if c := h.f.View().ExpiredFiles(later); c == nil {
		t.Error("ExpiredFiles = nil, want the file once its deployment is no longer kept")
	}
}
