package tasks

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

func TestTaskRowsAreReusedUntilTheTaskChanges(t *testing.T) {
	a, b, c, d := &fsm.Task{Name: "a"}, &fsm.Task{Name: "b", Document: "Old"}, &fsm.Task{Name: "c"}, &fsm.Task{Name: "d"}
	old := renewRows(nil, []*fsm.Task{a, b, c, d})
	if got := old[1].text(); got != "b\nold" {
		t.Fatalf("the search text of b is %q, want its name and document in lower case", got)
	}
	tasks := []*fsm.Task{{Name: "0"}, a, {Name: "b", Document: "New"}, d, {Name: "e"}}
	rows := renewRows(old, tasks)
	for i, r := range rows {
		if r.Task != tasks[i] {
			t.Errorf("row %d is for the task %s, want the current %s", i, r.Name, tasks[i].Name)
		}
	}
	if rows[1] != old[0] || rows[3] != old[3] {
		t.Error("renewRows built new rows for unchanged tasks, want them reused")
	}
	if got := rows[2].text(); got != "b\nnew" {
		t.Errorf("the search text of the changed b is %q, want its new document", got)
	}
}

func TestNextDueTimeIsCachedUntilItPasses(t *testing.T) {
	noon := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	end, asked := noon.Add(2*time.Hour), 0
	hourly := func(_ *fsm.Task, after time.Time, _ int) []time.Time {
		asked++
		if next := after.Truncate(time.Hour).Add(time.Hour); !next.After(end) {
			return []time.Time{next}
		}
		return nil
	}
	r := &taskRow{Task: new(fsm.Task)}
	for _, c := range []struct {
		name  string
		now   time.Duration
		want  string
		asked int
	}{
		{"at first", time.Minute, rest.TimeKey(noon.Add(time.Hour)), 1},
		{"before it is due", 59 * time.Minute, rest.TimeKey(noon.Add(time.Hour)), 1},
		{"when it is due", time.Hour, rest.TimeKey(end), 2},
		{"after its last time", 3 * time.Hour, rest.LastKey, 3},
		{"later", 4 * time.Hour, rest.LastKey, 3},
		{"the clock was set back", time.Minute, rest.TimeKey(noon.Add(time.Hour)), 4},
	} {
		if got := r.nextKey(noon.Add(c.now), hourly); got != c.want || asked != c.asked {
			t.Errorf("%s: nextKey = %x after %d calculations, want %x after %d", c.name, got, asked, c.want, c.asked)
		}
	}
}

func TestDocumentIndexFollowsChangesOfTasks(t *testing.T) {
	tr := statetest.New()
	tr.Seed(t)
	var rows Index
	put := func(name, document string, timeout time.Duration) fsm.Command {
		return &fsm.PutTask{Task: fsm.Task{
			Name: name, Document: document, Attempts: 1, Timeout: timeout, Every: time.Hour, CatchUp: time.Hour,
		}}
	}
	for _, c := range []struct {
		name   string
		change fsm.Command
		want   string
	}{
		{"a task", put("a", "Bills", time.Hour), "Bills[a]"},
		{"another one", put("b", "bills", time.Hour), "Bills[a] bills[b]"},
		{"what does not matter here", put("b", "bills", time.Minute), "Bills[a] bills[b]"},
		{"one spelling", &fsm.SetSetting{Key: "document.ignore_case", Value: "true"}, "bills[a b]"},
		{"another document", put("a", "costs", time.Hour), "bills[b] costs[a]"},
	} {
		tr.Must(t, c.change)
		var got []string
		for _, d := range rows.Documents(tr.FSM.View()) {
			got = append(got, fmt.Sprint(d.Key, d.Tasks))
		}
		if strings.Join(got, " ") != c.want+" sales[sales]" { // The task sales comes from the seed.
			t.Errorf("after %s Documents = %v, want %s", c.name, got, c.want)
		}
	}
}

func TestRunChartKeepsFailedAndLongestRuns(t *testing.T) {
	few := rest.TopN[dayRun]{Limit: maxDayRuns, Compare: dayRun.before}
	for i := range 5000 {
		few.Add(dayRun{Occurrence: &fsm.Occurrence{}, began: fsm.Stamp(i), until: fsm.Stamp(i + i*7919%5000), failed: i%500 == 3})
	}
	runs := few.Sorted()
	failed, shortest := 0, fsm.Stamp(5000)
	for _, r := range runs {
		if r.failed {
			failed++
		} else {
			shortest = min(shortest, r.until-r.began)
		}
	}
	if len(runs) != maxDayRuns || failed != 10 || shortest < 5000-maxDayRuns {
		t.Errorf("TopN keeps %d runs, %d failed, the shortest other taking %d; want maxDayRuns, all 10 failed, and the longest",
			len(runs), failed, shortest)
	}
	if !runs[0].failed {
		t.Error("the first run succeeded, want failed runs first")
	}
}

func TestTaskWarningNamesTheEngineProgramOrTagThatNoNodeHas(t *testing.T) {
	nodes := []api.Node{
		{Name: "alpha", Tags: []string{"big"}, Engines: []api.Engine{{Name: "bi"}}},
		{Name: "beta", Engines: []api.Engine{{Name: "shiny"}}, Programs: []string{"copy"}},
	}
	for _, c := range []struct{ engine, program, tag, want string }{
		{"", "", "", ""},
		{"bi", "", "", ""},
		{"", "", "big", ""},
		{"bi", "", "big", ""},
		{"", "copy", "", ""},
		{"bj", "", "", "no node has an engine bj"},
		{"", "move", "", "no node offers a program move"},
		{"", "", "small", "no node has the tag small"},
		{"shiny", "", "big", "no node with the tag big has an engine shiny"},
		{"", "copy", "big", "no node with the tag big offers a program copy"},
	} {
		if got := unmetRequirement(&fsm.Task{Engine: c.engine, Program: c.program, Tag: c.tag}, nodes); got != c.want {
			t.Errorf("unmetRequirement(engine %q, program %q, tag %q) = %q, want %q", c.engine, c.program, c.tag, got, c.want)
		}
	}
}

func TestTaskShowsTheSuccessesAndTheOrderOfItsAllOfTrigger(t *testing.T) {
	g := fsm.Trigger{Kind: fsm.TriggerAllOf, Tasks: []string{"a", "b"}, Every: time.Hour, Met: []fsm.Stamp{7, 0}}
	for want, order := range map[string][]fsm.Predecessor{
		"a false []": nil,
		"a true [b]": {{Turn: fsm.TurnEarly, ByHand: true}, {Turn: fsm.TurnLast}},
		"a true []":  {{Turn: fsm.TurnLast, ByHand: true}, {Turn: fsm.TurnLast}},
	} {
		var task api.Task
		g.Order.Tasks = order
		addRound(&task, g)
		if len(task.Successes) != 1 || fmt.Sprint(task.Successes[0].Task, " ", task.Successes[0].ByHand, " ", task.Follows) != want {
			t.Errorf("the task holds %+v and follows %q, want %s", task.Successes, task.Follows, want)
		}
	}
}
