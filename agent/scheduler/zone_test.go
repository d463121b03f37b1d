package scheduler

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm"
)

func TestTaskWithoutAZoneHasThatOfItsPredecessorsIfTheyAgree(t *testing.T) {
	c := newState(t, 1, fsm.FeatureLevel)
	for _, test := range []struct {
		name, zone, want string
		after            []string
	}{
		{"extract", "Asia/Tokyo", "Asia/Tokyo", nil},
		{"plain", "", "", nil},
		{"report", "", "Asia/Tokyo", []string{"extract"}},
		{"mail", "", "Asia/Tokyo", []string{"extract", "report"}},
		{"own", "Europe/Berlin", "Europe/Berlin", []string{"extract"}},
		{"torn", "", "", []string{"own", "report"}},
		{"partly", "", "", []string{"extract", "plain"}},
	} {
		task := every(test.name, time.Hour)
		task.Zone = test.zone
		for _, name := range test.after {
			task.Triggers = append(task.Triggers, fsm.Trigger{Kind: fsm.TriggerAfter, Tasks: []string{name}})
		}
		c.put(task)
		w := newWorker(&Scheduler{})
		if got := w.newJob(c.truth.View(), &fsm.Occurrence{}, &task).Zone; got != test.want {
			t.Errorf("task %s runs in the zone %q, want %q", test.name, got, test.want)
		}
	}
}
