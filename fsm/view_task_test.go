package fsm

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// TestRunsFoundByIndexes checks index lookups against a scan of all occurrences.
func TestRunsFoundByIndexes(t *testing.T) {
	f := New(Options{})
	txn := f.db.Txn(true)
	random := rand.New(rand.NewPCG(1, 2))
	states := []OccurrenceState{OccurrencePending, OccurrenceStarted, OccurrenceSucceeded, OccurrenceFailed, OccurrenceLost, OccurrenceMissed, OccurrenceSkipped, OccurrenceCancelled}
	names := []string{"a", "ab", "b", "gone"}
	for _, name := range names[:3] {
		if err := txn.Insert(tableTasks, &Task{Name: name}); err != nil {
			t.Fatal(err)
		}
	}
	for i := range 60 {
		o := &Occurrence{Task: names[random.IntN(4)], Due: Stamp(i + 1), State: states[random.IntN(len(states))]}
		if o.State.Terminal() {
			o.Ended = o.Due.Add(time.Duration(random.IntN(20)))
		}
		if err := txn.Insert(tableOccurrences, o); err != nil {
			t.Fatal(err)
		}
	}
	txn.Commit()
	v := View{txn: f.db.Txn(false)}
	var failed []*Occurrence
	for _, name := range names {
		all := v.Occurrences(name)
		back := slices.Collect(v.LatestOccurrences(name))
		slices.Reverse(back)
		if !slices.Equal(all, back) || v.LastOccurrence(name) != all[len(all)-1] {
			t.Errorf("%s: %d occurrences forwards, %d backwards", name, len(all), len(back))
		}
		runs := slices.DeleteFunc(all, func(o *Occurrence) bool {
			return !o.State.Terminal() || o.State == OccurrenceSkipped || o.State == OccurrenceCancelled
		})
		last := runs[len(runs)-1]
		if v.LastRun(name) != last {
			t.Errorf("%s: the last run is %+v, not %+v", name, v.LastRun(name), last)
		}
		if last.State != OccurrenceSucceeded && name != "gone" {
			failed = append(failed, last)
		}
	}
	if got := v.FailedRuns(); !slices.Equal(got, failed) || len(got) == 0 {
		t.Errorf("%d failed runs, not %d", len(got), len(failed))
	}
	n := 0
	for o := range v.EndedSince(Stamp(30).Time()) {
		if n++; o.Ended < 30 {
			t.Errorf("one ended at %d", o.Ended)
		}
	}
	if want := len(slices.DeleteFunc(all[*Occurrence](v.txn, tableOccurrences), func(o *Occurrence) bool { return o.Ended < 30 })); n != want {
		t.Errorf("%d have ended since, not %d", n, want)
	}
}
