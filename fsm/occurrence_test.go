package fsm

import (
	"testing"
	"time"
)

// TestOccurrenceComparesAndSets sends stale commands from two nodes and a deposed leader. Only the current claim may change an
// attempt.
func TestOccurrenceComparesAndSets(t *testing.T) {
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
	r.refused(CodeConflict, claim(1, 2)) // by another leader
	r.refused(CodeConflict, claim(2, 2))
	r.refused(CodeConflict, start(one, 2))
	r.refused(CodeConflict, start(one-1, 1))
	r.refused(CodeConflict, finish(one, 1)) // it has not started
	r.must(start(one, 1))
	r.refused(CodeConflict, start(one, 1)) // by the same node, in another process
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
		t.Errorf("%+v: want success at the second attempt", o)
	}
}

// TestLostBeforeTheStart checks that claims lost before they start do not count as attempts, up to a limit.
func TestLostBeforeTheStart(t *testing.T) {
	r := newReplica(t).init()
	r.put(task("t", "external"))
	r.must(&RequestRun{Task: "t"})
	id := r.f.View().Occurrences("t")[0].ID()
	for n := 1; ; n++ {
		fence := r.must(&ClaimOccurrence{OccurrenceID: id, Attempt: n, Node: nodeID(1), Engine: "builtin"}).Revision
		r.must(&LoseOccurrence{OccurrenceID: id, Fence: fence, Reason: "it never started"})
		if o := r.f.View().Occurrence(id); o.State != OccurrencePending {
			if o.State != OccurrenceLost || n != 1+maxUnstarted {
				t.Errorf("%s after %d claims", o.State, n)
			}
			return
		}
	}
}

// TestCancel checks that a canceled run ends immediately if it has not started, and otherwise when its node stops it. Neither is
// retried.
func TestCancel(t *testing.T) {
	r := newReplica(t).init()
	r.must(&PutTask{Task: Task{Name: "t", Document: "sales", Every: time.Second, Attempts: 3, Timeout: time.Minute, CatchUp: time.Minute, Overlap: OverlapAllow}})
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
			t.Errorf("%s, cancelled %q; want %s, %q", o.State, o.Cancel, want, why)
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

// TestOverlapAllow checks that up to MaxOverlap occurrences run at a time.
func TestOverlapAllow(t *testing.T) {
	r := newReplica(t).init()
	task := Task{Name: "t", Document: "sales", Every: time.Second, Attempts: 3, Timeout: time.Minute, CatchUp: time.Minute, Overlap: OverlapAllow}
	r.must(&PutTask{Task: task})
	start := r.now
	r.now = r.now.Add(time.Minute)
	claim := func(n int) *ClaimOccurrence {
		return &ClaimOccurrence{OccurrenceID: OccurrenceID{Task: "t", Due: StampOf(start.Add(time.Duration(n) * time.Second))}, Attempt: 1, Node: nodeID(1), Engine: "builtin"}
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
