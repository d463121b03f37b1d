package fsm

import (
	"testing"
	"time"
)

// tasksAndServedData records what level 13 changes for tasks and deployments.
func (r *recorder) tasksAndServedData(raised bool) {
	l := r.f.View().Library(appsLibrary).ID()
	n := r.f.View().Carriers(l)[0].Node
	for i := range 2 {
		p := Publication{ID: PublicationID{158, byte(r.f.View().Revision())}, Files: 1, Disks: r.disks(l)}
		r.ok(&StageFiles{Node: n, Publication: p.ID, Library: l, Changes: []FileChange{put("sales/app.R", int64(i+7))}},
			&PublishFiles{appsLibrary, p})
		r.ok(&RecordDeployment{string(n), "sales", r.f.View().Revision(), DeploymentFailed, 0})
	}
	writer := &PutWritingTask{Task: hourlyTask(), Writes: []string{"saved/sales/x.csv"}}
	if !raised {
		r.ok(&PutOneWriterLibrary{Library: PutLibrary{Name: "saved", Mode: ModeFolder, Copies: 1, Least: 1}, Patterns: []string{"*"}}, writer)
		return
	}
	r.no(writer)
	r.ok(&RequestRun{Task: "long"})
	id := r.f.View().OpenOf("long")[0].ID()
	fence := r.ok(&ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: n, Engine: "a"}).Revision
	r.no(&ExtendLease{id, fence, n, time.Hour})
	r.ok(&StartOccurrence{id, fence, n}, &ExtendLease{id, fence, n, time.Hour})
	r.now = r.now.Add(time.Minute)
	r.no(&ExtendLease{id, fence, n, -1}, &ExtendLease{id, fence, n, maxExtension + 1}, &LoseOccurrence{OccurrenceID: id, Fence: fence})
}

func hourlyTask() Task {
	return Task{Name: "long", Document: "d", Every: time.Hour, Attempts: 2, Timeout: time.Hour, CatchUp: time.Hour}
}

func TestExtendedLeaseEndsEarlyOnlyByARenewalOrARemoval(t *testing.T) {
	for event, lasts := range map[string]time.Duration{"none": time.Hour, "clock": time.Hour, "renewal": 0, "removal": LeaseGrace} {
		h, n := newHistory(t, levelLongLeases), node(2)
		n.FeatureLevel = levelLongLeases
		h.must(&AdmitNode{TokenID: "join", Node: n})
		h.must(&PutTask{Task: hourlyTask()})
		h.must(&RequestRun{Task: "long"})
		id := h.f.View().OpenOf("long")[0].ID()
		fence := h.must(&ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: n.ID, Engine: "a"}).Revision
		h.must(&StartOccurrence{id, fence, n.ID})
		h.must(&ExtendLease{id, fence, n.ID, time.Hour})
		switch event {
		case "clock":
			h.must(&SetClock{StampOf(h.now.Add(24 * time.Hour))})
		case "renewal":
			h.must(&RenewOccurrence{id, fence, n.ID})
		case "removal":
			h.must(&RemoveNode{ID: n.ID})
		}
		h.now = h.f.View().Occurrence(id).Renewed.Add(lasts + LeaseLost - 2*time.Second).Time()
		if h.do(&LoseOccurrence{OccurrenceID: id, Fence: fence}).Code == "" {
			t.Fatalf("after the event %q, the attempt was lost before an extension of %s had ended", event, lasts)
		}
		h.now = h.now.Add(2 * time.Second)
		h.must(&LoseOccurrence{OccurrenceID: id, Fence: fence})
	}
}

func TestDeploymentThatServesInPlaceOfAFailedOneGetsItsData(t *testing.T) {
	for restoring, want := range map[int]string{0: "3 [3] []; 2 [2] [10]; 1 [1] [20]; ", 1: "3 [3] []; 2 [2] [20]; 1 [1] [10]; "} {
		h := newAppHistoryAt(t, levelServedData)
		h.deploy(DeploymentStarted, put("a/main", 1))
		h.publish(appDataLibrary, put("a/db", 10))
		h.deploy(DeploymentFailed, put("a/main", 2))
		h.publish(appDataLibrary, put("a/db", 20))
		h.must(&RecordDeployment{App: "a", Revision: h.f.View().Deployments("a")[0].Code.Revision, Keep: restoring})
		if h.deploy(DeploymentStarted, put("a/main", 3)); h.kept() != want {
			t.Errorf("with Keep %d, the deployments are %q, want %q", restoring, h.kept(), want)
		}
	}
}
