//go:build linux

package placement

import (
	"errors"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/kit/report"
)

const ms = time.Millisecond

func TestUserArrivalsDependOnlyOnTheSeed(t *testing.T) {
	s := scenarios()[0]
	if !reflect.DeepEqual(schedule(s, 1, time.Minute), schedule(s, 1, time.Minute)) {
		t.Error("schedule() gave different users for the same seed, want the same")
	}
	if reflect.DeepEqual(schedule(s, 1, time.Minute), schedule(s, 2, time.Minute)) {
		t.Error("schedule() gave the same users for seeds 1 and 2, want different ones")
	}
}

func TestGeneratedUsersProduceEachScenariosLoad(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	const length = 2 * time.Hour
	busyWorkers := map[string]float64{
		"equal": 0.7 * 4, "slow": 0.7 * 3.25, "reload": 0.7 * 3.3, "workers": 0.85 * 26, "websocket": 0.7 * 3.25,
		"shared": 0.7 * 3.25, "floating": 0.7 * 3.25,
	}
	for _, s := range scenarios() {
		var work float64
		doors := map[int]bool{}
		for _, u := range schedule(s, 1, length) {
			var thinking time.Duration
			for _, d := range u.thinks {
				thinking += d
			}
			life := u.leaves - u.arrives
			if life < 10*time.Second || life > 30*time.Second || thinking < life {
				t.Fatalf("%s: a session lasts %s and has pauses for %s, want 10s to 30s and pauses that cover it", s.name, life, thinking)
			}
			work += u.cost.Seconds() * life.Seconds()
			doors[u.door] = true
		}
		wantDoors := 3
		if s.name == "floating" {
			wantDoors = 1
		}
		if got, want := work/length.Seconds(), busyWorkers[s.name]; math.Abs(got/want-1) > 0.04 || len(doors) != wantDoors {
			t.Errorf("%s: work for %.2f workers at %d doors, want %.2f at %d", s.name, got, len(doors), want, wantDoors)
		}
	}
}

func TestQueueServesFirstComeFirstServed(t *testing.T) {
	q := queue{speed: 0.5, freeAt: make([]time.Duration, 2)}
	for _, step := range []struct {
		name                    string
		now, cost, ends, worked time.Duration
	}{
		{"half the speed doubles the time", 0, 50 * ms, 100 * ms, 0},
		{"the second worker is free", 10 * ms, 10 * ms, 30 * ms, 5 * ms},
		{"a probe waits for the first free worker", 20 * ms, 0, 30 * ms, 15 * ms},
		{"the probe delayed nothing", 20 * ms, 10 * ms, 50 * ms, 15 * ms},
		{"idle time is not saved up", 500 * ms, 10 * ms, 520 * ms, 70 * ms},
	} {
		if ends, worked := q.add(step.now, step.cost), q.worked(step.now); ends != step.ends || worked != step.worked {
			t.Errorf("%s: ends at %s and worked %s, want %s and %s", step.name, ends, worked, step.ends, step.worked)
		}
	}
}

func TestTrialsAreBatchedWithinRateLimit(t *testing.T) {
	var trials []trial
	for seed := range 5 {
		trials = append(trials, trial{scenarios()[0], seed}) // 91 requests per second
	}
	for limit, want := range map[float64][]int{1000: {5}, 300: {3, 2}, 1: {1, 1, 1, 1, 1}} {
		var sizes []int
		for _, batch := range batches(trials, limit) {
			sizes = append(sizes, len(batch))
		}
		if !reflect.DeepEqual(sizes, want) {
			t.Errorf("batches(limit %v) has sizes %v, want %v", limit, sizes, want)
		}
	}
}

func TestGoalRequiresUsherToBeatLeastconnOnUnequalEngines(t *testing.T) {
	equal, slow, calm := scenarios()[0], scenarios()[1], conditions{lateness: ms, idle: 0.5}
	for _, c := range []struct {
		name                string
		scenario            scenario
		ours, three, single time.Duration
		conditions          conditions
		want                string
	}{
		{"equal engines, 1.1", equal, 330 * ms, 300 * ms, 300 * ms, calm, "reached"},
		{"equal engines, above 1.1", equal, 331 * ms, 300 * ms, 300 * ms, calm, "MISSED"},
		{"faster than both", slow, 499 * ms, 500 * ms, 500 * ms, calm, "reached"},
		{"slower than the single proxy", slow, 450 * ms, 500 * ms, 400 * ms, calm, "MISSED"},
		{"slower than the three proxies", slow, 450 * ms, 400 * ms, 500 * ms, calm, "MISSED"},
		{"a tie above the floor", slow, 500 * ms, 500 * ms, 500 * ms, calm, "MISSED"},
		{"a tie at the floor", slow, 203 * ms, 201 * ms, 201 * ms, calm, "reached"},
		{"no tie at the floor", slow, 204 * ms, 201 * ms, 201 * ms, calm, "MISSED"},
		{"late timers", slow, 400 * ms, 500 * ms, 500 * ms, conditions{lateness: 21 * ms, idle: 0.5}, "skipped"},
		{"a busy machine", slow, 400 * ms, 500 * ms, 500 * ms, conditions{lateness: ms, idle: 0.1}, "skipped"},
	} {
		var w [balancerCount]durations
		w[usher].add(c.ours)
		w[leastconn].add(c.three)
		w[leastconnSingle].add(c.single)
		_, goals := results([]scenario{c.scenario}, map[string]*[balancerCount]durations{c.scenario.name: &w}, c.conditions)
		if len(goals) != 2 || goals[0].Verdict() != c.want || goals[1].Verdict() != c.want {
			t.Errorf("%s: goals = %+v, want two that are %s", c.name, goals, c.want)
		}
	}
}

func TestSharedEnginesMustBeatLeastconnByAMargin(t *testing.T) {
	shared, calm := scenario{speed: 0.25, shared: true}, conditions{lateness: ms, idle: 0.5}
	for ours, want := range map[time.Duration]string{850 * ms: "reached", 851 * ms: "MISSED"} {
		if got := goal(shared, 95, ours, time.Second, calm).Verdict(); got != want {
			t.Errorf("the goal for %s against 1s is %s, want %s", ours, got, want)
		}
	}
}

func TestOnlyFlagSelectsKnownScenarios(t *testing.T) {
	for list, want := range map[string]string{
		"workers,slow,slow":            "slow workers",
		"mocks":                        "equal slow reload workers websocket shared floating",
		"shiny-r":                      "shiny-r-equal shiny-r-added shiny-r-slow",
		"real-slow":                    "streamlit-slow shiny-r-slow shiny-python-slow",
		"shiny-python-added,websocket": "websocket shiny-python-added",
	} {
		mocks, reals, err := choose(list)
		var names []string
		for _, s := range mocks {
			names = append(names, s.name)
		}
		for _, s := range reals {
			names = append(names, s.name())
		}
		if got := strings.Join(names, " "); got != want || err != nil {
			t.Errorf("choose(%q) = %q, %v, want %q", list, got, err, want)
		}
	}

	if mocks, reals, err := choose(""); len(mocks) != 7 || len(reals) != 9 || err != nil {
		t.Errorf("the default has %d and %d scenarios and the error %v, want 7 and 9", len(mocks), len(reals), err)
	}
	if _, _, err := choose("slow,fast"); !errors.Is(err, report.ErrUsage) {
		t.Errorf("an unknown scenario gave %v, want a usage error", err)
	}
}
