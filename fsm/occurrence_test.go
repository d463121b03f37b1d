package fsm

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// The test sends stale commands from two nodes and from a deposed leader.
func TestOnlyTheCurrentClaimMayChangeARun(t *testing.T) {
	r := newReplica(t).init()
	r.must(&AdmitNode{TokenID: "join", Node: node(2)})
	r.must(&PutTask{Task: Task{Name: "t", Document: "sales", Every: time.Second, Attempts: 2, Timeout: time.Minute, CatchUp: time.Minute}})
	r.now = r.now.Add(10 * time.Second)
	due := OccurrenceID{Task: "t", Due: StampOf(r.now.Add(-time.Second))}
	claim := func(attempt, i int) *ClaimOccurrence {
		return &ClaimOccurrence{OccurrenceID: due, Attempt: attempt, Node: nodeID(i), Engine: "builtin"}
	}
	start := func(fence uint64, i int) *StartOccurrence {
		return &StartOccurrence{OccurrenceID: due, Fence: fence, Node: nodeID(i)}
	}
	renew := func(fence uint64, i int) *RenewOccurrence {
		return &RenewOccurrence{OccurrenceID: due, Fence: fence, Node: nodeID(i)}
	}
	finish := func(fence uint64, i int) *FinishOccurrence {
		return &FinishOccurrence{OccurrenceID: due, Fence: fence, Node: nodeID(i), Succeeded: true}
	}
	one := r.must(claim(1, 1)).Revision
	r.refused(CodeConflict, claim(1, 2)) // a second claim of the same attempt, by another leader
	r.refused(CodeConflict, claim(2, 2))
	r.refused(CodeConflict, start(one, 2))
	r.refused(CodeConflict, start(one-1, 1))
	r.refused(CodeConflict, finish(one, 1)) // the attempt has not started
	r.must(start(one, 1))
	r.refused(CodeConflict, start(one, 1)) // a second start, by another process on the same node
	r.refused(CodeConflict, &SkipOccurrence{OccurrenceID: due, State: OccurrenceMissed})
	lose := &LoseOccurrence{OccurrenceID: due, Fence: one, Reason: "silence"}
	r.now = r.now.Add(LeaseLost - time.Second)
	r.refused(CodeState, lose)
	r.must(renew(one, 1))
	r.now = r.now.Add(LeaseLost - time.Second)
	r.refused(CodeState, lose)
	r.now = r.now.Add(time.Second)
	r.must(lose)
	r.refused(CodeConflict, renew(one, 1))
	r.refused(CodeConflict, finish(one, 1))
	r.refused(CodeState, claim(2, 2)) // the retry delay has not elapsed
	r.now = r.now.Add(time.Minute)
	two := r.must(claim(2, 2)).Revision
	r.refused(CodeConflict, start(one, 1))
	r.must(start(two, 2))
	r.refused(CodeConflict, finish(one, 1))
	r.must(finish(two, 2))
	r.refused(CodeConflict, finish(two, 2))
	r.refused(CodeConflict, claim(1, 1))
	r.refused(CodeConflict, &SkipOccurrence{OccurrenceID: due, State: OccurrenceMissed})
	if o := r.f.View().Occurrence(due); o.State != OccurrenceSucceeded || o.Attempt != 2 || len(o.History) != 1 {
		t.Errorf("run = %+v, want success at the second attempt", o)
	}
}

// Claims that are lost before they start have their own limit, maxUnstarted.
func TestUnstartedClaimsDoNotCountAsAttempts(t *testing.T) {
	r := newReplica(t).init()
	r.put(task("t", "external"))
	r.must(&RequestRun{Task: "t"})
	id := r.f.View().Occurrences("t")[0].ID()
	for n := 1; ; n++ {
		fence := r.must(&ClaimOccurrence{OccurrenceID: id, Attempt: n, Node: nodeID(1), Engine: "builtin"}).Revision
		r.must(&LoseOccurrence{OccurrenceID: id, Fence: fence, Reason: "it never started"})
		if o := r.f.View().Occurrence(id); o.State != OccurrencePending {
			if o.State != OccurrenceLost || n != 1+maxUnstarted {
				t.Errorf("the run is %s after %d claims, want lost after %d", o.State, n, 1+maxUnstarted)
			}
			return
		}
	}
}

// TestCanceledRunEndsAndIsNotRetried checks that a canceled run ends immediately if it has not started, and otherwise when its node stops
// it. Neither is retried.
func TestCanceledRunEndsAndIsNotRetried(t *testing.T) {
	r := newReplica(t).init()
	r.must(&PutTask{Task: Task{
		Name: "t", Document: "sales", Every: time.Second, Attempts: 3, Timeout: time.Minute, CatchUp: time.Minute, Overlap: OverlapAllow,
	}})
	r.now = r.now.Add(10 * time.Second)
	at := func(ago int) OccurrenceID {
		return OccurrenceID{Task: "t", Due: StampOf(r.now.Add(-time.Duration(ago) * time.Second))}
	}
	claimed, started, lost, done := at(9), at(8), at(7), at(6)
	fences := map[OccurrenceID]uint64{}
	for _, id := range []OccurrenceID{claimed, started, lost, done} {
		fences[id] = r.must(&ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: nodeID(1), Engine: "builtin"}).Revision
		if id != claimed {
			r.must(&StartOccurrence{OccurrenceID: id, Fence: fences[id], Node: nodeID(1)})
		}
	}
	r.must(&FinishOccurrence{OccurrenceID: done, Fence: fences[done], Node: nodeID(1), Succeeded: true})
	is := func(id OccurrenceID, want OccurrenceState, why string) {
		t.Helper()
		if o := r.f.View().Occurrence(id); o.State != want || o.Cancel != why {
			t.Errorf("the run is %s with the cancel reason %q, want %s and %q", o.State, o.Cancel, want, why)
		}
	}
	r.refused(CodeConflict, &CancelOccurrence{OccurrenceID: done})
	r.refused(CodeNotFound, &CancelOccurrence{OccurrenceID: OccurrenceID{Task: "t", Due: 1}})
	r.refused(CodeConflict, &CancelOccurrence{OccurrenceID: started, GiveUp: true})
	for _, id := range []OccurrenceID{claimed, started, lost} {
		r.must(&CancelOccurrence{OccurrenceID: id, Reason: "enough"})
	}
	is(claimed, OccurrenceCancelled, "enough")
	is(started, OccurrenceStarted, "enough")
	r.refused(CodeConflict, &StartOccurrence{OccurrenceID: claimed, Fence: fences[claimed], Node: nodeID(1)})
	r.must(&FinishOccurrence{OccurrenceID: started, Fence: fences[started], Node: nodeID(1), Error: "interrupted"})
	is(started, OccurrenceCancelled, "enough")
	r.now = r.now.Add(LeaseLost)
	r.must(&LoseOccurrence{OccurrenceID: lost, Fence: fences[lost], Reason: "silence"})
	is(lost, OccurrenceCancelled, "enough")
}

// TestOverlappingRunsAreLimited checks that up to MaxOverlap occurrences run at a time.
func TestOverlappingRunsAreLimited(t *testing.T) {
	r := newReplica(t).init()
	task := Task{
		Name: "t", Document: "sales", Every: time.Second, Attempts: 3, Timeout: time.Minute, CatchUp: time.Minute, Overlap: OverlapAllow,
	}
	r.must(&PutTask{Task: task})
	start := r.now
	r.now = r.now.Add(time.Minute)
	claim := func(n int) *ClaimOccurrence {
		return &ClaimOccurrence{
			OccurrenceID: OccurrenceID{Task: "t", Due: StampOf(start.Add(time.Duration(n) * time.Second))},
			Attempt:      1, Node: nodeID(1), Engine: "builtin",
		}
	}
	for n := range MaxOverlap {
		r.must(claim(n + 1))
	}
	r.refused(CodeState, claim(MaxOverlap+1))
	task.Overlap = "perhaps"
	r.refused(CodeInvalid, &PutTask{Task: task})
	task.Overlap, task.Missed = OverlapSkip, "perhaps"
	r.refused(CodeInvalid, &PutTask{Task: task})
}

func TestRunIndexesAgreeWithAFullScan(t *testing.T) {
	f := New(Options{})
	txn := f.db.Txn(true)
	random := rand.New(rand.NewPCG(1, 2))
	states := []OccurrenceState{
		OccurrencePending, OccurrenceStarted, OccurrenceSucceeded, OccurrenceFailed,
		OccurrenceLost, OccurrenceMissed, OccurrenceSkipped, OccurrenceCancelled,
	}
	names := []string{"a", "ab", "b", "gone"}
	for _, name := range names[:3] {
		testkit.OK(t, txn.Insert(tableTasks, &Task{Name: name}))
	}
	for i := range 60 {
		o := &Occurrence{Task: names[random.IntN(4)], Due: Stamp(i + 1), State: states[random.IntN(len(states))]}
		if o.State.Terminal() {
			o.Ended = o.Due.Add(time.Duration(random.IntN(20)))
		}
		testkit.OK(t, txn.Insert(tableOccurrences, o))
	}
	txn.Commit()
	v := View{txn: f.db.Txn(false)}
	var failed []*Occurrence
	for _, name := range names {
		all := v.Occurrences(name)
		back := slices.Collect(v.LatestOccurrences(name))
		slices.Reverse(back)
		if !slices.Equal(all, back) || v.LastOccurrence(name) != all[len(all)-1] {
			t.Errorf("task %s has %d runs forward and %d backward, want the same runs", name, len(all), len(back))
		}
		runs := slices.DeleteFunc(all, func(o *Occurrence) bool {
			return !o.State.Terminal() || o.State == OccurrenceSkipped || o.State == OccurrenceCancelled
		})
		last := runs[len(runs)-1]
		if v.LastRun(name) != last {
			t.Errorf("LastRun(%s) = %+v, want %+v", name, v.LastRun(name), last)
		}
		if last.State != OccurrenceSucceeded && name != "gone" {
			failed = append(failed, last)
		}
	}
	isOf := func(f *Failures, o *Occurrence) bool { return f.Task == o.Task && f.Last.Due == o.Due }
	if got := v.AllFailures(); !slices.EqualFunc(got, failed, isOf) || len(got) == 0 {
		t.Errorf("AllFailures() returned %d runs, want the %d of the scan", len(got), len(failed))
	}
	n := 0
	for o := range v.EndedSince(Stamp(30).Time()) {
		if n++; o.Ended < 30 {
			t.Errorf("EndedSince(30) returned a run that ended at %d, want 30 or later", o.Ended)
		}
	}
	want := len(slices.DeleteFunc(all[*Occurrence](v.txn, tableOccurrences), func(o *Occurrence) bool { return o.Ended < 30 }))
	if n != want {
		t.Errorf("EndedSince(30) returned %d runs, want %d", n, want)
	}
}

// TestCachedTaskListEqualsTheTable checks that the cached task list equals the table, regardless of which views were read before and how
// much has changed.
func TestCachedTaskListEqualsTheTable(t *testing.T) {
	r, random := newReplica(t).init(), rand.New(rand.NewPCG(3, 4))
	var views []View
	check := func(v View) {
		t.Helper()
		got := v.Tasks()
		if want := all[*Task](v.txn, tableTasks); !slices.Equal(got, want) {
			t.Fatalf("revision %d: Tasks() returned %d tasks, want the table's %d", v.Revision(), len(got), len(want))
		}
		clear(got) // the caller may modify the slice
	}
	var saved bytes.Buffer
	for round, changes := range []int{1, 1, 3, 0, 40, maxTaskChanges - 1, 2, 2 * maxTaskChanges, 1, 7, 7} {
		for range changes {
			switch name := fmt.Sprint("t", random.IntN(30)); random.IntN(4) {
			case 0:
				r.do(&RemoveTask{Name: name})
			case 1:
				r.do(&PauseTask{Name: name, Paused: random.IntN(2) == 0})
			default:
				changed := task(name)
				changed.Document, changed.Every = fmt.Sprint("d", random.Int()), time.Hour
				r.put(changed)
			}
		}
		switch round {
		case 4:
			s, err := r.f.Snapshot()
			if err == nil {
				_, err = s.WriteTo(&saved)
			}
			testkit.OK(t, err)
		case 9:
			testkit.OK(t, r.f.Restore(&saved))
		}
		views = append(views, r.f.View())
		check(views[round])
		check(views[random.IntN(len(views))])
	}
}

// replicaAtLevel returns a cluster of one node at a feature level.
func replicaAtLevel(t *testing.T, level uint32) *replica {
	r, n := newReplica(t), node(1)
	n.FeatureLevel = level
	r.must(&InitCluster{
		UUID: "u", Name: "c", Root: []byte("ca"), Node: n,
		JoinToken: JoinToken{ID: "join", Uses: 1, Hash: make([]byte, 32)},
		Token:     Token{ID: "admin", Name: "admin", Role: RoleAdmin, Hash: make([]byte, 32)},
		DataKey:   DataKey{ID: 1, Wraps: []Wrap{{Node: n.ID, Sealed: []byte("w")}}},
	})
	return r
}

func TestChangedScheduleAppliesFromNow(t *testing.T) {
	changes := []struct {
		name   string
		change func(*Task)
		from   uint32 // the level from which the change restarts the schedule; 0 for never
	}{
		{"quiet time removed", func(k *Task) { k.NotWhile = nil }, 10},
		{"quiet time shortened", func(k *Task) { k.NotWhile = []Window{{Cron: "0 0 * * *", For: time.Hour}} }, 10},
		{"quiet time moved", func(k *Task) { k.NotWhile = []Window{{Cron: "0 12 * * *", For: 6 * time.Hour}} }, 10},
		{"times", func(k *Task) { k.Cron = "30 * * * *" }, 1},
		{"zone", func(k *Task) { k.Zone = "Asia/Tokyo" }, 1},
		{"attempts", func(k *Task) { k.Attempts = 2 }, 0},
	}
	for _, level := range []uint32{9, 10} {
		for _, tt := range changes {
			r, k := replicaAtLevel(t, level), task("t")
			k.Cron, k.NotWhile = "0 * * * *", []Window{{Cron: "0 0 * * *", For: 6 * time.Hour}}
			r.put(k)
			want := r.f.View().Task("t").Cursor
			r.now = r.now.Add(3 * time.Hour)
			tt.change(&k)
			r.put(k)
			if tt.from != 0 && level >= tt.from {
				want = StampOf(r.f.View().At())
			}
			if got := r.f.View().Task("t").Cursor; got != want {
				t.Errorf("level %d, %s: due times count from %s, want %s", level, tt.name, got.Time(), want.Time())
			}
		}
	}
}

func TestAllOfTriggerForgetsATasksSuccessOnceThatTaskFails(t *testing.T) {
	for _, level := range []uint32{9, 10} {
		for _, missed := range []bool{false, true} {
			r := replicaAtLevel(t, level)
			r.put(task("x", "external"))
			r.put(task("y", "external"))
			r.put(task("sum", "all-of x y within 1h"))
			r.put(task("any", "after x any"))
			run := func(name string, ok bool) {
				r.must(&RequestRun{Task: name})
				r.work(name, ok)
			}
			run("x", true)
			if missed {
				r.must(&RequestRun{Task: "x"})
				r.must(&SkipOccurrence{OccurrenceID: r.f.View().OpenOf("x")[0].ID(), State: OccurrenceMissed})
				r.want("any", "pending after")
			} else {
				run("x", false)
			}
			run("y", true)
			if level == 10 {
				r.want("sum")
				run("x", true)
			}
			r.want("sum", "pending all-of")
		}
	}
}
