package scheduler

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// timetable runs a report after branches that have schedules of their own, minute by minute. The same seed gives the same tasks.
type timetable struct {
	*model
	began    time.Time
	branches [][]string     // each begins with its scheduled task
	takes    map[string]int // minutes
	jitter   map[string]int // the nth run of a task takes n*jitter%7 minutes more
	failing  string         // the task whose next run fails
}

const (
	firstDue = 60 // no task is due before this minute
	lastHour = 10
)

// newTimetable builds hourly branches at any offsets, and often one that is more frequent. If isIrregular is set, their intervals differ,
// and so do the durations of a task's runs.
func newTimetable(t *testing.T, seed uint64, level uint32, isIrregular bool) *timetable {
	m := &timetable{model: newModelAt(t, seed, level), began: time.Now(), takes: map[string]int{}, jitter: map[string]int{}}
	m.must(&fsm.SetSetting{Key: "scheduler.parallel", Value: "16"})
	add := func(name, trigger string, minutes int) string {
		m.put(fsm.Task{Name: name, Document: name, Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour, Triggers: triggers(trigger)})
		m.takes[name] = minutes
		if isIrregular {
			m.jitter[name] = m.r.IntN(7)
		}
		return name
	}
	every := func(minutes, offset int) string {
		return fmt.Sprintf("every %dm from %s", minutes, m.at(firstDue+offset).UTC().Format(time.RFC3339))
	}

	var ends []string
	for i := range 2 + m.r.IntN(2) {
		interval := 60
		if isIrregular {
			interval = either(m.r, 30, 40, 60, 60, 90, 120)
		}

		branch := []string{add(fmt.Sprint("root", i), every(interval, either(m.r, 0, m.r.IntN(60), m.r.IntN(60))), 1+m.r.IntN(12))}
		if m.r.IntN(2) == 0 {
			branch = append(branch, add(fmt.Sprint("step", i), "after "+branch[0], 1+m.r.IntN(12)))
		}
		m.branches, ends = append(m.branches, branch), append(ends, branch[len(branch)-1])
	}
	if m.r.IntN(3) == 0 {
		ends = append(ends, add("frequent", every(10, m.r.IntN(10)), 1))
		m.branches = append(m.branches, []string{"frequent"})
	}

	add("report", fmt.Sprintf("all-of %s within 3h", strings.Join(ends, " ")), 1)
	return m
}

func (m *timetable) at(minute int) time.Time { return m.began.Add(time.Duration(minute) * time.Minute) }

func (m *timetable) minute() int { return int(time.Since(m.began) / time.Minute) }

// runUntil ends, plans and starts runs until a minute has come.
func (m *timetable) runUntil(minute int) {
	for m.minute() < minute {
		time.Sleep(time.Minute)
		m.eachOpen(fsm.OccurrenceStarted, func(o *fsm.Occurrence) {
			takes := m.takes[o.Task] + len(m.truth.View().Occurrences(o.Task))*m.jitter[o.Task]%7
			if time.Since(o.Started.Time()) < time.Duration(takes)*time.Minute-time.Second && o.Cancel == "" {
				m.must(&fsm.RenewOccurrence{OccurrenceID: o.ID(), Fence: o.Fence, Node: o.Node})
				return
			}

			succeeds := o.Task != m.failing && o.Cancel == ""
			if o.Task == m.failing {
				m.failing = ""
			}
			m.note("%s ends, with success: %t", o.Task, succeeds)
			m.must(&fsm.FinishOccurrence{OccurrenceID: o.ID(), Fence: o.Fence, Node: o.Node, Succeeded: succeeds, Error: "e"})
		})

		m.plan()
		m.eachOpen(fsm.OccurrenceClaimed, func(o *fsm.Occurrence) {
			m.must(&fsm.StartOccurrence{OccurrenceID: o.ID(), Fence: o.Fence, Node: o.Node})
		})
		if m.minute()%97 == 0 {
			m.restore()
		}
	}
}

// runWhile goes on for as long as a condition holds.
func (m *timetable) runWhile(holds func() bool) {
	for holds() {
		m.runUntil(m.minute() + 1)
	}
}

// reports runs to the end, and returns the minute and state of each record of the report from a minute on.
func (m *timetable) reports(from int) (out []string) {
	m.runUntil(lastHour * 60)
	for _, o := range m.truth.View().Occurrences("report") {
		if minute := int(o.Created.Time().Sub(m.began) / time.Minute); minute >= from {
			out = append(out, fmt.Sprint(minute, " ", o.State))
		}
	}
	return out
}

// reportsOf returns the reports of a timetable after disturb has returned the minute from which they count.
func reportsOf(t *testing.T, seed uint64, level uint32, isIrregular bool, disturb func(*timetable) int) (reports []string, from int) {
	bubble(t, func(t *testing.T) {
		m := newTimetable(t, seed, level, isIrregular)
		from = disturb(m)
		reports = m.reports(from)
	})
	return reports, from
}

func TestUndisturbedChainKeepsTheStartTimesOfLevel16(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for seed := range testtier.Size[uint64](3, 100) {
		for _, isIrregular := range []bool{false, true} {
			calm := func(*timetable) int { return 0 }
			want, _ := reportsOf(t, seed, 16, isIrregular, calm)
			got, _ := reportsOf(t, seed, fsm.FeatureLevel, isIrregular, calm)
			if len(want) < 3 || !slices.Equal(got, want) {
				t.Errorf("seed %d, irregular %t: the reports are %q, want %q", seed, isIrregular, got, want)
			}
		}
	}
}

// disturbedSeeds begins with seeds whose chains lose their order at feature level 16.
func disturbedSeeds() []uint64 {
	seeds := []uint64{3, 7}
	for seed := range testtier.Size[uint64](0, 100) {
		seeds = append(seeds, seed)
	}
	return seeds
}

func TestChainReturnsToItsOrderOneRoundAfterADisturbance(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	fail := func(m *timetable, task string) {
		m.failing = task
		m.runWhile(func() bool { return m.failing != "" })
	}
	runByHand := func(m *timetable, task string) {
		time.Sleep(time.Millisecond) // A run that is requested at a due time would take its place.
		m.must(&fsm.RequestRun{Task: task})
	}

	for name, disturb := range map[string]func(m *timetable, task string){
		"a failure":  fail,
		"a test run": runByHand,
		"a failure and a rerun": func(m *timetable, task string) {
			fail(m, task)
			m.runUntil(m.minute() + m.r.IntN(60))
			runByHand(m, task)
		},
		"two failures": func(m *timetable, task string) {
			fail(m, task)
			fail(m, either(m.r, slices.Concat(m.branches...)...))
		},
		"a canceled run": func(m *timetable, task string) {
			m.runWhile(func() bool { return len(m.truth.View().OpenOf(task)) == 0 })
			m.must(&fsm.CancelOccurrence{OccurrenceID: m.truth.View().OpenOf(task)[0].ID()})
		},
		"a pause": func(m *timetable, task string) {
			m.must(&fsm.PauseTask{Name: task, Paused: true})
			m.runUntil(m.minute() + m.r.IntN(90))
			m.must(&fsm.PauseTask{Name: task})
		},
		"a pause of all tasks": func(m *timetable, _ string) {
			m.must(&fsm.SetSetting{Key: "scheduler.pause", Value: "maintenance"})
			m.runUntil(m.minute() + m.r.IntN(90))
			m.must(&fsm.UnsetSetting{Key: "scheduler.pause"})
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, seed := range disturbedSeeds() {
				got, from := reportsOf(t, seed, fsm.FeatureLevel, false, func(m *timetable) int {
					m.runUntil(firstDue + 150 + m.r.IntN(60))
					disturb(m, either(m.r, slices.Concat(m.branches...)...))

					// The last run may have only just been requested, and its branch takes up to 24 minutes.
					return m.minute() + 24 + 60
				})

				want, _ := reportsOf(t, seed, fsm.FeatureLevel, false, func(*timetable) int { return from })
				if len(want) == 0 || !slices.Equal(got, want) {
					t.Errorf("seed %d: from minute %d, the reports are %q, want %q as without a disturbance", seed, from, got, want)
				}
			}
		})
	}
}

func TestChainIsNotChangedByAnEarlyTestRunOrAnEdit(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, disturb := range map[string]func(m *timetable){
		"a test run before the first round": func(m *timetable) {
			m.must(&fsm.RequestRun{Task: either(m.r, slices.Concat(m.branches...)...)})
		},
		"an edit of the trigger": func(m *timetable) {
			m.runUntil(firstDue + m.r.IntN(300))
			report := *m.truth.View().Task("report")
			names := slices.Clone(report.Triggers[0].Tasks)
			slices.Reverse(names)
			report.Triggers = triggers(fmt.Sprintf("all-of %s within 4h", strings.Join(names, " ")))
			m.put(report)
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, seed := range disturbedSeeds() {
				want, _ := reportsOf(t, seed, fsm.FeatureLevel, false, func(*timetable) int { return 0 })
				got, _ := reportsOf(t, seed, fsm.FeatureLevel, false, func(m *timetable) int {
					disturb(m)
					return 0
				})
				if !slices.Equal(got, want) {
					t.Errorf("seed %d: the reports are %q, want %q", seed, got, want)
				}
			}
		})
	}
}

// TestAllOfWithStaggeredSchedules plays scripts in which a is due at minute 60 and then hourly, and b twenty minutes later. Each run takes
// a minute. A number runs until that minute, and the script ends with the minutes at which the report must have been created.
func TestAllOfWithStaggeredSchedules(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, tt := range map[string]struct{ a, script string }{
		"a rerun starts it at once":                     {"", "100, fail a, 150, run a, 270, = 81 152 201 261"},
		"so does one before the first round":            {"", "fail b, 90, run b, 150, = 92 141"},
		"a test run does not pair with a scheduled one": {"", "70, run b, 150, = 81 141"},
		"test runs pair with each other":                {"", "10, run a, run b, 150, = 12 81 141"},
		"a repeated run keeps its place in the round":   {"", "65, run a, 150, = 81 141"},
		"a task without a schedule is never tested":     {"external", "10, run a, 150, = 81"},
		"nor is one that is paused":                     {"", "pause a, 10, run a, 150, = 81"},
		"a frequent task is not awaited for a round":    {"every 10m", "135, fail a, 210, = 81 151 201"},
		"nor is one that has become frequent":           {"", "100, fail a, 130, a every 5m, 270, = 81 141 201 261"},
		"an edit removes the missing task":              {"", "report all-of a b c within 2h, 90, report all-of a b within 2h, 150, = 90 141"},
		"an edit removes a tested task":                 {"", "c every 9h, report all-of a b c within 2h, run c, 90, ? c, report all-of a b within 2h, 150, = 90 141"},
		"a task is added and tested":                    {"", "90, c every 1h from 2000-01-01T02:40:00Z, report all-of a b c within 2h, run c, 230, = 81 161 221"},
		"a schedule is moved and tested":                {"", "90, b every 1h from 2000-01-01T01:50:00Z, run b, 190, = 81 121 181"},
		"a paused task is run by hand":                  {"", "90, pause b, run b, 150, run b, 190, = 81 121 181"},
		"a task has failed before":                      {"", "report external, fail b, 100, report all-of a b within 2h, 125, run b, 130, = 127"},
		"the awaited task is named":                     {"", "100, fail a, 190, ? b, 205, = 81 201"},
		"an edit adds a task":                           {"", "70, report all-of a b c within 2h, 90, run c, 100, = 92"},
		"a trigger that was off holds nothing":          {"", "70, report all-of a b within 2h off, report all-of a b within 2h, 130, = 121"},
		"a short span misses no round after a failure":  {"", "report all-of a b within 30m, 100, fail a, 210, = 81 201"},
		"a short span finds its order":                  {"", "65, report external, report all-of a b within 30m, 210, = 121 141 201"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				m := &timetable{model: newModel(t, 1), began: time.Now(), takes: map[string]int{}}
				m.must(&fsm.SetSetting{Key: "scheduler.parallel", Value: "16"})
				hourlyFrom := func(minute int) string { return "every 1h from " + m.at(minute).UTC().Format(time.RFC3339) }
				if tt.a == "" {
					tt.a = hourlyFrom(60)
				}

				script := fmt.Sprintf("a %s, b %s, c external, report all-of a b within 2h, %s", tt.a, hourlyFrom(80), tt.script)
				for step := range strings.SplitSeq(script, ", ") {
					m.playStaggered(step)
				}
			})
		})
	}
}

func (m *timetable) playStaggered(step string) {
	m.note("%s", step)
	verb, rest, _ := strings.Cut(step, " ")

	var minute int
	if _, err := fmt.Sscan(verb, &minute); err == nil {
		m.runUntil(minute)
		return
	}

	switch verb {
	case "fail":
		m.failing = rest
	case "run":
		m.must(&fsm.RequestRun{Task: rest})
	case "pause":
		m.must(&fsm.PauseTask{Name: rest, Paused: true})
	case "?":
		v := m.truth.View()
		if why := WaitReason(v, m.peers(), nil, time.Now(), v.Task("report"), nil); !strings.Contains(why, "success of task "+rest+" ") {
			m.fail("the report waits because %q, want task %s to be named", why, rest)
		}
	case "=":
		var got []string
		for _, o := range m.truth.View().Occurrences("report") {
			got = append(got, fmt.Sprint(int(o.Created.Time().Sub(m.began)/time.Minute)))
		}
		if strings.Join(got, " ") != rest {
			m.fail("the report was created in the minutes %v, want %s", got, rest)
		}
	default:
		m.put(fsm.Task{Name: verb, Document: verb, Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour, Triggers: triggers(rest)})
		m.plan()
	}
}
