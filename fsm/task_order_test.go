package fsm

import (
	"testing"
	"time"
)

// order disturbs and edits an all-of trigger. Its tasks have the given prefix.
func (r *recorder) order(prefix string, isOrdered bool) {
	a, b, sum := prefix+"-early", prefix+"-late", prefix+"-total"
	r.ok(&PutTask{Task: task(a, "external", "every 1000h")}, &PutTask{Task: task(b, "external", "every 1000h")},
		&PutTask{Task: task(sum, "all-of "+a+" "+b+" within 1h")}, &PutTask{Task: task(prefix+"-mail", "after "+b)})

	trigger := func() Trigger { return r.f.View().Task(sum).Triggers[0] }
	run := func(name string, byHand, succeeds, completes bool) {
		r.t.Helper()
		r.ok(&RequestRun{Task: name, External: !byHand})
		r.finish(name, succeeds)

		g := trigger()
		if g.Round.Waits() != completes {
			r.t.Fatalf("after a run of task %s, the trigger is %+v, want a complete round: %t", name, g, completes)
		}
		if completes {
			r.ok(&EndRound{Task: sum, Trigger: g.String(), Complete: g.Round.Complete})
		}
	}

	run(a, false, true, false)
	run(b, false, true, true)
	run(b, true, true, false)
	run(a, false, true, !isOrdered)
	run(b, false, true, isOrdered)
	run(a, false, false, false)

	r.ok(&PauseTask{Name: b, Paused: true}, &PauseTask{Name: b})
	r.ok(&SetSetting{Key: "scheduler.pause", Value: "x"}, &UnsetSetting{Key: "scheduler.pause"})

	run(b, false, true, false)
	r.ok(&PutTask{Task: task(sum, "all-of "+b+" "+a+" within 2h")})
	run(a, true, true, isOrdered)
}

// formerDefaults stores tasks with three attempts, and returns a function that checks them after the level has risen.
func (r *recorder) formerDefaults() (check func()) {
	want := map[string]int{"program-3": 1, "program-4": 4, "post-3": 3, "reload-3": 3}
	var stored uint64
	for _, k := range []Task{
		{Name: "program-3", Action: ActionExec, Program: "p", Attempts: 3},
		{Name: "program-4", Action: ActionExec, Program: "p", Attempts: 4},
		{Name: "post-3", Action: ActionHTTP, Call: Call{Method: "POST", URL: "http://site/"}, Attempts: 3},
		{Name: "reload-3", Document: "d", Attempts: 3},
	} {
		k.Every, k.Timeout, k.CatchUp = time.Hour, time.Hour, time.Hour
		stored = r.ok(&PutTask{Task: k}).Revision
	}

	return func() {
		for name, attempts := range want {
			got := r.f.View().Task(name)
			if isChanged := got.Modified > stored; got.Attempts != attempts || isChanged != (attempts == 1) {
				r.t.Errorf("task %s has %d attempts, and was modified: %t; want %d", name, got.Attempts, isChanged, attempts)
			}
		}
	}
}

func TestProgramsThatDeclareNothingWaitForEachOtherFromLevel17(t *testing.T) {
	r := newRecorder(t, "testdata/level-16")
	r.next = 1 << 58
	r.restore("end.snapshot.gz")
	r.now = r.f.View().At()

	interruptions := []*Interruption{{Task: "first", Alone: true}}
	for _, waits := range []bool{false, true} {
		if waits {
			r.toLevel(LevelRunOnce)
		}
		if got := r.f.View().AwaitedBy(&Task{Name: "second"}, interruptions) != nil; got != waits {
			t.Errorf("at level %d, the other program waits: %t, want %t", r.f.View().FeatureLevel(), got, waits)
		}
	}
}

func TestProgramWithARetryDelayKeepsItsThreeAttemptsAtLevel17(t *testing.T) {
	r := newRecorder(t, "testdata/level-16")
	r.next = 1 << 58
	r.restore("end.snapshot.gz")
	r.now = r.f.View().At()

	task := Task{Name: "fetch", Action: ActionExec, Program: "p", Attempts: 3, RetryDelay: time.Minute}
	task.Every, task.Timeout, task.CatchUp = time.Hour, time.Hour, time.Hour
	r.ok(&PutTask{Task: task})
	r.toLevel(LevelRunOnce)

	if got := r.f.View().Task(task.Name).Attempts; got != 3 {
		t.Errorf("the task has %d attempts, want 3", got)
	}
}
