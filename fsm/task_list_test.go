package fsm

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// TestTasksAreThoseOfTheView checks that the cached task list equals the table, regardless of which views were read before and how
// much has changed.
func TestTasksAreThoseOfTheView(t *testing.T) {
	r, random := newReplica(t).init(), rand.New(rand.NewPCG(3, 4))
	var views []View
	check := func(v View) {
		t.Helper()
		got := v.Tasks()
		if want := all[*Task](v.txn, tableTasks); !slices.Equal(got, want) {
			t.Fatalf("revision %d: %d tasks that are not the %d of the tree", v.Revision(), len(got), len(want))
		}
		clear(got) // the caller may modify the slice
	}
	var saved bytes.Buffer
	for round, changes := range []int{1, 1, 3, 0, 40, maxTaskChanges - 1, 2, 2 * maxTaskChanges, 1, 7, 7} {
		for range changes {
			switch name := fmt.Sprint("t", random.IntN(30)); random.IntN(4) {
			case 0:
				r.do(&RemoveTask{Name: name})
			case 1:
				r.do(&PauseTask{Name: name, Paused: random.IntN(2) == 0})
			default:
				changed := task(name)
				changed.Document, changed.Every = fmt.Sprint("d", random.Int()), time.Hour
				r.put(changed)
			}
		}
		switch round {
		case 4:
			s, err := r.f.Snapshot()
			if err == nil {
				_, err = s.WriteTo(&saved)
			}
			if err != nil {
				t.Fatal(err)
			}
		case 9:
			if err := r.f.Restore(&saved); err != nil {
				t.Fatal(err)
			}
		}
		views = append(views, r.f.View())
		check(views[round])
		check(views[random.IntN(len(views))])
	}
}
