package fsm

import (
	"slices"
	"testing"
	"time"
)

// lateChain returns two tasks and a third that waits for both. Their names end with suffix.
func lateChain(suffix string) []Command {
	report, export, mail := hourlyTask(), hourlyTask(), hourlyTask()
	report.Name, export.Name, mail.Name, mail.Every = "report"+suffix, "export"+suffix, "mail"+suffix, 0
	mail.Triggers = []Trigger{{Kind: TriggerAllOf, Every: time.Minute, Tasks: []string{report.Name, export.Name}}}
	return []Command{&PutTask{Task: report}, &PutTask{Task: export}, &PutTask{Task: mail}}
}

// steadyRuns starts runs, lets the tasks of an all-of trigger succeed too far apart, and spreads a reload.
func (r *recorder) steadyRuns(suffix string) {
	r.ok(lateChain(suffix)...)
	n := r.f.View().Nodes()[0].ID
	for _, task := range []string{"report" + suffix, "export" + suffix} {
		r.ok(&RequestRun{Task: task})
		id := r.f.View().OpenOf(task)[0].ID()
		fence := r.ok(&ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: n, Engine: "a"}).Revision
		r.ok(&StartOccurrence{id, fence, n})
		if r.now = r.now.Add(LeaseLost + LeaseGrace/2); r.f.View().FeatureLevel() >= LevelSteadyRuns {
			r.no(&LoseOccurrence{OccurrenceID: id, Fence: fence})
		}
		r.ok(&FinishOccurrence{OccurrenceID: id, Fence: fence, Node: n, Succeeded: true})
	}
	r.ok(&RequestRun{Task: "report" + suffix})
	spread := &SpreadOccurrence{OccurrenceID: r.f.View().OpenOf("report" + suffix)[0].ID(), Places: []Place{{Node: n, Engine: "a"}}}
	if r.f.View().FeatureLevel() >= LevelSteadyRuns {
		r.ok(spread)
	} else {
		r.no(spread)
	}
}

func TestAllOfRecordsEachLatePredecessorOnce(t *testing.T) {
	for level, want := range map[uint32][]OccurrenceState{
		LevelSteadyRuns - 1: {OccurrencePending},
		LevelSteadyRuns:     {OccurrenceMissed, OccurrenceMissed, OccurrencePending},
	} {
		h := newHistory(t, level)
		for _, c := range lateChain("") {
			h.must(c)
		}
		n := h.f.View().Nodes()[0].ID
		succeed := func(task string, after time.Duration) {
			h.now = h.now.Add(after)
			h.must(&RequestRun{Task: task})
			id := h.f.View().OpenOf(task)[0].ID()
			fence := h.must(&ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: n, Engine: "a"}).Revision
			h.must(&StartOccurrence{id, fence, n})
			h.must(&FinishOccurrence{OccurrenceID: id, Fence: fence, Node: n, Succeeded: true})
		}
		for range 2 { // On two days, the export is late.
			succeed("report", 20*time.Hour)
			succeed("export", 4*time.Hour)
		}
		succeed("report", time.Second)
		var got []OccurrenceState
		for _, o := range h.f.View().Occurrences("mail") {
			got = append(got, o.State)
		}
		if !slices.Equal(got, want) {
			t.Errorf("at level %d, the dependent task has the runs %v, want %v", level, got, want)
		}
	}
}
