package scheduler

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// epoch is when the tasks of these tests were made; other times are seconds after it.
var epoch = time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)

func at(seconds int) fsm.Stamp {
	return fsm.StampOf(epoch.Add(time.Duration(seconds) * time.Second))
}

// roundBuilder builds the input of a planning round.
type roundBuilder struct {
	in input
}

// roundAt returns a cluster with the healthy, active nodes a and b, at the given number of seconds after epoch.
func roundAt(seconds int) *roundBuilder {
	s := &roundBuilder{in: input{
		Now: at(seconds).Time(), slotLimits: slotLimits{Parallel: 2}, Queue: time.Hour, Budget: maxRound,
		Times:    func(t *fsm.Task) times { return newScheduleCache().get(t) },
		Recorded: func(fsm.OccurrenceID) bool { return false },
		Ended:    func(string) time.Time { return time.Time{} },
	}}
	return s.node("a", peer.StatusAlive).node("b", peer.StatusAlive)
}

func (s *roundBuilder) node(id peer.ID, status peer.Status) *roundBuilder {
	s.in.Nodes = append(s.in.Nodes, &fsm.Node{ID: id, Name: string(id), Class: peer.ClassServer, State: peer.StateActive})
	s.in.Peers = append(s.in.Peers, peer.Peer{ID: id, Status: status, Load: peer.Load{
		Engines: []peer.EngineLoad{{Name: "builtin", Health: peer.Healthy}},
	}})
	return s
}

// task adds a task that is due every 10 s and has a catch-up time of 60 s. Its due times up to cursor are already recorded.
func (s *roundBuilder) task(name string, cursor int, change ...func(*fsm.Task)) *roundBuilder {
	t := &fsm.Task{Name: name, Every: 10 * time.Second, Start: at(0), Cursor: at(cursor), Attempts: 3, CatchUp: time.Minute, Timeout: time.Minute}
	for _, f := range change {
		f(t)
	}
	s.in.Tasks = append(s.in.Tasks, t)
	return s
}

// open adds an occurrence that is not terminal, claimed and renewed when due.
func (s *roundBuilder) open(task string, due int, state fsm.OccurrenceState, change ...func(*fsm.Occurrence)) *roundBuilder {
	o := &fsm.Occurrence{Task: task, Due: at(due), State: state, Attempt: 1, Fence: 40, Node: "a", Claimed: at(due), Renewed: at(due)}
	for _, f := range change {
		f(o)
	}
	s.in.Open = append(s.in.Open, o)
	return s
}

func (s *roundBuilder) with(f func(*input)) *roundBuilder {
	f(&s.in)
	return s
}

func TestOverlapIsRecordedInAField(t *testing.T) {
	s := roundAt(20).task("t", 10).open("t", 10, fsm.OccurrenceStarted)
	if c := plan(s.in).Batches[0].Commands[0].(*fsm.SkipOccurrence); !c.Overlapped {
		t.Errorf("the command is %+v, want Overlapped", c)
	}
}

// render formats a decision as lines of text.
func render(d decision) []string {
	var out []string
	sec := func(s fsm.Stamp) int64 { return int64(s.Time().Sub(epoch) / time.Second) }
	for _, b := range d.Batches {
		for _, c := range b.Commands {
			switch c := c.(type) {
			case *fsm.ClaimOccurrence:
				out = append(out, fmt.Sprintf("claim %s@%d attempt %d on %s/%s", c.Task, sec(c.Due), c.Attempt, c.Node, c.Engine))
			case *fsm.SkipOccurrence:
				out = append(out, fmt.Sprintf("%s %s@%d: %s", c.State, c.Task, sec(c.Due), c.Reason))
			case *fsm.CancelOccurrence:
				out = append(out, fmt.Sprintf("cancel %s@%d: %s", c.Task, sec(c.Due), c.Reason))
			case *fsm.SpreadOccurrence:
				line := fmt.Sprintf("spread %s@%d:", c.Task, sec(c.Due))
				for _, place := range c.Places {
					line += fmt.Sprintf(" %s/%s", place.Node, place.Engine)
				}
				out = append(out, line)
			case *fsm.LoseOccurrence:
				out = append(out, fmt.Sprintf("lose %s@%d fence %d: %s", c.Task, sec(c.Due), c.Fence, c.Reason))
			}
		}
	}
	for _, b := range d.Broken {
		out = append(out, fmt.Sprintf("broken %s", b.Task.Name))
	}
	if d.Resume != "" {
		out = append(out, "resume at "+d.Resume)
	}
	if !d.Next.IsZero() {
		out = append(out, fmt.Sprintf("wake at %s", d.Next.Sub(epoch)))
	}
	return out
}

type planCase struct {
	name  string
	round *roundBuilder
	want  []string
}

func runPlans(t *testing.T, cases []planCase) {
	t.Helper()
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			if d := cmp.Diff(tc.want, render(plan(tc.round.in))); d != "" {
				t.Errorf("decision (-want +got):\n%s", d)
			}
		})
	}
}

func drained(i int) func(*input) { return func(in *input) { in.Nodes[i].State = peer.StateDraining } }
func nobody(in *input)           { drained(0)(in); drained(1)(in) }

const drainedWhy = "no node can run the task (a: is draining)"

func TestPlanClaimsDueRunsOnEligibleNodes(t *testing.T) {
	runPlans(t, []planCase{
		{"not due", roundAt(9).task("t", 0), []string{"wake at 10s"}},
		{"due", roundAt(10).task("t", 0), []string{"claim t@10 attempt 1 on a/builtin"}},
		{"paused", roundAt(10).task("t", 0, func(t *fsm.Task) { t.Paused = true }), nil},
		{"all paused", roundAt(25).task("t", 0).with(func(in *input) { in.Paused = "month end" }), []string{
			"skipped t@10: all tasks are paused: month end", "skipped t@20: all tasks are paused: month end", "wake at 30s",
		}},
		{"done", roundAt(10).task("t", 10), []string{"wake at 20s"}},
		{"future start", roundAt(10).task("t", 0, func(t *fsm.Task) { t.Start = at(15) }), []string{"wake at 15s"}},
		{"no tasks", roundAt(10), nil},
		{"several tasks share the nodes", roundAt(10).task("t", 0).task("u", 0).task("v", 0), []string{
			"claim t@10 attempt 1 on a/builtin", "claim u@10 attempt 1 on b/builtin", "claim v@10 attempt 1 on a/builtin",
		}},
		{"command in flight", roundAt(10).task("t", 0).with(func(in *input) { in.Busy = map[string]bool{"t": true} }), nil},
		{"claims in flight occupy slots", roundAt(10).task("t", 0).
			with(func(in *input) { in.Claiming = map[fsm.Place]int{{Node: "a"}: 1} }), []string{
			"claim t@10 attempt 1 on b/builtin",
		}},
		{"not on an application's engine", roundAt(10).task("t", 0, func(t *fsm.Task) { t.Action = fsm.ActionReload }).
			with(func(in *input) {
				in.Applications = []*fsm.Application{{Name: "bi", Engines: []string{"bi-*"}}}
				in.Peers[0].Load.Engines[0].Name = "bi-1"
			}), []string{"claim t@10 attempt 1 on b/builtin"}},
		{"not on a drained engine", roundAt(10).task("t", 0).with(func(in *input) {
			in.Wishes = fsm.EngineWishes{{ID: peer.MakeEngineID("a", "builtin"), State: peer.StateDraining}}
		}), []string{"claim t@10 attempt 1 on b/builtin"}},
		{"broken", roundAt(10).task("t", 0, func(t *fsm.Task) { t.Every, t.Cron = 0, "x" }).task("u", 0), []string{
			"claim u@10 attempt 1 on a/builtin", "broken t",
		}},
		{"never again", roundAt(10).task("t", 0, func(t *fsm.Task) { t.Every, t.Cron = 0, "0 0 30 2 *" }), nil},
		{"recorded by hand", roundAt(12).task("t", 0).with(func(in *input) {
			in.Recorded = func(id fsm.OccurrenceID) bool { return id.Due == at(10) }
		}), []string{"wake at 20s"}},
	})
}

func TestPlanRecordsMissedRunsWithReason(t *testing.T) {
	latest := "run-latest: the next run (2026-03-01T00:00:%d0Z) was already due before this run could start"
	runPlans(t, []planCase{
		{"run the latest", roundAt(35).task("t", 0), []string{
			"missed t@10: " + fmt.Sprintf(latest, 2), "missed t@20: " + fmt.Sprintf(latest, 3), "claim t@30 attempt 1 on a/builtin",
		}},
		{"too late", roundAt(85).task("t", 0, func(t *fsm.Task) { t.Every = 80 * time.Second; t.CatchUp = 5 * time.Second }), []string{
			"missed t@80: late: the run could not start until 5s after it was due, and the task's catch-up limit is 5s", "wake at 2m40s",
		}},
		{"in time", roundAt(84).task("t", 0, func(t *fsm.Task) { t.Every = 80 * time.Second; t.CatchUp = 5 * time.Second }), []string{
			"claim t@80 attempt 1 on a/builtin",
		}},
		{"no node, wait", roundAt(15).task("t", 0).with(nobody), []string{"wake at 20s"}},
		{"no node, last chance first", roundAt(85).
			task("t", 0, func(t *fsm.Task) { t.Every = 80 * time.Second; t.CatchUp = 6 * time.Second }).with(nobody), []string{
			"wake at 1m26s",
		}},
		{"no node, the next one is due", roundAt(20).task("t", 0).with(nobody), []string{
			"missed t@10: run-latest: waited until 2026-03-01T00:00:20Z was due: " + drainedWhy, "wake at 30s",
		}},
		{"no node for too long", roundAt(86).
			task("t", 0, func(t *fsm.Task) { t.Every = 80 * time.Second; t.CatchUp = 6 * time.Second }).with(nobody), []string{
			"missed t@80: waited 6s: " + drainedWhy, "wake at 2m40s",
		}},
		{"all nodes busy", roundAt(15).task("t", 0).task("u", 10).task("v", 10).
			open("u", 10, fsm.OccurrenceStarted).open("v", 10, fsm.OccurrenceStarted, func(o *fsm.Occurrence) { o.Node = "b" }).
			with(func(in *input) { in.Parallel = 1 }), []string{"wake at 20s"}},
		{"busy is a reason", roundAt(75).task("t", 0, func(t *fsm.Task) { t.Every = 70 * time.Second; t.CatchUp = 5 * time.Second }).
			open("u", 70, fsm.OccurrenceStarted).open("v", 70, fsm.OccurrenceStarted, func(o *fsm.Occurrence) { o.Node = "b" }).
			with(func(in *input) { in.Parallel = 1 }), []string{
			"missed t@70: waited 5s: all eligible nodes are busy; see scheduler.parallel", "wake at 1m55s",
		}},
		{"what is missing is a reason, also while all nodes are busy", roundAt(75).
			task("t", 0, func(t *fsm.Task) { t.Every, t.CatchUp, t.Engine = 70*time.Second, 5*time.Second, "none" }).
			open("u", 70, fsm.OccurrenceStarted).open("v", 70, fsm.OccurrenceStarted, func(o *fsm.Occurrence) { o.Node = "b" }).
			with(func(in *input) { in.Parallel = 1 }), []string{
			`missed t@70: waited 5s: no node can run the task (a: has no engine "none")`, "wake at 1m55s",
		}},
	})
}

func TestPlanHandlesRetriesOverlapsAndExpiredLeases(t *testing.T) {
	onB := func(o *fsm.Occurrence) { o.Node = "b" }
	retry := func(at0 int) func(*fsm.Occurrence) {
		return func(o *fsm.Occurrence) {
			o.Retry, o.History = at(at0), []fsm.Attempt{{Number: 1, Node: "a"}}
		}
	}
	manual := func(o *fsm.Occurrence) { o.Manual, o.Attempt, o.Node = true, 0, "" }
	ran := func(o *fsm.Occurrence) { o.Manual = true }
	runPlans(t, []planCase{
		{"running", roundAt(19).task("t", 10).open("t", 10, fsm.OccurrenceStarted), []string{"wake at 20s"}},
		{"overlap", roundAt(35).task("t", 10).open("t", 10, fsm.OccurrenceStarted), []string{
			"skipped t@20: overlap: the occurrence due 2026-03-01T00:00:10Z was still started",
			"skipped t@30: overlap: the occurrence due 2026-03-01T00:00:10Z was still started", "wake at 40s",
		}},
		{"overlap with a retry", roundAt(20).task("t", 10).open("t", 10, fsm.OccurrencePending, retry(25)), []string{
			"skipped t@20: overlap: the occurrence due 2026-03-01T00:00:10Z was still pending", "wake at 25s",
		}},
		{"retry elsewhere", roundAt(15).task("t", 10).open("t", 10, fsm.OccurrencePending, retry(12)),
			[]string{"claim t@10 attempt 2 on b/builtin"}},
		{"retry on the same node if need be", roundAt(15).task("t", 10).open("t", 10, fsm.OccurrencePending, retry(12)).
			with(drained(1)), []string{
			"claim t@10 attempt 2 on a/builtin",
		}},
		{"retry of a paused task", roundAt(15).task("t", 10, func(t *fsm.Task) { t.Paused = true }).
			open("t", 10, fsm.OccurrencePending, retry(12)), nil},
		{"retry finds no node in time", roundAt(85).task("t", 80).open("t", 10, fsm.OccurrencePending, retry(25)).with(nobody), []string{
			"missed t@10: attempt 2: waited 1m0s: " + drainedWhy, "wake at 1m30s",
		}},
		{"by hand", roundAt(15).task("t", 10).open("t", 12, fsm.OccurrencePending, manual), []string{"claim t@12 attempt 1 on a/builtin"}},
		{"by hand waits behind a run", roundAt(115).task("t", 110).open("t", 12, fsm.OccurrencePending, manual).
			open("t", 110, fsm.OccurrenceStarted), []string{"wake at 2m0s"}},
		{"by hand after a long wait", roundAt(115).task("t", 110).open("t", 12, fsm.OccurrencePending, manual),
			[]string{"claim t@12 attempt 1 on a/builtin"}},
		{"by hand and no node", roundAt(115).task("t", 110).open("t", 12, fsm.OccurrencePending, manual).with(nobody), []string{
			"missed t@12: attempt 1: waited 1m0s: " + drainedWhy, "wake at 2m0s",
		}},
		{"overlap with a run by hand", roundAt(20).task("t", 10).open("t", 12, fsm.OccurrenceStarted, ran), []string{"wake at 30s"}},
		{"overlap with a run by hand for too long", roundAt(80).task("t", 10, func(t *fsm.Task) { t.CatchUp = 5 * time.Second }).
			open("t", 75, fsm.OccurrenceStarted, ran), []string{
			"missed t@20: waited 5s: the run requested at 2026-03-01T00:01:15Z is still started",
			"missed t@30: waited 5s: the run requested at 2026-03-01T00:01:15Z is still started",
			"missed t@40: waited 5s: the run requested at 2026-03-01T00:01:15Z is still started",
			"missed t@50: waited 5s: the run requested at 2026-03-01T00:01:15Z is still started",
			"missed t@60: waited 5s: the run requested at 2026-03-01T00:01:15Z is still started",
			"missed t@70: waited 5s: the run requested at 2026-03-01T00:01:15Z is still started", "wake at 1m25s",
		}},
		{"lease holds", roundAt(54).open("t", 10, fsm.OccurrenceStarted), []string{"wake at 55s"}},
		{"lease is over", roundAt(55).task("t", 50).open("t", 10, fsm.OccurrenceStarted),
			[]string{"lose t@10 fence 40: node a did not renew its lease for 45s"}},
		{"lease of a removed task", roundAt(55).open("t", 10, fsm.OccurrenceStarted),
			[]string{"lose t@10 fence 40: node a did not renew its lease for 45s"}},
		{"claim holds", roundAt(24).open("t", 10, fsm.OccurrenceClaimed), []string{"wake at 25s"}},
		{"claim is over", roundAt(25).open("t", 10, fsm.OccurrenceClaimed),
			[]string{"lose t@10 fence 40: node a did not start the run within 15s"}},
		{"claim on a failed node", roundAt(11).with(func(in *input) { in.Peers[0].Status = peer.StatusFailed }).
			open("t", 10, fsm.OccurrenceClaimed), []string{
			"lose t@10 fence 40: node a failed before the run started",
		}},
		{"claim on a removed node", roundAt(11).open("t", 10, fsm.OccurrenceClaimed, func(o *fsm.Occurrence) { o.Node = "z" }), []string{
			"lose t@10 fence 40: node z was removed before the run started",
		}},
		{"claim on a node that gossip does not know yet", roundAt(11).with(func(in *input) { in.Peers = nil }).
			open("t", 10, fsm.OccurrenceClaimed), []string{"wake at 25s"}},
		{"attempt on a failed node", roundAt(11).with(func(in *input) { in.Peers[0].Status = peer.StatusFailed }).
			open("t", 10, fsm.OccurrenceStarted, onB), []string{"wake at 55s"}},
	})
}

// A backlog of missed runs does not keep other tasks from being planned.
func TestPlanLimitsCommandsPerRoundAndTask(t *testing.T) {
	s := roundAt(minGap)
	for i := range 8 {
		s.task(fmt.Sprintf("t%d", i), 0, func(t *fsm.Task) { t.Every = time.Second })
	}
	served := map[string]int{}
	for range 8 {
		d := plan(s.in)
		n := 0
		for _, b := range d.Batches {
			n += len(b.Commands)
			served[b.Task] += len(b.Commands)
			if len(b.Commands) > maxTaskRound {
				t.Errorf("%d commands for one task, want at most maxTaskRound", len(b.Commands))
			}
		}
		if n != maxRound {
			t.Errorf("%d commands in a round, want %d", n, maxRound)
		}
		s.in.Resume = d.Resume
	}
	for name, n := range served {
		if n != maxRound {
			t.Errorf("task %s got %d commands in eight rounds, want %d", name, n, maxRound)
		}
	}
	s.in.Budget = 0
	if d := plan(s.in); len(d.Batches) != 0 || d.Resume == "" {
		t.Errorf("plan without a budget returned %d batches, want none, and a task to resume at", len(d.Batches))
	}
}

func TestPlanIsDeterministicAndDoesNotModifyItsInput(t *testing.T) {
	s := roundAt(35).task("t", 0).task("u", 0).open("u", 10, fsm.OccurrencePending)
	before := fmt.Sprintf("%+v %+v", *s.in.Tasks[0], *s.in.Open[0])
	first := strings.Join(render(plan(s.in)), "\n")
	if d := cmp.Diff(first, strings.Join(render(plan(s.in)), "\n")); d != "" {
		t.Errorf("two plans of one input (-first +second):\n%s", d)
	}
	if after := fmt.Sprintf("%+v %+v", *s.in.Tasks[0], *s.in.Open[0]); before != after {
		t.Errorf("the input is %s after plan, want %s", after, before)
	}
}

// BenchmarkPlan measures one round with the maximum number of tasks in three cases: none is due, all are due and every node is
// busy, and all are due with a few free slots.
func BenchmarkPlan(b *testing.B) {
	for _, c := range []struct {
		name      string
		now, busy int
	}{{"idle", 5, 0}, {"busy", 12, 2}, {"room", 12, 0}} {
		b.Run(c.name, func(b *testing.B) {
			s := roundAt(c.now)
			for i := range fsm.MaxTasks {
				s.task(fmt.Sprintf("t%05d", i), 0)
			}
			s.in.Times = newScheduleCache().get
			s.in.Claiming = map[fsm.Place]int{{Node: "a"}: c.busy, {Node: "b"}: c.busy}
			b.ReportAllocs()
			for b.Loop() {
				d := plan(s.in)
				s.in.Waited = d.Waited
				if len(d.Batches) != 2*(2-c.busy) && c.now > 10 || d.Next.IsZero() {
					b.Fatalf("plan returned %d batches and a next round at %s, want one batch per free slot and a next round",
						len(d.Batches), d.Next.Sub(epoch).Round(time.Second))
				}
			}
		})
	}
}

// WaitReason explains the delay of both a requested run and an overdue scheduled run.
func TestWaitReasonExplainsWhyRunHasNotStarted(t *testing.T) {
	put := func(change func(*fsm.Task)) *fsm.PutTask {
		k := fsm.Task{Name: "t", Document: "d", Every: time.Minute, Attempts: 1, Timeout: time.Minute, CatchUp: time.Hour}
		change(&k)
		return &fsm.PutTask{Task: k}
	}
	tests := []struct {
		name    string
		task    *fsm.PutTask
		busy    bool // one run is under way
		engine  string
		run     string // substring of the expected reason; empty if the run does not wait
		overdue string
	}{
		{"nothing", put(func(*fsm.Task) {}), false, "builtin", "", ""},
		{"no engine", put(func(*fsm.Task) {}), false, "", "has no engine",
			"due since 2000-01-01T00:01:00Z: no node can run the task (n0: has no engine)"},
		{"no program", put(func(k *fsm.Task) { k.Document, k.Action, k.Program = "", fsm.ActionExec, "p" }), false, "builtin",
			`n0: offers no program "p"`, `offers no program "p"`},
		{"the one before", put(func(*fsm.Task) {}), true, "builtin", "the run due 2000-01-01T00:00:00Z is still claimed", "is still claimed"},
		{"a window", put(func(k *fsm.Task) { k.NotWhile = []fsm.Window{{Cron: "0 0 * * *", For: time.Hour}} }), false, "builtin", "", ""},
		{"paused", put(func(k *fsm.Task) { k.Paused = true }), false, "", "has no engine", ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newState(t, 1, fsm.FeatureLevel)
				c.must(tt.task)
				if tt.task.Task.Paused {
					c.must(&fsm.PauseTask{Name: "t", Paused: true})
				}
				if tt.busy {
					c.must(&fsm.RequestRun{Task: "t"})
					id := c.truth.View().LastOccurrence("t").ID()
					c.must(&fsm.ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: nodeName(0), Engine: "builtin"})
				}
				time.Sleep(time.Minute + time.Second)
				c.must(&fsm.RequestRun{Task: "t"})
				v := c.truth.View()
				load := peer.Load{}
				if tt.engine != "" {
					load.Engines = []peer.EngineLoad{{Name: tt.engine, Health: peer.Healthy}}
				}
				peers := []peer.Peer{{ID: nodeName(0), Status: peer.StatusAlive, Load: load}}
				check := func(o *fsm.Occurrence, want string) {
					t.Helper()
					got := WaitReason(v, peers, nil, time.Now(), v.Task("t"), o)
					if (got == "") != (want == "") || !strings.Contains(got, want) {
						t.Errorf("WaitReason = %q, want %q", got, want)
					}
				}
				check(v.LastOccurrence("t"), tt.run)
				check(nil, tt.overdue)
			})
		})
	}
}

func TestPlanHandlesBlockedPartsOfSpreadRuns(t *testing.T) {
	spread := func(t *fsm.Task) { t.Spread = fsm.SpreadAtOnce }
	part := func(of int, node peer.ID, engine string) func(*fsm.Occurrence) {
		return func(o *fsm.Occurrence) {
			o.Of, o.Only = at(of), fsm.Place{Node: node, Engine: engine}
			if o.State == fsm.OccurrencePending {
				o.Attempt, o.Node = 0, ""
			}
		}
	}
	lost := func(o *fsm.Occurrence) {
		part(10, "a", "builtin")(o)
		o.Attempt, o.History = 1, []fsm.Attempt{{Number: 1, Node: "a", State: fsm.OccurrenceLost}}
	}
	program := func(t *fsm.Task) { spread(t); t.Document, t.Action, t.Program = "", fsm.ActionExec, "backup" }
	cancels := func(t *fsm.Task) { spread(t); t.Overlap = fsm.OverlapCancel }
	allows := func(t *fsm.Task) { spread(t); t.Overlap = fsm.OverlapAllow }
	goneB := func(in *input) { in.Peers[1].Status = peer.StatusFailed }
	busy := func(in *input) { in.Claiming = map[fsm.Place]int{{Node: "a"}: 2, {Node: "b"}: 2} }
	runPlans(t, []planCase{
		{"for an engine, and the task needs none any more", roundAt(12).task("t", 10, program).
			open("t", 10, fsm.OccurrencePending, part(10, "a", "builtin")), []string{
			`skipped t@10: the task was changed: it cannot run on node a, engine "builtin", to which this run was pinned`, "wake at 20s",
		}},
		{"for a node, and the task needs an engine now", roundAt(12).task("t", 10, spread).
			open("t", 10, fsm.OccurrencePending, part(10, "a", "")), []string{
			`skipped t@10: the task was changed: it cannot run on node a, engine "", to which this run was pinned`, "wake at 20s",
		}},
		{"cancelled with one that was given up", roundAt(20).task("t", 10, cancels).open("t", 10, fsm.OccurrencePending, lost).
			open("t", 11, fsm.OccurrenceStarted, part(10, "b", "builtin")), []string{
			"cancel t@10: the next run (2026-03-01T00:00:20Z) was due before this run could be retried",
			"cancel t@11: replaced by the next run, due at 2026-03-01T00:00:20Z", "wake at 30s",
		}},
		{"its node is gone", roundAt(19).task("t", 10, spread).with(goneB).
			open("t", 10, fsm.OccurrencePending, part(10, "b", "builtin")), []string{"wake at 20s"}},
		{"its node is gone, and the next time has come", roundAt(20).task("t", 10, spread).with(goneB).
			open("t", 10, fsm.OccurrencePending, part(10, "b", "builtin")), []string{
			"missed t@10: attempt 1: waited until 2026-03-01T00:00:20Z was due: no node can run the task (b: is failed)", "spread t@20: a/builtin",
		}},
		{"its node is gone, and the next time comes when it has ended", roundAt(40).task("t", 40, spread).with(goneB).
			open("t", 10, fsm.OccurrencePending, part(10, "b", "builtin"), func(o *fsm.Occurrence) {
				o.Manual, o.Cause = true, fsm.CauseContinuous
			}), []string{"missed t@10: attempt 1: waited 30s: no node can run the task (b: is failed)", "wake at 50s"}},
		{"those before have not begun", roundAt(20).task("t", 10, allows).with(busy).
			open("t", 10, fsm.OccurrencePending, part(10, "a", "builtin")), []string{"wake at 30s"}},
		{"those before have not begun, and another is asked for", roundAt(12).task("t", 10, allows).with(busy).
			open("t", 10, fsm.OccurrencePending, part(10, "a", "builtin")).
			open("t", 11, fsm.OccurrencePending, func(o *fsm.Occurrence) { o.Manual, o.Attempt, o.Node = true, 0, "" }), []string{"wake at 20s"}},
	})
}

// Time during which a run was blocked for another reason does not count as waiting for a node.
func TestTimeBlockedDoesNotCountAsWaitingForNode(t *testing.T) {
	made := func(cause fsm.Cause) func(*fsm.Occurrence) {
		return func(o *fsm.Occurrence) { o.Manual, o.Cause, o.Attempt, o.Node = true, cause, 0, "" }
	}
	busy := func(in *input) { in.Claiming = map[fsm.Place]int{{Node: "a"}: 2, {Node: "b"}: 2} }
	events := func(t *fsm.Task) { t.Every, t.Triggers = 0, triggers("after x") }
	// The blackout window lasts from second 60 to second 360.
	quiet := func(t *fsm.Task) { events(t); t.NotWhile = windows("1 0 * * * for 5m") }
	daily := func(t *fsm.Task) { t.Every = 55 * time.Second; t.NotWhile = windows("1 0 * * * for 5m") }
	skips := func(t *fsm.Task) { daily(t); t.Missed = fsm.MissedSkip }
	ended := func(s int) func(*input) {
		return func(in *input) { in.Ended = func(string) time.Time { return at(s).Time() } }
	}
	missed := func(due int) string {
		return fmt.Sprintf("missed t@%d: attempt 1: waited 1m0s: %s", due, errBusyTasks)
	}
	runPlans(t, []planCase{
		{"made in a window", roundAt(361).task("t", 0, quiet).with(busy).open("t", 100, fsm.OccurrencePending, made(fsm.CauseAfter)),
			[]string{"wake at 7m0s"}},
		{"made before a window", roundAt(361).task("t", 0, quiet).with(busy).open("t", 40, fsm.OccurrencePending, made(fsm.CauseAfter)),
			[]string{"wake at 6m40s"}},
		{"too long after a window", roundAt(420).task("t", 0, quiet).with(busy).
			open("t", 100, fsm.OccurrencePending, made(fsm.CauseAfter)), []string{missed(100)}},
		{"by hand, which windows do not hold", roundAt(361).task("t", 0, quiet).with(busy).
			open("t", 100, fsm.OccurrencePending, made(fsm.CauseTime)), []string{missed(100)}},
		{"after the run before", roundAt(361).task("t", 0, events).with(busy).with(ended(360)).
			open("t", 100, fsm.OccurrencePending, made(fsm.CauseTime)), []string{"wake at 7m0s"}},
		{"due before a window", roundAt(361).task("t", 0, daily), []string{"claim t@55 attempt 1 on a/builtin"}},
		{"due before a window, and late is too late", roundAt(361).task("t", 0, skips), []string{
			"missed t@55: late: the run could not start until 5m6s after it was due, and the task's catch-up limit is 30s", "wake at 6m25s",
		}},
		{"continuous, and held until its end", roundAt(30).task("t", 0, func(t *fsm.Task) {
			t.Every, t.Triggers = 0, triggers("continuous 1s until 2026-03-01T00:00:30Z")
		}).open("t", 10, fsm.OccurrencePending, made(fsm.CauseContinuous)), []string{
			"skipped t@10: the run could not start before its trigger expired: continuous 1s until 2026-03-01T00:00:30Z",
		}},
		{"lost, and the next one was skipped", roundAt(25).task("t", 20).
			open("t", 10, fsm.OccurrencePending, func(o *fsm.Occurrence) {
				o.History = []fsm.Attempt{{Number: 1, Node: "a", State: fsm.OccurrenceLost}}
			}), []string{"claim t@10 attempt 2 on b/builtin"}},
		{"all are paused: lost, and not given up", roundAt(25).task("t", 10).with(func(in *input) { in.Paused = "x" }).
			open("t", 10, fsm.OccurrencePending, func(o *fsm.Occurrence) {
				o.History = []fsm.Attempt{{Number: 1, Node: "a", State: fsm.OccurrenceLost}}
			}), []string{"skipped t@20: all tasks are paused: x", "wake at 30s"}},
	})
	behind := roundAt(25).task("t", 0, func(t *fsm.Task) {
		t.Every, t.Triggers, t.Missed, t.Overlap = 0, triggers("once 2026-03-01T00:00:10Z"), fsm.MissedSkip, fsm.OverlapQueue
	})
	behind.in.Now = at(45).Time()
	behind.with(ended(44)).with(nobody)
	if d := plan(behind.in); !d.Waits || !d.Next.Equal(at(74).Time()) {
		t.Errorf("right after the previous run ended: Waits = %t until %s, want true until 74s after the epoch", d.Waits, d.Next)
	}
}

// Tasks that have been waiting are planned first, unless there are so many that a round would never reach the others.
func TestPlanPrefersTasksThatHaveWaited(t *testing.T) {
	s := roundAt(10).task("t", 0).task("u", 0).task("v", 0).task("w", 0, func(t *fsm.Task) { t.Priority = 1 })
	s.in.Parallel, s.in.Waited = 1, []string{"v", "gone", "t"}
	for _, c := range []struct {
		resume       string
		want, waited []string
	}{
		{"", []string{"claim w@10 attempt 1 on a/builtin", "claim v@10 attempt 1 on b/builtin", "wake at 20s"}, []string{"t", "u"}},
		{"u", []string{"claim w@10 attempt 1 on a/builtin", "claim u@10 attempt 1 on b/builtin", "wake at 20s"}, []string{"v", "t"}},
	} {
		s.in.Resume = c.resume
		d := plan(s.in)
		if diff := cmp.Diff(c.want, render(d)) + cmp.Diff(c.waited, d.Waited); diff != "" {
			t.Errorf("resumed at %q (-want +got):\n%s", c.resume, diff)
		}
	}
}

func triggers(texts ...string) []fsm.Trigger {
	var out []fsm.Trigger
	for _, text := range texts {
		g, err := fsm.ParseTrigger(text)
		if err != nil {
			panic(err)
		}
		out = append(out, g)
	}
	return out
}

func windows(texts ...string) []fsm.Window {
	var out []fsm.Window
	for _, text := range texts {
		w, err := fsm.ParseWindow(text)
		if err != nil {
			panic(err)
		}
		out = append(out, w)
	}
	return out
}

func TestPlanRespectsSpreadingOfferedProgramsRulesAndRunLimits(t *testing.T) {
	spread := func(t *fsm.Task) { t.Spread = fsm.SpreadAtOnce }
	part := func(of int, node peer.ID) func(*fsm.Occurrence) {
		return func(o *fsm.Occurrence) {
			o.Of, o.Only, o.Attempt, o.Node = at(of), fsm.Place{Node: node, Engine: "builtin"}, 0, ""
			if o.State != fsm.OccurrencePending {
				o.Attempt, o.Node = 1, node
			}
		}
	}
	exec := func(t *fsm.Task) { t.Document, t.Action, t.Program = "", fsm.ActionExec, "backup" }
	onlyA := func(in *input) {
		in.BlockedBy = func(_ *fsm.Task, n *fsm.Node, _ peer.Load, _ string) string {
			if n.ID != "a" {
				return "quiet"
			}
			return ""
		}
	}
	busyA := func(in *input) { in.Parallel = 1; in.Claiming = map[fsm.Place]int{{Node: "a"}: 1} }
	runPlans(t, []planCase{
		{"on every place", roundAt(10).task("t", 0, spread), []string{"spread t@10: a/builtin b/builtin"}},
		{"on every place that may run it", roundAt(10).task("t", 0, spread).with(onlyA), []string{"spread t@10: a/builtin"}},
		{"a part runs where it must", roundAt(11).task("t", 10, spread).open("t", 10, fsm.OccurrencePending, part(10, "b")),
			[]string{"claim t@10 attempt 1 on b/builtin"}},
		{"parts at once", roundAt(12).task("t", 11, spread).open("t", 10, fsm.OccurrenceStarted, part(10, "a")).
			open("t", 11, fsm.OccurrencePending, part(10, "b")), []string{
			"claim t@11 attempt 1 on b/builtin", "wake at 55s",
		}},
		{"parts in turn", roundAt(12).task("t", 11, func(t *fsm.Task) { t.Spread = fsm.SpreadInTurn }).
			open("t", 10, fsm.OccurrenceStarted, part(10, "a")).open("t", 11, fsm.OccurrencePending, part(10, "b")), []string{
			"wake at 20s",
		}},
		{"a program that no node offers", roundAt(10).task("t", 0, exec), []string{"wake at 20s"}},
		{"a program", roundAt(10).task("t", 0, exec).with(func(in *input) { in.Nodes[1].Programs = []string{"backup"} }),
			[]string{"claim t@10 attempt 1 on b/"}},
		{"a rule", roundAt(10).task("t", 0).with(onlyA).with(busyA), []string{"wake at 20s"}},
		{"by priority", roundAt(10).task("t", 0).task("u", 0, func(t *fsm.Task) { t.Priority = 5 }).with(busyA),
			[]string{"claim u@10 attempt 1 on b/builtin", "wake at 20s"}},
		{"as many as a node has cores for", roundAt(10).task("t", 0).task("u", 0).task("v", 0).task("w", 0).
			with(func(in *input) { in.Parallel = 0; in.Nodes[1].Slots = 2 }), []string{
			"claim t@10 attempt 1 on a/builtin", "claim u@10 attempt 1 on b/builtin", "claim v@10 attempt 1 on b/builtin", "wake at 20s",
		}},
		{"busy for too long", roundAt(15).task("t", 0).with(func(in *input) {
			in.Queue = 5 * time.Second
			in.Parallel = 1
			in.Claiming = map[fsm.Place]int{{Node: "a"}: 1, {Node: "b"}: 1}
		}), []string{
			"missed t@10: waited 5s: " + errBusyTasks.Error(), "wake at 20s",
		}},
	})
}

// closedWindow is the schedule of a task that is currently in a blackout window.
type closedWindow struct {
	times
	until time.Time
}

func (c closedWindow) blocked(time.Time) time.Time { return c.until }

func TestPausesAndBlackoutWindowsHoldPendingRuns(t *testing.T) {
	made := func(cause fsm.Cause) func(*fsm.Occurrence) {
		return func(o *fsm.Occurrence) { o.Manual, o.Cause, o.Attempt, o.Node = true, cause, 0, "" }
	}
	events := func(t *fsm.Task) { t.Every, t.Triggers = 0, triggers("after x", "continuous") }
	until := func(s int) func(*input) {
		return func(in *input) {
			in.Times = func(t *fsm.Task) times { return closedWindow{newScheduleCache().get(t), at(s).Time()} }
		}
	}
	pause := func(t *fsm.Task) { events(t); t.Paused = true }
	runPlans(t, []planCase{
		{"continuous", roundAt(9).task("t", 0, events).open("t", 10, fsm.OccurrencePending, made(fsm.CauseContinuous)),
			[]string{"wake at 10s"}},
		{"its time has come", roundAt(10).task("t", 0, events).open("t", 10, fsm.OccurrencePending, made(fsm.CauseContinuous)),
			[]string{"claim t@10 attempt 1 on a/builtin"}},
		{"continuous and paused", roundAt(10).task("t", 0, pause).open("t", 10, fsm.OccurrencePending, made(fsm.CauseContinuous)), nil},
		{"paused, and started before", roundAt(10).task("t", 0, pause).open("t", 10, fsm.OccurrencePending, made(fsm.CauseAfter)), nil},
		{"in a window", roundAt(10).task("t", 0, events).open("t", 10, fsm.OccurrencePending, made(fsm.CauseAfter)).with(until(30)),
			[]string{"wake at 30s"}},
		{"in a window, by hand", roundAt(10).task("t", 0, events).open("t", 10, fsm.OccurrencePending, made(fsm.CauseTime)).
			with(until(30)), []string{"claim t@10 attempt 1 on a/builtin"}},
		{"due before the window", roundAt(15).task("t", 0).with(until(30)), []string{"wake at 30s"}},
	})
}
