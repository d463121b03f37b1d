package scheduler

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm"
)

// play performs one step of a script on a chain, and then plans. A step is a verb and a task, or "wait" and a duration.
func (m *model) play(step string) {
	verb, name, _ := strings.Cut(step, " ")
	time.Sleep(time.Millisecond)

	switch verb {
	case "run":
		m.must(&fsm.RequestRun{Task: name})
	case "succeed", "fail":
		o := m.truth.View().OpenOf(name)[0]
		m.must(&fsm.FinishOccurrence{OccurrenceID: o.ID(), Fence: o.Fence, Node: o.Node, Succeeded: verb == "succeed", Error: "e"})
	case "cancel":
		m.must(&fsm.CancelOccurrence{OccurrenceID: m.truth.View().OpenOf(name)[0].ID()})
	case "pause", "resume":
		m.must(&fsm.PauseTask{Name: name, Paused: verb == "pause"})
	case "edit":
		m.put(*m.truth.View().Task(name))
	case "retry":
		task := *m.truth.View().Task(name)
		task.Attempts = 2
		m.put(task)
	case "set":
		key, value, _ := strings.Cut(name, "=")
		m.must(&fsm.SetSetting{Key: key, Value: value})
	case "wait":
		d, _ := time.ParseDuration(name)
		time.Sleep(d)
	default:
		m.fail("the script has the unknown step %q", step)
	}

	m.eachOpen(fsm.OccurrenceStarted, func(o *fsm.Occurrence) {
		m.must(&fsm.RenewOccurrence{OccurrenceID: o.ID(), Fence: o.Fence, Node: o.Node})
	})
	m.plan()
	m.eachOpen(fsm.OccurrenceClaimed, func(o *fsm.Occurrence) {
		m.must(&fsm.StartOccurrence{OccurrenceID: o.ID(), Fence: o.Fence, Node: o.Node})
	})
}

func (m *model) eachOpen(state fsm.OccurrenceState, do func(*fsm.Occurrence)) {
	for _, o := range m.truth.View().OpenOccurrences() {
		if o.State == state {
			do(o)
		}
	}
}

// TestAllOfWaitsForItsRoundAndNothingElse plays scripts on a diamond: slow and quick follow extract, and report needs both. A step such
// as "=started" checks the states of the report's runs, and "?slow" the task that it is said to wait for.
func TestAllOfWaitsForItsRoundAndNothingElse(t *testing.T) {
	const (
		round    = "run extract, succeed extract, "
		leftOver = round + "fail quick, succeed slow, =, "
		waiting  = leftOver + round + "succeed quick, =, ?slow, "
		// Another task has the only slot, so the awaited run is pending.
		queued = leftOver + "set scheduler.parallel=1, run quick, run other, run slow, succeed quick, =, ?slow, "
	)
	for name, script := range map[string]string{
		"the round after a failure":           waiting + "succeed slow, =started, ?",
		"a rerun of only the failed task":     leftOver + "run quick, succeed quick, =started",
		"an awaited run that fails":           waiting + "fail slow, =, ?, run slow, succeed slow, =started",
		"an awaited ancestor that fails":      leftOver + "run quick, run extract, succeed quick, =, ?extract, fail extract, =started",
		"an outdated success":                 leftOver + "wait 24h, " + round + "succeed quick, =, succeed slow, =started",
		"successes too far apart":             waiting + "wait 3h, succeed slow, =missed, run quick, succeed quick, =missed started",
		"a long wait after close successes":   leftOver + "run quick, run extract, succeed quick, wait 3h, fail extract, =started",
		"a later run":                         waiting + "run extract, succeed slow, =started",
		"a later failure":                     waiting + "run quick, fail quick, succeed slow, =, run quick, succeed quick, =started",
		"a later round that begins meanwhile": waiting + round + "succeed quick, succeed slow, =started, succeed slow, =started pending",
		"an edit of the report":               waiting + "edit report, =, ?slow, succeed slow, =started",
		"a paused task that is still working": waiting + "pause slow, =, succeed slow, =started",
		"an awaited run that is canceled":     queued + "cancel slow, =pending",
		"an awaited run that is paused":       queued + "pause slow, =pending",
		"a pause of all tasks":                queued + "set scheduler.pause=x, succeed other, =, set scheduler.pause=, succeed slow, =started",
		"a later run that takes over an awaited one": leftOver + "run quick, run extract, succeed quick, run slow, run fix, succeed fix, " +
			"succeed extract, succeed quick, succeed slow, =, ?slow, succeed slow, =started",
		"a pause between two attempts": waiting + "retry slow, fail slow, pause slow, =, ?slow, cancel slow, =, ?",
		"a pause between an ancestor's attempts": leftOver + "retry extract, run quick, run extract, succeed quick, fail extract, =, " +
			"pause extract, =started",
		"a trigger that expires meanwhile":   "wait 47h59m, " + waiting + "wait 5m, succeed slow, =started",
		"a failure after the trigger's end":  "wait 47h59m, " + waiting + "wait 5m, fail slow, =, ?",
		"a round after the trigger's expiry": "wait 48h, " + round + "succeed quick, succeed slow, =",
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				m := newDiamond(t)
				for step := range strings.SplitSeq(script, ", ") {
					m.note("%s", step)
					switch step[0] {
					case '=':
						m.wantStates("report", step[1:])
					case '?':
						m.wantAwaited("report", step[1:])
					default:
						m.play(step)
					}
				}
			})
		})
	}
}

func newDiamond(t *testing.T) *model {
	m := newModel(t, 1)
	m.must(&fsm.SetSetting{Key: "scheduler.parallel", Value: "8"})
	for _, n := range m.nodes[1:] {
		n.status = "failed"
	}

	until := time.Now().Add(48 * time.Hour).UTC().Format(time.RFC3339)
	for i, text := range []string{
		"other external", "fix external", "extract external", "slow after extract;after fix", "quick after extract",
		"report all-of slow quick within 2h until " + until,
	} {
		name, texts, _ := strings.Cut(text, " ")
		task := fsm.Task{Name: name, Document: name, Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour, Priority: i + 1}
		task.Triggers = triggers(strings.Split(texts, ";")...)
		m.put(task)
	}
	return m
}

func (m *model) wantStates(task, want string) {
	m.t.Helper()
	if got := strings.Trim(fmt.Sprint(m.states(task)), "[]"); got != want {
		m.fail("the runs of task %s are %q, want %q", task, got, want)
	}
}

func (m *model) wantAwaited(task, awaited string) {
	m.t.Helper()
	want := ""
	if awaited != "" {
		want = "all-of: task " + awaited + " has not finished the current round"
	}

	v := m.truth.View()
	if got := WaitReason(v, m.peers(), nil, time.Now(), v.Task(task), nil); got != want {
		m.fail("WaitReason(%s) = %q, want %q", task, got, want)
	}
}

// The moment at which a round became complete would otherwise be in the future, and it would await every run until then.
func TestRoundEndsAfterTheClockIsSetBack(t *testing.T) {
	bubble(t, func(t *testing.T) {
		m := newDiamond(t)
		for step := range strings.SplitSeq("wait 24h, run slow, succeed slow, run quick, run slow, succeed quick", ", ") {
			m.play(step)
		}

		m.skew = -12 * time.Hour
		m.must(&fsm.SetClock{To: fsm.StampOf(time.Now().Add(m.skew))})
		m.leader.cfg.Now = func() time.Time { return time.Now().Add(m.skew) }
		for _, step := range []string{"run extract", "succeed slow"} {
			m.play(step)
		}
		if !slices.Equal(m.states("report"), []fsm.OccurrenceState{fsm.OccurrenceStarted}) {
			m.fail("the runs of the report are %v, want one that has started", m.states("report"))
		}
	})
}

// The old cluster has probably ended the round after the snapshot was taken.
func TestRestoreHoldsATaskWhoseRoundWasWaiting(t *testing.T) {
	bubble(t, func(t *testing.T) {
		m := newDiamond(t)
		for step := range strings.SplitSeq("run slow, succeed slow, run quick, run slow, succeed quick", ", ") {
			m.play(step)
		}

		got := Repeats(m.truth.View(), time.Now())
		if len(got) != 2 || got[0].Task != "report" || !got[0].Round || got[1].Task != "slow" {
			t.Errorf("Repeats = %+v, want the report's round and the run of task slow", got)
		}
	})
}
