package admin

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// chainOfTasks creates tasks from definitions of the form "NAME: TRIGGER; TRIGGER". A task without triggers gets a schedule.
func (s *sharedState) chainOfTasks(t *testing.T, all ...string) {
	t.Helper()
	for _, text := range all {
		name, triggers, _ := strings.Cut(text, ": ")
		task := fsm.Task{Name: name, Document: "d", Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}
		if triggers == "" {
			task.Every = time.Hour
		}
		for text := range strings.SplitSeq(triggers, "; ") {
			if g, err := fsm.ParseTrigger(text); err == nil {
				task.Triggers = append(task.Triggers, g)
			} else if triggers != "" {
				t.Fatal(err)
			}
		}
		s.must(t, &fsm.PutTask{Task: task})
	}
}

// A failed task blocks the tasks that depend on its success, until it is retried or they have run independently.
func TestWhatFailuresHoldUp(t *testing.T) { synctest.Test(t, testWhatFailuresHoldUp) }

func testWhatFailuresHoldUp(t *testing.T) {
	r := newTestCluster(t)
	r.tr.chainOfTasks(t, "load", "orders: after load", "report: after orders", "both: all-of load sales within 2h", "tell: after load failed", "clean: after load any", "daily: after load; every 1h", "off: after load off; external", "paused: after load")
	r.tr.must(t, &fsm.PauseTask{Name: "paused", Paused: true})
	c := r.client(n1, r.tok.viewer)
	held := func() string {
		t.Helper()
		l, err := c.Tasks(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		var out []string
		for _, k := range l.Items {
			if len(k.HeldBy) > 0 {
				out = append(out, k.Name+" by "+strings.Join(k.HeldBy, "+"))
			}
		}
		waiting, err := c.Tasks(t.Context(), api.InState("waiting"))
		if open := len(r.tr.fsm.View().OpenOccurrences()); err != nil || len(waiting.Items) != len(out)+open {
			t.Errorf("%d tasks wait, %d of them are held up, %d runs are open: %v", len(waiting.Items), len(out), open, err)
		}
		return strings.Join(out, ", ")
	}
	expect := func(when, want string) {
		t.Helper()
		if got := held(); got != want {
			t.Errorf("%s: %q, not %q", when, got, want)
		}
	}
	expect("before anything has run", "")
	r.tr.advance(time.Minute)
	r.tr.run(t, "load", "disk full\nand more")
	for _, o := range r.tr.fsm.View().OpenOccurrences() { // the runs of the tasks "tell" and "clean"
		r.tr.must(t, &fsm.CancelOccurrence{OccurrenceID: o.ID()})
	}
	expect("after the failure", "both by load, orders by load, report by load")

	task, err := c.Task(t.Context(), "orders")
	if err != nil {
		t.Fatal(err)
	}
	var chain []string
	for _, l := range task.Chain {
		chain = append(chain, strings.Join([]string{l.Task, l.State, l.Error, strings.Join(l.HeldBy, "+")}, " "))
	}
	if got := strings.Join(chain, ", "); got != "load failed disk full , report   load" || strings.Join(task.Starts, " ") != "report" {
		t.Errorf("the chain of orders: %q, it starts %v", got, task.Starts)
	}

	r.tr.advance(time.Minute)
	r.tr.run(t, "orders", "no memory") // a manual run
	expect("after one behind it has failed, too", "both by load, report by orders")
	r.tr.must(t, &fsm.RequestRun{Task: "load"})
	expect("while it is tried again", "report by orders")
	r.tr.advance(time.Minute)
	r.tr.run(t, "report", "")
	expect("after the last one has run by hand", "")
}

// Long chains are truncated.
func TestLongChain(t *testing.T) { synctest.Test(t, testLongChain) }

func testLongChain(t *testing.T) {
	r := newTestCluster(t)
	all := []string{"t-00"}
	for i := range 2*api.MaxLinks + 9 {
		all = append(all, "t-"+twoDigits(i+1)+": after t-"+twoDigits(i))
	}
	r.tr.chainOfTasks(t, all...)
	got, err := r.client(n1, r.tok.viewer).Task(t.Context(), "t-30")
	if err != nil || len(got.Chain) != 2*api.MaxLinks || got.Chain[0].Task != "t-05" || got.Chain[0].Step != -25 || got.Chain[49].Task != "t-55" {
		t.Errorf("%d tasks, %v", len(got.Chain), err)
	}
}

func twoDigits(n int) string { return string([]byte{'0' + byte(n/10), '0' + byte(n%10)}) }
